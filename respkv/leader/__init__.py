"""Run the commands of a partition in order, on the node that leads it. Pure.

`executor`        runs commands in batches that share one version check and one write.
`batching`        has these batches, and the queue of each partition.
`linearizable`    runs the batches of a linearizable database; `asking` gets their keys from a majority.
`lagging`         completes the large collections that its leader lacks; by `abstention`, another one leads meanwhile.
`jobs`            are commands on their way to the leader and back.
`keyspace`        is what a command sees and changes; `limits` bounds its values and replies.
`key_changes`     is its base: it versions and stores the changes, and collects them for the replicas.
`rules`           are what it has to know about its cluster and its database.
`endings`         decides how expired collections end while there are several regions.
`undo`            measures what a script or a transaction has changed, and can take it back.
`resets`          decides when a removal of numbers leaves receipts.
`renewals`        begins new totals before a flush, and when other leaders are lost.
`room`            knows the limits of the databases and which are full.
`sample`          counts the keys that clients use; `usage` ranks keys for eviction by that.
`blocked`         has the commands that wait until their key holds something, or is released.
`wait_list`       keeps those that wait for a key, by age and by deadline.
`entered`         serves them when another region has written their key.
`takeovers`       keeps blocked clients in order while the leader of their keys changes.
`script_cache`    has the texts of Lua scripts and libraries, and gets those of other nodes.
`patches`         are the changes that a long script has made in copies of keys.
`key_names`       lists the keys of a database for scripts and transactions.
`events`          defines what commands publish; `notifications` finds and publishes keyspace events.
`internal_names`  names the commands that only nodes send.
"""
