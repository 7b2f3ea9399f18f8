"""Commands on the cluster.

`redis_cluster` has CLUSTER, and `slot_keys` its subcommands about the keys in slots.
`admin` has RESPKV, `status` its STATUS, and `ring` its subcommands that change the ring.
`sentinel` has SENTINEL, and `masters` decides which nodes it names. `failover` moves a leader for it, and
`sentinel_admin` has the subcommands that manage a Sentinel.
`top_keys` has RESPKV HOT and LARGE, and `top_reports` their replies.
`disconnect` has RESPKV DISCONNECT.
`members` and `databases` summarize the state of the members and of the databases.
`outlook` adds margins, memory and indexes to STATUS, and `margins` computes how many nodes a database can lose.
`sharing` says which data depends on a single machine.
`reports` has the replies of RESPKV that are JSON, and `legacy_fields` those of their fields that are kept for
programs written for earlier releases.
"""
