"""The parts of `tools/chaos.py` and `tools/libraries.py`.

`scenes` are the faults, `systems` the clusters that suffer them, and `bad_clients` the faults that clients cause.
`ledger` checks what the clients were told. `workloads` are locks, names, transfers and a queue, whose commands
`histories` records for the linearizability checker, and `cluster_histories` through redis-py's cluster client.
`probes` measure pauses and errors, `elements` counts what a queue loses, and `overwrites` the writes that old commands
undo. `matrix` runs the faults of `gray` against the `contenders`, and makes the tables.
`queues` are applications of Celery, rq and BullMQ with default settings, and `celery_shop` is one for database 0.
`clock.c` and `slow_disk.c` are preloaded into a node to shift its clock and to delay its reads.
"""
