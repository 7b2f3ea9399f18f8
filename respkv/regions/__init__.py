"""What a node does because there are other regions. Pure.

`regions`      builds the following parts, and is what a node holds.
`joining`      decides to which region a node belongs.
`entrance`     takes in the writes of other regions, which `coordinator.relay` sends.
`acks`         finds out which other regions have all earlier writes, for WAIT.
`arrivals`     finds out up to which time the writes of other regions have arrived.
`comparisons`  decides when to compare with another region, by `repair.far_exchange`.
"""
