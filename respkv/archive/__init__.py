"""The archive: the tables and the log of each node, in a folder or a bucket. docs/internals/moments.md has its words.

A *chain* is a stretch of one node's log without a gap, in *pieces*, with some *bases* from which it can be replayed.
Only child processes of nodes and the command line run this code, so it may block.

`layout`     the names and the bytes of all objects. Pure
`storage`    stores objects in a folder
`bucket`     stores them in S3
`urls`       opens the one that a URL names
`local_log`  reads the synced bytes of a running node's log
`claims`     remembers which pieces a directory has written
`ownership`  finds out whether another directory has written the chains of this node
`shipping`   adds that log to a chain
`bases`      adds bases to it
`retention`  deletes what is too old
`chains`     lists a chain, and finds what is missing in it
`runs`       holds the names of its pieces in little memory, and divides them at the gaps. Pure
`times`      which moments can be restored. Pure
`wall_times` which moment belongs to a time. Pure
`copies`     notices the chains of copied directories. Pure
`choice`     chooses the cluster, the chains and the moment of a restore, or refuses. Pure
`reading`    gives back the tables and the log of a node
"""
