"""Moves partitions to other nodes after a join, a leave, or a change of N. Pure.

`ring_changes`        decides when partitions move, and when each stage of a move begins.
`moving`              does this node's part of each stage: it copies the partitions that it gets, and compares them.
`partition_transfer`  copies whole partitions from their replicas, for a move or a rebuild.
`cleanup`             deletes the copies of partitions that this node does not hold any more.
`giving`              sends a replica the records that this node is about to drop.
`copy_progress`       tells how far a copy or a cleanup is, and saves that for a restart.
"""
