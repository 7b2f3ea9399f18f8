"""A node as a synchronous object: departures = node.turn(now, wall_ms, arrivals). Pure.

`node`        runs a turn, and has the order of the tasks; `turns` defines what goes in and what comes out.
`wiring`      builds and connects everything, from a `start_state`.
`startup`     decides how a node starts, from what its directory holds; `restore` rebuilds its memory.
`edits`       lets the members decide on the lines of their files that were edited.
`stopping`    decides when it stops, and what it finishes before.
`stop_order`  delays a stop until the other nodes can do without this one.
`clients`     serves clients, and `peers` serves other nodes.
`membership`  finds the cluster, and follows which nodes can be reached.
`upkeep`      is the work on this node's own data.
"""
