"""The directives that an operator can set, and everything that reads, checks, shows and writes them. Pure.

`directive` has the kinds of directives. `directives` declares and documents them all.
`database_directives` has those of single databases. `legacy` has those of earlier releases.
`archive_url` checks the URL of an archive. `ports` reads the ports that have one mode.
`change_streams` reads and checks the directives of change streams.
`command_names` lists the commands that a configuration may name.
`redis_directives` says of each directive of Redis whether it works, has no meaning here, or is refused.
`settings` holds their values on a node, `changes` is CONFIG SET, and `checks` finds impossible combinations.
`link_policy` says which secrets the links between nodes accept, and whether they need TLS.
`quorums` is the arithmetic of N, R and W. `eviction` names the policies of caches.
`memory` divides `maxmemory`, and has the formula for the memory of a process.
`shared_config` is the versioned config that all nodes share. `founders` reads the addresses in `cluster-nodes`.
`index_definitions` is its part with the search indexes.
`origins` knows which node has changed a user or a shared directive.
`earlier_policies` finds the databases that keep their keys because their policy is older than release 0.6.0.
`conf_lines` has the lines of a node's files that concern the cluster, and `baseline` what all files last agreed on.
`last_start` remembers those lines, so that the next start can tell which were edited, and vote on them.
`revocations` remembers the passwords that were taken from users.
`quoting` splits lines into words. `conf_file` reads redis.conf and the command line, and does CONFIG REWRITE.
`since` reads the lines that only later releases obey.
`includes` finds the files that a configuration includes, and reads single directives from them.
"""
