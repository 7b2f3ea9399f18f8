"""The subcommands of CLUSTER that count and list the keys of slots."""

from __future__ import annotations

import pytest

from respkv.databases import PREFIX_START
from respkv.placement.slots import key_slot
from tests.support.database_clients import connect
from tests.support.harness import World
from tests.support.script import play


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1, 2])
def test_keys_in_a_slot(database: int) -> None:
    world = World(5, db2_consistency="linearizable")
    client, slot = connect(world, database), key_slot(b"a")
    connect(world, 3)("SET", "a", "of another database")
    neighbour = next(key for number in range(100_000) if key_slot(key := b"%d" % number) == slot ^ 1)
    keys = [PREFIX_START + b"\x01{a}", *(b"{a}%d" % number for number in range(699))]
    client("MSET", *(word for key in (*keys, neighbour) for word in (key, "1")))
    client("DEL", keys.pop())
    assert [client("CLUSTER", "COUNTKEYSINSLOT", each) for each in (slot, slot ^ 1, slot ^ 2)] == [699, 1, 0]
    assert sorted(client("CLUSTER", "GETKEYSINSLOT", slot, 1000)) == sorted(keys)
    assert [len(client("CLUSTER", "GETKEYSINSLOT", slot, count)) for count in (0, 600)] == [0, 600]
    assert client("CLUSTER", "SLOT-STATS", "ORDERBY", "key-count", "LIMIT", 3) == [
        [each, [b"key-count", count]] for each, count in ((slot, 699), (slot ^ 1, 1), (0, 0))
    ]


def test_arguments() -> None:
    play(
        World(1),
        """
        0 CLUSTER COUNTKEYSINSLOT 16384 -> -ERR Invalid slot
        0 CLUSTER GETKEYSINSLOT 0 -1 -> -ERR Invalid slot or number of keys
        0 SET a 1 | CLUSTER SLOT-STATS SLOTSRANGE 15494 15495 -> OK [[15494 [key-count 0]] [15495 [key-count 1]]]
        0 CLUSTER SLOT-STATS ORDERBY KEY-COUNT ASC LIMIT 1 -> [[0 [key-count 0]]]
        0 CLUSTER SLOT-STATS SLOTSRANGE 2 1 -> -ERR Start slot number 2 is greater than end slot number 1
        0 CLUSTER SLOT-STATS SLOTSRANGE 0 16384 -> -ERR Invalid or out of range slot
        0 CLUSTER SLOT-STATS SLOTSRANGE 0 -> -ERR unknown subcommand or wrong number of arguments...
        0 CLUSTER SLOT-STATS ORDERBY cpu-usec -> -ERR Unrecognized sort metric for ORDERBY.
        0 CLUSTER SLOT-STATS ORDERBY key-count LIMIT 0 -> -ERR Limit has to lie in between 1 and 16384...
        0 CLUSTER MIGRATION IMPORT 0 1 -> -ERR CLUSTER MIGRATION is not supported...
        """,
    )


def test_with_the_scope_primary_each_slot_is_reported_by_one_node() -> None:
    world = World(3, scan_scope="primary")
    replies = [world.connect(index)("CLUSTER", "SLOT-STATS", "SLOTSRANGE", 0, 2000) for index in range(3)]
    assert sorted(slot for reply in replies for slot, _ in reply) == list(range(2001))
