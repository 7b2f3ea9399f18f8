"""The commands of search. They answer for the whole database on any node (see the package `indexing`).

`indexes` creates, describes and drops indexes. `queries` has FT.SEARCH and FT.AGGREGATE.
`schemas` has FT.ALTER and the commands for aliases.
"""
