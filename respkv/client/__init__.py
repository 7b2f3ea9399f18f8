"""Talks to a node, or to a Redis, as its client. The command line, `copying` and `backup` build on this package.

`connection`  connects to one server with redis-py, and explains failures
`redis_node`  sends batches of commands, and retries those that were refused
`replies`     parses what a node reports about itself. It imports no library, so that `respkv ready` starts quickly
`units`       formats bytes, counts, shares and durations
"""
