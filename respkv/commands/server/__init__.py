"""Commands on the node.

`acl` has ACL, `command_info` COMMAND, `configuration` CONFIG, `debugging` DEBUG, and `memory` MEMORY.
`requirepass` has the password of a single node, and publishes how the node is protected.
`user_changes` reads users from a majority of the nodes, and writes them to one.
`revoking` keeps files from restoring removed passwords. `saves` records what commands write to files, or read there.
`info` has INFO, with the sections of `info_keyspace`, `info_respkv` and `info_tls`.
`latency` has LATENCY and SLOWLOG.
`snapshots` has SAVE, BGSAVE, LASTSAVE and SHUTDOWN. `moments` has RESPKV MOMENT.
`sync` has SYNC, PSYNC and REPLCONF. `basic` has the rest.
"""
