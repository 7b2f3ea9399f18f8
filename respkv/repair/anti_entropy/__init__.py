"""Anti-entropy (Dynamo, section 4.7): compares replicas by hash trees, and repairs the keys that differ. Pure.

`schedule`         decides with which replica to compare, and when.
`exchange`         compares two replicas: the node that starts, and the one that answers. `differences` finds the keys.
`far_exchange`     gives a leader in another region what it lacks.
`collection_sync`  makes two copies of a large collection equal. All kinds of repair use it for such keys.
`spilled_runs`     keeps the differences of such a sync in the tables, if they do not fit into memory.
"""
