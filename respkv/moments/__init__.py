"""The data of the whole cluster at one moment, from the tables and logs of its nodes.

A *moment* is a stamp of the hybrid clock. A *base* is a copy of a node's tables. The base and the log up to the moment
give that node's *share*, and the merged shares are the *cut*. docs/internals/moments.md has the rules.

`notes`     what a node logs about its clock, its ring and its config. Pure
`recorder`  decides when a node logs notes. Pure
`taking`    the RPCs with which a moment is chosen, and its shares are built and read. Pure
`rows`      sorted rows in blocks, and their merge. Pure
`replay`    the rows of one node at a moment
`shares`    the file with these rows
`coverage`  whether the shares of some nodes have all acknowledged writes. Pure
`cut`       merges shares. Pure
`export`    turns a cut into the records of an RDB file. Pure
"""
