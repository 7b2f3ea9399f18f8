"""Make the copies of a key equal again, in the background. Pure.

Hints (Dynamo section 4.6):
`handoff`      delivers them to the nodes that they are for.
`hint_survey`  finds out which nodes may hold hints for a node that has returned.
`checkpoints`  records how much of the log other replicas have, so that a restarted node sends them only the rest.

Comparing replicas by hash trees:
`anti_entropy`     decides with which replica to compare, and when.
`exchange`         compares two replicas: the node that starts, and the one that answers. `differences` finds the keys.
`collection_sync`  makes two copies of a large collection equal. The others use it for such keys.
`spilled_runs`     keeps the differences of such a sync in the tables, if they do not fit into memory.
`far_exchange`     gives a leader in another region what it lacks.

Moving partitions to other nodes:
`ring_changes`  decides when partitions move, and when each stage of a move begins.
`moving`        does this node's part of each stage: it copies the partitions that it gets, and compares them.
`cleanup`       deletes the copies of partitions that this node does not hold any more.
`giving`        sends a replica the records that this node is about to drop, for `cleanup` and `lone_writes`.

Refilling a node:
`partition_transfer`  copies whole partitions from their replicas, for `moving` and `rebuild`.
`copy_progress`       tells how far such a copy or a cleanup is, and saves that for a restart.
`rebuild`             refills a node that lost its data, before it counts again.
`downtime`            marks nodes that were away for too long, so that they are rebuilt.
`early_marks`         decides whether one is marked sooner, because too many dead keys are kept for it.
`lowest_quorums`      keeps track of the lowest W with which each member may have acknowledged writes.
`lone_writes`         hands over what only a marked or outdated node may have.

Deleting tombstones:
`reaper`         deletes them once all replicas have them.
`reap_messages`  has the RPCs of the reaper.
`tombstones`     decides what may be deleted, and explains when that is safe.
`calm`           counts the time in which all members are up, for which tombstones wait.

Shortening collections:
`shortening`  removes what former leaders have left in collections that are still in use.
"""
