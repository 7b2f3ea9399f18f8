"""`tools/benchmark.py --regions`: real nodes in several regions, behind a slow link. Each figure has a goal.

`table` has the options and the names of the rows. `bench` starts their clusters. `clients` writes to them and checks.
The rows: `speed` has latencies, rates and bytes, `failures` cuts and deaths, `merging` keys that several regions write,
and `upkeep` hints, tombstones and changes of the regions.
"""
