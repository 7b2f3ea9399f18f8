"""Commands on the node.

`acl` has ACL, `command_info` COMMAND, `configuration` CONFIG, `debugging` DEBUG, and `memory` MEMORY.
`requirepass` has what CONFIG SET does for a new password, and publishes how the node is protected.
`info` has INFO, with the sections of `info_respkv` and `info_tls`. `latency` has LATENCY and SLOWLOG.
`snapshots` has SAVE, BGSAVE, LASTSAVE and SHUTDOWN. `moments` has RESPKV MOMENT.
`sync` has SYNC, PSYNC and REPLCONF. `basic` has the rest.
"""
