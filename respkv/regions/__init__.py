"""Replication between regions: joining a region, receiving writes, and anti-entropy. Pure.

`regions`      builds the following parts, and connects them with the node.
`joining`      decides to which region a node belongs.
`entrance`     receives the writes of other regions, which `coordinator.relay` sends.
`acks`         finds out which other regions have all earlier writes, for WAIT.
`arrivals`     finds out up to which time the writes of other regions have arrived.
`comparisons`  decides when to compare with another region. `repair.anti_entropy.far_exchange` does the comparing.

A *far* node is in another region, and a *near* node is in the region of this node.
"""
