"""Backups and restores during the load, and what they promise.

`archives`      the bases and logs of all nodes, and cuts of past moments
`backups`       takes backups and restores during the load, and compares a backup at rest with what clients read
`cut_promises`  what a cut promises about the keys of the workload
`chains`        writes that follow each other through one node, and the check that a cut keeps their order
"""
