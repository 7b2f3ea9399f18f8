"""Carry reads and writes to the replicas of their keys, and decide when enough have answered. Pure.

`coordinator` puts reads and writes together: routes, turns, deadlines, lost nodes.
`reads` and `writes` open the batches of a turn, send them, and answer clients.
`tallies` decide whether a batch has its quorum. They send nothing.
`batches` are the reads and writes of one turn that go to the same replicas, and who waits for them.
`deadlines` tell which batches are slow or late.
`accounts` count waiting clients, and report slow and failed commands.
`fallbacks` stand in for replicas that do not take a write. If there are none, this node keeps hints.
`read_repairs` send the newest record to replicas whose answers were stale.
`succession` has this node's actor, and makes the new records of keys that keep siblings.
`losses` judges records that lost to a newer version on a replica, and have to be sent again.
`comparisons` reads answers that only have what this node lacks.
`routes` are drawn from the ring and from what this node believes about the others.

`replica` is the other side: it carries out what other nodes' coordinators ask.

`leading` runs commands on the keys that this node leads, in groups that share a question and a write.
`groups` are the commands that share one of these, and `jobs` the commands on their way to the leader and back.
`keyspace` is what these commands see and change.
`limits` bound the memory of their values, replies and results.
`events` defines who may watch them.
`undo` measures what a script or a transaction has changed, and can take it back.
`scripts` has the texts of Lua scripts and libraries, and gets those of other nodes.
`waits` are commands that wait until their key holds something, or until another command has released it.

`operations` run commands of several rounds: generators that yield reads and writes.
`calls` are what nodes ask of each other beside reads and writes.
"""
