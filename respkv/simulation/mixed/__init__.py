"""Seeds with `--mixed`, which draw each feature independently, and the clients and operators of these features.

`mixed_scenario`    what a seed means with `--mixed`
`stock`             keys that exceed memory, and the checks that a node which scans does not overlook them
`encounters`        counts what meets a startup scan, and crashes nodes that scan, copy or clean up
`observer`          notes the effects of features from the counters of the nodes
`ledgers`           scripts and transactions with several writes, and the check that none runs halfway
`unique_keys`       commands of several steps and changes of kind, and the check that "nothing was done" is true
`range_removals`    clients that remove ranges of sorted sets in slices, and the checks of what is left
`expiring_sets`     clients that add, combine and move members that expire while a replica is down, and the checks
`intersections`     clients that combine sets of different leaders while these are written, and the checks
`trimmed_sets`      clients that cut sorted sets to their best members beside a second leader, and the checks
`followers`         a client that keeps a copy by change streams alone, and the check that it ends equal
`filters`           clients of Bloom filters, and the check that no item is lost
`documents`         clients of JSON documents
`document_stories`  what they did with one document, and the check of what a read shows
`subscribers`       clients that get keyspace events
`top_keys`          asks for the hot and the large keys, and checks the lists
`orderly_changes`   an operator who changes the ring or restarts nodes in order
`replacements`      a machine dies for ever, and an operator replaces it
`absences`          a node or a region is away for long, while keys die
`operators`         directories are replaced by copies
`edits`             files are edited, and the check that the last change of a directive stays
"""
