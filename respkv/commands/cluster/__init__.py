"""Commands on the cluster.

`redis_cluster` has CLUSTER. `admin` has RESPKV, and `ring` its subcommands that change the ring.
`members` summarizes the state of the members. `reports` has the replies of RESPKV that are JSON.
"""
