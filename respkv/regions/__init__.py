"""Replication between regions: joining one, taking in the writes of the others, and comparing with them. Pure.

`regions`      builds the following parts, and connects them with the node.
`joining`      decides to which region a node belongs.
`entrance`     takes in the writes of other regions, which `coordinator.relay` sends.
`acks`         finds out which other regions have all earlier writes, for WAIT.
`arrivals`     finds out up to which time the writes of other regions have arrived.
`comparisons`  decides when to compare with another region. `repair.far_exchange` does the comparing.
"""
