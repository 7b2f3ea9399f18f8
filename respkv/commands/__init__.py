"""All commands of clients. Each handler is in the table, which also describes it.

`engine.spec` says what the table knows of a command: name, arity, flags, keys, group, and the node on which it runs.
`engine.table` has the entries, and the decorators that add them.
`registry` imports all modules with handlers.
`engine.client` is a client connection, as commands see it.
`engine.context` is what a handler is given: its request, its client, and parts of the node.

Commands on keys: `strings`, `counters`, `keys`, `transactions`, and `keyspace` for all keys at once.
Commands on one type: `hashes`, `sets`, `lists`, `sorted_sets` with `sorted_set_ranges` and `sorted_set_algebra`, and `streams` with
`stream_reads` for XREAD and XREADGROUP, `stream_groups` and `stream_info` for consumer groups.
Commands on strings and sorted sets with a special meaning: `bitmaps`, `hyperloglogs`, `subsequences` for LCS, and `geo` with
`geo_searches`.
Commands on values of every type: `copies` for COPY and RENAME, `dumps` for DUMP and RESTORE, `sorting` for SORT, and
`objects` for OBJECT.
Commands on users: `acl`, which also refuses what they may not do. `engine.users` has their rules.
Commands on connections: `connection`, `clients` for CLIENT, `tracking` for client-side caching, and `monitoring` for MONITOR.
`engine.pause` holds back their commands.
Commands that run Lua: `scripting` for EVAL and SCRIPT, and `functions` for FCALL and FUNCTION. `engine.plans.script` runs the commands of scripts.
`engine.plans.script_thread` runs scripts beside the node.
Messages: `pubsub`.
Commands on the server: `configuration` for CONFIG, `command_info` for COMMAND, `info` with `info_respkv`, `latency` for LATENCY and
SLOWLOG, `memory` for MEMORY, `debugging` for DEBUG, and `server` for the rest.
Commands on the cluster: `cluster` for CLUSTER, `respkv_commands` for RESPKV, and `ring_commands` for what changes the ring.
`legacy` has fields of replies that earlier releases offered, and `legacy_commands` their subcommands.

What they share:
`engine.plans.cross_partition` runs commands whose keys are in several partitions, and `engine.plans.blocking` those that wait, like BLPOP. `internal` has the commands that
their nodes send to the leaders of the keys.
`engine.plans.quorum_read` interprets the records that were read. `expiry` parses expiry times.
`engine.read_contexts` remembers what a connection has read of keys that keep siblings.
`partition_walk` asks the whole cluster for its keys, `listings` merges the answers of replicas, and `key_counts` counts the keys.
`scan_options` are those of SCAN and its like.
`members` summarizes the state of the members. `reports` has the replies of RESPKV that are JSON.
`options` parses the options of commands. `elements` reads and removes the elements of collections.
`engine.syntax` reads how the arguments of a command are declared, for its arity, COMMAND DOCS and HELP.
"""
