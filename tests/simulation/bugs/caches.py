"""Planted bugs in eviction."""

from __future__ import annotations

from respkv.keyspace.keyspace import Keyspace
from tests.simulation.bug import Patch, bug


@bug("evicted key returns")
def evicted_key_returns() -> list[Patch]:
    """The leader only drops its own copy of a key, and the other replicas repair it."""
    return [(Keyspace, "evict", lambda self, key: self.store.forget(self.partition(key), key))]
