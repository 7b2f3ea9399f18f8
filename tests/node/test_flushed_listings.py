"""SCAN and KEYS omit flushed keys that are still in memory, because their partitions have not been swept yet."""

from __future__ import annotations

import pytest

from respkv.versions.records import pack_stamp
from tests.support.harness import World


@pytest.mark.parametrize("count", [1, 1000], ids=["in pieces", "whole partitions"])
def test_flushed_keys_are_not_listed_before_the_sweep(count: int) -> None:
    world = World(1, ring_size=16)
    client, node = world.connect(), world.processes[0].node
    client("MSET", *[word for number in range(100) for word in (f"old:{number}", "v")])
    world.run(0.01)
    flush_stamp = pack_stamp(node.clock.next())
    client("SET", "new", "v")
    # Unlike a whole flush, this starts no sweep.
    node.store.set_flush_stamps({0: flush_stamp})
    cursor, listed = client("SCAN", 0, "COUNT", count)
    while int(cursor):
        cursor, keys = client("SCAN", cursor, "COUNT", count)
        listed += keys
    assert listed == client("KEYS", "*") == [b"new"]
    assert sum(map(len, node.store.partitions)) == 101
