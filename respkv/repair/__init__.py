"""The background work that keeps each key on its replicas, and their copies equal. Pure.

`hints/`         hinted handoff: delivers the writes that a replica has missed
`anti_entropy/`  compares replicas by hash trees, and repairs what differs
`rebalancing/`   moves partitions when the members or N change
`rebuilding/`    refills a node that has lost its data, or was down for too long
`reaping/`       purges tombstones and other metadata that no replica needs any more
"""
