"""Linearizable databases, built on the Paxos of `consensus`. Pure.

`linearizable`   builds the parts below. A node holds this one object.
`leadership`     runs batches of commands on the leader of a group: such a database, or a shard of database 0.
`kept_replies`   keeps the replies of a batch for nodes that may lose them, and drops commands that came too late.
`waiting_nodes`  checks that the nodes of blocked clients still run, before elements are popped for them.
`majority_read`  reads the keys of a batch from a majority of the replicas.
`lagging`        fetches the large collections that the leader lacks.
`abstention`     lets the next replica lead, for example while those collections are fetched.
`switching`      coordinates the change of a database from available to linearizable or back, and of `db0-shards`.
`closings`       is what each member does during that change.
"""
