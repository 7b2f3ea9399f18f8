"""Refills a node that has lost its data, or was down for too long. Pure.

`rebuild`         copies the node's partitions from the other replicas, before it counts for quorums again.
`downtime`        marks nodes that were down for too long, so that they are rebuilt.
`early_marks`     decides whether a node is marked sooner, because too many tombstones are kept for it.
`lowest_quorums`  keeps track of the lowest W with which each member may have acknowledged writes.
`lone_writes`     hands over the writes that only a marked or outdated node may have.
"""
