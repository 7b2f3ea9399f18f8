"""Seeds with `--linearizable`, and the check that one Redis could have given their replies.

`linearizable_scenario`  what a seed means with `--linearizable`
`linearizable_workload`  the commands and scripts that clients send
`linearizable_load`      those clients, and the checks of their history, of progress and of reaping
`sharded_scenario`       how such a seed, or a mixed one, gets shards
`sharded_workload`       the same commands under several hash tags, and commands across slots
`decisions`              checks that stores hold only decided writes
`one_redis`              a model of one Redis server
`linearizability`        the search for an order of a history in which that model gives the same replies
"""
