"""What a node does so that a backup can have the data of the whole cluster at one point in time. Pure.

A *moment* is a stamp of the hybrid clock, and a node's *share* is its data at that moment. `respkv.backup` builds and
merges the shares in other processes. docs/internals/moments.md has the rules.

`notes`     what a node logs about its clock, its ring and its config
`recorder`  decides when a node logs notes
`taking`    the RPCs that choose a moment, and build and read its shares
"""
