"""Consistent snapshots for backups and restores: the data of the whole cluster at one moment.

A *moment* is a stamp of the hybrid clock. A *base* is a copy of a node's tables. Replaying the node's log onto the
base, up to the moment, gives that node's *share*. The merged shares of all nodes are the *cut*.
docs/internals/moments.md has the rules.

`notes`        what a node logs about its clock, its ring and its config. Pure
`recorder`     decides when a node logs notes. Pure
`taking`       the RPCs that choose a moment, and build and read its shares. Pure
`rows`         sorted rows in blocks, and their merge. Pure
`range_merge`  merges copies of a large collection range by range. Pure
`large_rows`   the rows of large collections, whose cells stay in files. Pure
`replay`       computes the rows of one node at a moment
`shares`       the file that holds those rows
`coverage`     whether the shares of some nodes have all acknowledged writes. Pure
`cut`          merges shares. Pure
`export`       turns a cut into the records of an RDB file. Pure
"""
