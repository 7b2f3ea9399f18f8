"""A node as a synchronous object: departures = node.turn(now, arrivals). Pure.

`node`         runs a turn; `turns` defines what goes in and what comes out. `parts` builds and connects everything.
`startup`      decides how a node starts, from what its directory holds; `restore` rebuilds its memory.
`stopping`     decides when it stops, and what it finishes before.

Clients:
`admission`    accepts and closes them.
`session`      runs the commands of one client and sends the replies in order; `schedule` decides which sessions go on.
`resolution`   finds the command that a client has sent; `redirects` sends cluster clients to other nodes.
`dispatch`     runs a command here or on the leader of its key; `engine.forwarding` carries it there.
`transaction`  runs the commands of one EXEC.
`accounting`   counts commands and errors, and reports slow commands.

Other nodes:
`addresses`    decides which addresses are dialled.
`joining`      finds the cluster of a fresh node. `newcomers` adds such nodes to the ring; `founding` makes the first ring.
`topology`     follows which nodes can be reached, and updates the routes; `clock_watch` compares clocks.
`leader.takeovers`    keeps blocked clients in order while the leader of their keys changes.
`handover`     lets only one leader at a time run commands while a node stops or starts.
`engine.catching_up`  lets another replica run commands while their leader gets a large collection.
`peers`        receives frames, and builds those that are sent.
`call_server`  serves calls; `scans` has those of KEYS and SCAN.
`late_calls`   drops commands that arrive after their client was told of a timeout.

Data:
`persistence`  decides what a turn writes to the disk, and refuses writes while the disk is full or too slow.
`eviction`     chooses the records that leave memory once it is full.
`expiry`       drops expired values; `flush` drops what FLUSHALL removed.
`pulse`        publishes figures about the node once a second.
"""
