"""The archive for point-in-time restores: the tables and the log of each node, in a folder or an S3 bucket.

A *chain* is a stretch of one node's log without a gap, stored as *pieces*. Its *bases* are snapshots of the node's
tables, stored as *chunks*, from which the log can be replayed. Its *index* lists the bases, and the *standings*: the
rings and configs that the node has had. A *moment* is a stamp of the hybrid clock, and *notes* are the log records with
a node's clocks or state. A *hold* is a folder of hard links that keeps a node's files until they are uploaded.
docs/internals/moments.md has the other terms.

Only child processes of nodes and the command line run this code, so it may block.

`layout`     the names and the bytes of all objects. Pure
`storage`    stores objects in a folder
`bucket`     stores objects in S3
`urls`       opens the folder or the bucket that a URL names
`local_log`  reads the synced bytes of a running node's log
`claims`     remembers which pieces a data directory has written
`ownership`  finds out whether another data directory has written the chains of this node
`shipping`   adds a node's log to its chain
`bases`      adds bases to a chain
`retention`  deletes what is too old
`chains`     lists a chain, and finds what is missing in it
`runs`       holds the names of a chain's pieces in little memory, and divides them at the gaps. Pure
`times`      which moments can be restored. Pure
`wall_times` which moment belongs to a wall-clock time. Pure
`copies`     notices the chains of copied directories. Pure
`choice`     chooses the cluster, the chains and the moment of a restore, or refuses. Pure
`reading`    reads the tables and the log of a node back from the archive
"""
