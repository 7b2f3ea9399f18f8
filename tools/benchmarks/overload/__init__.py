"""`tools/benchmark.py --overload`: what happens when clients send more than a cluster can run.

`crowd` is the client: thousands of connections that time out and retry as redis-py does.
`floods` has the loads, and measures one of them on one system.
`table` has the options and the rows, and `plot` draws goodput and latency against the offered load.
"""
