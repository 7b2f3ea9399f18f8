"""Which nodes hold which keys. Pure.

`slots`     the slot of a key, as in Redis Cluster
`layout`    the partition of a stored key, which partitions stay together, and the hidden ones
`ring`      the members and their regions, the replicas of each partition, shards, moves, preference lists
`next_ring` makes the first ring, and the next one for each change
`packing`   the bytes of a ring; `decoding` reads and checks them
`claim`     decides which nodes hold each partition, and moves as few copies as possible when the members change
`runs`      keeps neighbouring partitions on the same nodes, so that the map of slots is short
`machines`  which replicas share a machine
`planning`  plans the next replica sets with `claim`, for each region alone
`moves`     what a change of the ring means for each region
"""
