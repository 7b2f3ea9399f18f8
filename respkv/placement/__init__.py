"""Which nodes hold which keys. Pure.

`slots`   the slot of a key, as in Redis Cluster
`layout`  the partition of a stored key, and which partitions stay together
`ring`    the members, the replicas of each partition, partitions that move, and the preference lists
`claim`   decides which nodes hold each partition, and moves as few copies as possible when the members change
"""
