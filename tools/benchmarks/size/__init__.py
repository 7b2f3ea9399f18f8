"""`tools/benchmark.py --size`, `--moves` and `--backlog`: what a node costs when its data exceeds its memory.

`table` has the options. `keys` writes and checks millions of keys. `processes` measures a server from outside.
`growth` compares a figure with that at a tenth of the keys. `one_node` has the rows of `--size` that grow one node,
`fresh_nodes` those that start new nodes for each size, and `cold_collections` those on large collections. `scenes` has
the scenes of `--moves`. `backlog` has those of `--backlog`, and `jobs` their producer and their workers.
`survey` has the row that restarts a node at rest and under writes. `flush` has `--flush`.
"""
