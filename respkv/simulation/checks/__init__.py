"""The checks of the ordinary workload, which most kinds of seeds share.

`copies`            checks of what nodes hold
`promises`          checks of what clients were told
`elements`          checks of the elements of sets, hashes, sorted sets and lists
`field_deadlines`   checks of the times at which the fields of hashes and the members of sets expire
`caches`            checks of a database that evicts keys
`groups`            checks of consumer groups
`sections_at_rest`  checks of the rows, orders and memory accounts of large collections at rest
"""
