"""A whole cluster in one thread, under virtual time and with faults.

A seed decides everything, so each failure can be repeated.

`schedule`    virtual time, and the trace of a run
`network`     links between nodes, which can be slow, cut or reset
`disk`        the log, tables and files of a node, and what is left of them after a crash
`process`     a machine that runs a node: it delivers what arrives, runs turns, and starts, stops and dies
`world`       the cluster: processes, network and clocks
`scenario`    the size and settings of the cluster, the faults and the load, and which promises hold with them
`seeds`       what a seed means: how its scenario is drawn
`faults`      what goes wrong, and how it is healed
`forgetting`  a node is forgotten, the names of its keys are used again, and it returns
`workload`    the commands that clients send
`clients`     the connections that send them and record the replies
`history`     the recorded requests, and what they tell about each key
`copies`      checks of what nodes hold
`promises`    checks of what clients were told
`elements`    checks of the elements of sets, hashes, sorted sets and lists
`field_deadlines`  checks of the times at which the fields of hashes expire
`caches`      checks of a database that evicts keys
`groups`      checks of consumer groups
`verdict`     one run of a seed, from the start of the cluster to the checks

Regions:

`region_scenario`  what a seed means with `--regions`
`region_run`       its course: the loads, the operator, and the waits for equal copies and for the reapers
`region_promises`  when other regions must have a write, and the check that a healthy region serves alone
`canaries`         keys that are written once, and checks of their copies, of WAIT, of the lag and of blocked clients

Linearizable databases:

`linearizable_scenario`  what a seed means with `--linearizable`
`linearizable_workload`  the commands and scripts that clients send
`linearizable_load`      those clients, and the checks of their history, of progress and of reaping
`decisions`              checks that stores hold only decided writes
`one_redis`              a model of one Redis server
`linearizability`        the search for an order of a history in which that model gives the same replies
"""
