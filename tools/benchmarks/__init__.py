"""The further measurements of `tools/benchmark.py`.

`servers` starts the peers. `operations`, `large`, `bitmaps` and `publish` measure commands, and `idle` a node
without clients.
`databases` measures a database that is together, and `linearizable` a linearizable one, with the client `load.c`.
`repair`, `returns` and `changes` measure what repairs, returning nodes and changes of the ring cost clients.
`json_scripts` measures `cjson` in scripts.
`cache` measures the hit rate of a cache, and whether its memory and its disk level off.
`regions/` measures regions behind a slow link.
"""
