"""Linearizable databases, above the Paxos of `consensus`. Pure.

`linearizable`   builds the following parts, and is what a node holds.
`leadership`     runs the batches of such a database on its leader.
`majority_read`  gets their keys from a majority.
`lagging`        completes the large collections that the leader lacks; by `abstention`, another one leads meanwhile.
`switching`      makes a database linearizable, or available again.
`closings`       is the part of each member in that.
"""
