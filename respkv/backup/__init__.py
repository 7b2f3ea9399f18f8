"""Backups and restores: the data of the whole cluster at one point in time, as an RDB file.

A *moment* is a stamp of the hybrid clock. A *base* is a copy of a node's tables. Replaying the node's log onto the
base, up to the moment, gives that node's *share*. The merged shares of all nodes are the *cut*.
docs/internals/moments.md has the rules. Only the command line and the child processes of nodes run this code, so it may
block. What a node itself does for a backup is in `respkv.moments`.

Where the data comes from:
`backups`        writes all keys of a running cluster into an RDB file
`live`           reads a point-in-time snapshot from a running cluster
`archive/`       uploads the tables and the log of each node, and reads them back
`archived`       reads a point-in-time snapshot from an archive
`archive_words`  formats the times of an archive, and explains why a time cannot be restored
`append_only`    finds the writes that an RDB file of Redis lacks because they are in an append-only file
`aof_replay`     proves from the commands of such a file that it lacks none. Pure

The share of one node:
`replay`         computes the rows of one node at a moment
`share_file`     builds the file with those rows, and `shares` has its format
`rows`           sorted rows in blocks, and their merge. Pure
`large_rows`     the rows of large collections, whose cells stay in files. Pure
`range_merge`    merges copies of a large collection range by range. Pure

From the shares to the RDB file:
`coverage`       decides whether the shares of some nodes have all acknowledged writes. Pure
`cut`            merges shares. Pure
`export`         turns a cut into the records of an RDB file. Pure
`cut_file`       writes that file
"""
