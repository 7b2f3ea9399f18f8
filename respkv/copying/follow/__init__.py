"""`respkv import --follow` keeps the cluster equal to a Redis that is in use. `cli.following` drives this package.

`respkv export` runs the same code in the other direction. There, "the cluster" in names and comments is the target.

Both sides report the names of the keys that change (`CLIENT TRACKING`). A key that changed in the source is copied, and
a key that was written in the cluster is compared. So each key is equal on both sides, waits in a backlog, or is still
to be reached by a *pass*, a scan of all keys. The switchover only has to handle the backlogs, however many keys exist.

`follower`  decides which keys are copied or compared next, and when all have to be compared again
`rest`      copies functions and indexes, and finds what only the cluster has
`mirror`    copies and compares the keys of one database
`equality`  decides whether two values are equal, and `fingerprints` sums up the elements of large ones
`source`    tracks the masters of the source, and finds the one that has a key
`cluster_source`  does that for a cluster of respkv, and knows whether all its writes can be read
`target`    tracks the side that is written to
`changes`   receives the names of changed keys, and queues them in a backlog
"""
