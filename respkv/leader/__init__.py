"""Run the commands of a partition in order, on the node that leads it. Pure.

`executor`        runs commands in batches that share one version check and one write.
`batching`        has these batches, and the queue of each partition.
`summaries`       check all keys of a partition at once, for scripts that do not declare theirs.
`jobs`            are commands on their way to the leader and back.
`renewals`        begins new totals before a flush, and when other leaders are lost.
`blocked`         has the commands that wait until their key holds something, or is released.
`reservations`    has the keys that only some commands may use.
`offers`          lets clients that wait at several leaders share the reservation of a list.
`host`            is how the handlers of commands reach these and the scripts.
`waits`           are commands that wait for a key, as they travel between nodes.
`wait_list`       keeps them at the leader, by age and by deadline.
`waking`          serves them when another region or a repair has brought something for their key.
`takeovers`       keeps blocked clients in order while the leader of their keys changes.
`script_cache`    has the texts of Lua scripts and libraries, and gets those of other nodes.
`key_names`       lists the keys of a database for scripts and transactions.
`notifications`   finds and publishes keyspace events.
`internal_names`  names the commands that only nodes send.
"""
