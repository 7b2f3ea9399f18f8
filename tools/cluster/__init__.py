"""Real nodes as processes, for tools and tests.

`harness` starts and stops them, and `forks` makes that fast with what `preloaded` imports. `wire` is a plain client.
`cuts` cuts their network. `etcd` starts that server, to compare with.
"""
