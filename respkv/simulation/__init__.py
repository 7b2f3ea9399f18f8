"""A whole cluster in one thread, under virtual time and with faults.

A seed decides everything, so each failure can be repeated.

`schedule`    virtual time, and the trace of a run
`network`     links between nodes, which can be slow, cut or reset
`disk`        the log, tables and files of a node, and what is left of them after a crash
`process`     a machine that runs a node: it delivers what arrives, runs turns, and starts, stops and dies
`overload`    what a turn costs, and when a process gets the processor of a busy machine
`world`       the cluster: processes, network and clocks
`scenario`    the size and settings of the cluster, the faults and the load, and which promises hold with them
`seeds`       what a seed means: how its scenario is drawn
`faults`      what goes wrong, and how it is healed
`gray_faults` faults that leave a node half alive: dead connections, packet loss, pauses, wrong clocks
`forgetting`  a node is forgotten, the names of its keys are used again, and it returns
`workload`    the commands that clients send
`clients`     the connections that send them and record the replies
`history`     the recorded requests, and what they tell about each key
`copies`      checks of what nodes hold
`feed_copy`   a copy of each store that follows its feed of changes, and is compared after every turn
`promises`    checks of what clients were told
`elements`    checks of the elements of sets, hashes, sorted sets and lists
`field_deadlines`  checks of the times at which the fields of hashes and the members of sets expire
`caches`      checks of a database that evicts keys
`groups`      checks of consumer groups
`pipelines`   seeds with `--pipelines`: their clients, and the checks of program order
`endings`     clients that close or reset their connections in a pipeline, and the check that a prefix of it has run
`verdict`     one run of a seed, from the start of the cluster to the checks

Regions:

`region_scenario`  what a seed means with `--regions`
`short_run`        the course of such a seed, or of a mixed one: the loads, and the waits for equal copies and reapers
`region_promises`  when other regions must have a write, and the check that a healthy region serves alone
`canaries`         keys that are written once, and checks of their copies, of WAIT, of the lag and of blocked clients

Gray failures:

`gray_scenario`  what a seed means with `--gray`, and what is promised during each fault
`gray_probes`    clients that record for how long their keys are not served
`gray_results`   the checks of their errors, counters and jobs
`late_commands`  a fault that delays forwarded commands, or loses their replies
`gray_run`       the course of such a seed, and its checks
`waking_scenario`  what a seed means with `--waking`: a node is paused or cut off
`waking`         its clients, which give up, close at once or keep sending, and their checks

Mixed seeds:

`features`        the features that they draw, and which pairs of them have met in a run
`mixed_scenario`  what a seed means with `--mixed`
`stock`           keys that exceed memory, and the checks that a node which scans does not overlook them
`encounters`      counts what meets a startup scan, and crashes nodes that scan, copy or clean up
`programs`        clients and operators that do one thing after the other
`ledgers`         scripts and transactions with several writes, and the check that none runs halfway
`unique_keys`     commands of several steps and changes of kind, and the check that "nothing was done" is true
`range_removals`  clients that remove ranges of sorted sets in slices, and the checks of what is left
`expiring_sets`   clients that add, combine and move members that expire while a replica is down, and the checks
`intersections`   clients that combine sets of different leaders while these are written, and the checks
`trimmed_sets`    clients that cut sorted sets to their best members beside a second leader, and the checks
`followers`       a client that keeps a copy by change streams alone, and the check that it ends equal
`filters`         clients of Bloom filters, and the check that no item is lost
`naive_places`    the same as `naive_search`, for GEO fields
`naive_search`    random schemas, documents and queries, and their answers from a look at every document
`documents`       clients of JSON documents
`document_stories`  what they did with one document, and the check of what a read shows
`searches`        clients that write documents, ask indexes, and create, drop and flush them
`search_story`    what they did, and which states of a document a query may see
`search_promises` the checks of what queries returned
`search_walks`    clients that read indexes through cursors, and the checks of their rows
`search_at_rest`  the checks of definitions, answers and indexes at rest
`small_steps`     lets a few documents take many turns, segments and rounds, and a few rows many pieces of a move
`orderly_changes` an operator who changes the ring or restarts nodes in order
`replacements`    a machine dies for ever, and an operator replaces it
`long_scripts`    sends commands inside short and long scripts
`subscribers`     clients that get keyspace events
`absences`        a node or a region is away for long, while keys die
`operators`       directories are replaced by copies
`top_keys`        asks for the hot and the large keys, and checks the lists
`edits`           files are edited, and the check that the last change of a directive stays
`observer`        notes the effects of features from the counters of the nodes

An operator and the files of nodes:

`config_files`       the configuration file and the ACL file of a node, as texts
`operator_scenario`  what a seed means with `--operator`
`operator_desk`      the operator's machines, and what they show to a client
`operator_run`       the operator's right and wrong actions
`operator_access`    commands for one user that race or are missed, and the checks of its open connections
`operator_promises`  what the operator has asked for, and the checks of what nodes show

Large collections:

`paging_scenario`   how seeds draw tiny sections and their faults, and what a seed means with `--paged`
`summaries`         saves the summary at a clean stop, and compares each installed one with a scan
`section_faults`    sections leave memory after each turn, and their reads take time or fail
`stored_units`      reads collections for the checks, without changing what a node has in memory
`sections_at_rest`  the checks of rows, orders and accounts of memory at rest

Backups and restores:

`holds`         what a process does for a backup: bases and shares
`archives`      the bases and logs of all nodes, and cuts of past moments
`backups`       takes backups and restores during the load, and compares a backup at rest with what clients read
`cuts`          a cut as a client sees it after a restore
`cut_promises`  what a cut promises about the keys of the workload
`chains`        writes that follow each other through one node, and the check that a cut keeps their order

Linearizable databases:

`linearizable_scenario`  what a seed means with `--linearizable`
`linearizable_workload`  the commands and scripts that clients send
`linearizable_load`      those clients, and the checks of their history, of progress and of reaping
`sharded_scenario`       how such a seed, or a mixed one, gets shards
`sharded_workload`       the same commands under several hash tags, and commands across slots
`decisions`              checks that stores hold only decided writes
`one_redis`              a model of one Redis server
`linearizability`        the search for an order of a history in which that model gives the same replies
"""
