"""Which nodes exist, which of them are up, and the settings that they share. Pure.

`state`       the ring and the shared config, and how they reach the other nodes
`ring_paxos`  how a majority of the nodes that hold partitions chooses the next ring
`upgrades`    switches the cluster to a newer format once all members can read it
`rejoining`   whether a node that was removed from the ring may join again with its data
`adoption`    gives copied or restored directories a new cluster id
`live_nodes`  which nodes can take requests now, and which of them lack data
`advice`      what operators are told about nodes that cannot be reached
`published`   the values that each node publishes by gossip
`overview`    the one of them with its memory and the state of its search indexes
`ranks`       the published order in which replicas lead a database after a failover
`gossip`      `Membership`: exchanges messages with other nodes and knows the state of each
`liveness`    turns evidence about each peer into its state
`detector`    the rules for that: phi accrual for silence, overdue answers, and refused connections
`fitness`     which members are unfit to lead, and what is wrong with them
`verdicts`    the rules for that: whose complaints make a node unfit
`reconcile`   compares what two nodes know about members, and sends what one of them lacks
`messages`    the format of gossip messages, and their limits
`members`     what is known about each member: address, incarnation, heartbeat and published values
`clocks`      how far this node's clock is from the median of its peers
"""
