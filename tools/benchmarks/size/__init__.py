"""`tools/benchmark.py --size` and `--moves`: what a node costs when its data is much larger than its memory.

`table` has the options. `keys` writes and checks millions of keys. `processes` measures a server from outside.
`growth` compares a figure with that at a tenth of the keys. `one_node` has the rows of `--size` that grow one node, and
`fresh_nodes` those that start new nodes for each size. `scenes` has the scenes of `--moves`.
"""
