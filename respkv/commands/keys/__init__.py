"""Commands on keys of any type.

`basic` has DEL, EXISTS, TYPE and the commands of expiry.
`rename` has COPY, MOVE and RENAME, `dumps` DUMP and RESTORE, `objects` OBJECT, and `sorting` SORT.
`scan` has the commands on all keys. For them, `partition_walk` asks the whole cluster, `listings` merges the answers
of replicas, `pages` reads a page of SCAN, and `key_counts` counts. `on_leader` runs them inside scripts and
transactions.
"""
