"""A whole cluster in one thread, under virtual time and with faults.

A seed decides everything, so each failure can be repeated.

The cluster:

`schedule`      virtual time, and the trace of a run
`network`       links between nodes, which can be slow, cut or reset
`disk`          the log, tables and files of a node, and what is left of them after a crash
`process`       a machine that runs a node: it delivers what arrives, runs turns, and starts, stops and dies
`overload`      what a turn costs, and when a process gets the processor of a busy machine
`config_files`  the configuration file and the ACL file of a node, as texts
`holds`         what a process does for a backup: bases and shares
`feed_copy`     a copy of each store that follows its feed of changes, and is compared after every turn
`world`         the cluster: processes, network and clocks

A seed:

`scenario`     the size and settings of the cluster, the faults and the load, and which promises hold with them
`seeds`        what a seed means: how its scenario is drawn
`features`     the features that mixed seeds draw, and which pairs of them have met in a run
`small_steps`  lets a few documents take many turns, segments and rounds, and a few rows many pieces of a move
`faults`       what goes wrong, and how it is healed
`forgetting`   a node is forgotten, the names of its keys are used again, and it returns
`short_run`    the course of a mixed seed or one with regions: the loads, and the waits for equal copies and reapers
`verdict`      one run of a seed, from the start of the cluster to the checks

Its clients:

`workload`      the commands that clients send
`clients`       the connections that send them and record the replies
`programs`      clients and operators that do one thing after the other
`long_scripts`  sends commands inside short and long scripts
`history`       the recorded requests, and what they tell about each key
`cuts`          a cut as a client sees it after a restore
`pipelines`     seeds with `--pipelines`: their clients, and the checks of program order
`floods`        seeds with `--overload`: more commands than the cluster can run, and the checks of who is served
`mortal_keys`   clients that create keys with an expiry and remove them, and the checks of what merges make of that
`endings`       clients that close or reset their connections in a pipeline, and the check that a prefix of it has run

Folders:

`checks`        checks of what nodes hold, and of what clients were told
`regions`       seeds with two or three regions
`gray`          seeds in which one node is half alive, paused or cut off
`mixed`         seeds that combine features, and the clients of each feature
`search`        the search indexes of mixed seeds
`operator`      seeds in which an operator edits files and changes users
`paging`        large collections, and their faults
`backups`       backups and restores
`linearizable`  seeds with a linearizable database or shards
"""
