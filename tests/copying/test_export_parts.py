"""When an export counts a cluster as settled, and what it sends to servers with modules."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.commands.cluster.reports import Change, Cluster, Node, Region, Status
from respkv.copying.export_target import Target
from respkv.copying.follow.cluster_source import why_unsettled
from respkv.copying.redis_indexes import write_index
from respkv.copying.tally import Tally
from respkv.datatypes.rdb.files import Index

CLUSTER = Cluster(n=3, r=2, w=2, sloppy="yes", epoch=4, agreed="2/2")
NODE = Node(id="a", name="a", host="127.0.0.1", port=1, cluster_port=2, state="up", hints_held_for=0)
REGION = Region(name="us", nodes=1, up=1, copies=1, lags_ms={"eu": 0})


@pytest.mark.parametrize(
    ("of_cluster", "of_node", "of_region", "reason"),
    [
        ({}, {}, {}, ""),
        ({"agreed": "1/1"}, {"state": "down", "standing": "left"}, {}, ""),
        ({}, {"state": "suspect"}, {}, "node b is suspect"),
        ({}, {"hints_held_for": 1}, {}, "hints wait for node b"),
        ({}, {"behind": True}, {}, "node b has missed writes"),
        ({}, {"rebuilding": True}, {}, "node b is being rebuilt"),
        ({"agreed": "1/2"}, {}, {}, "the ring is changing"),
        ({"change": Change("copying", 1, 1, 0, None, [])}, {}, {}, "the ring is changing"),
        ({"epoch": 0}, {}, {}, "the node belongs to no cluster"),
        ({}, {}, {"lags_ms": {"eu": 1}}, "writes of region us have not reached all other regions"),
    ],
)
def test_a_cluster_with_writes_out_of_sight_is_not_settled(
    of_cluster: dict[str, Any], of_node: dict[str, Any], of_region: dict[str, Any], reason: str
) -> None:
    nodes = [NODE, replace(NODE, name="b", **of_node)]
    status = Status(replace(CLUSTER, **of_cluster), nodes, regions=[replace(REGION, **of_region)])
    assert why_unsettled(status).partition(".")[0] == reason


@pytest.mark.parametrize("mark", [(), (b"APPROXIMATEVECTORS",)])
def test_a_redis_gets_no_options_that_only_respkv_knows(
    mark: tuple[bytes, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[Any] = []
    monkeypatch.setattr(RedisNode, "_send", lambda _, commands: sent.extend(commands) or [b"OK"] * len(commands))
    schema = b"SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2".split()
    index = Index(b"i", (b"ON", b"HASH", *mark, *schema), 0, (b"alias",))
    assert write_index(Target(Address("127.0.0.1", 1)), index, Tally("copied"))
    assert sent[-2:] == [[b"FT.CREATE", b"i", b"ON", b"HASH", *schema], [b"FT.ALIASUPDATE", b"alias", b"i"]]
