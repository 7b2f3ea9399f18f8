"""When an export counts a cluster as settled, and what it sends to servers with modules."""

from __future__ import annotations

from typing import Any

import pytest
import redis
from msgspec.structs import replace

from respkv.cli.copy_commands import TERMINAL
from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.commands.cluster.reports import Change, Cluster, Node, Region, Status
from respkv.copying.export_drafts import draft_of
from respkv.copying.export_target import Target
from respkv.copying.follow.cluster_source import why_unsettled
from respkv.copying.follow.equality import is_rounded_document
from respkv.copying.index_dialects import dialect_warning
from respkv.copying.redis_indexes import Indexes, write_index
from respkv.copying.tally import Tally
from respkv.datatypes.kinds.documents import dump_text
from respkv.datatypes.rdb.encoding import sealed
from respkv.datatypes.rdb.files import Index
from respkv.placement.slots import key_slot
from respkv.search.definitions import APPROXIMATE, EXACT
from tests.simulation.scene import Scene
from tests.support.simulated_node import SimulatedNode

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


def node_with(*lines: str) -> SimulatedNode:
    node = SimulatedNode(Scene(nodes=1), 0)
    for line in lines:
        node.demand(*line.encode().split())
    return node


class Picky(Target):
    """Like Redis, it checks the name of an index before its arguments. It refuses those that `refuses` picks."""

    is_respkv = False

    def __init__(self, node: SimulatedNode, refuses: Any) -> None:
        RedisNode.__init__(self, node.address)
        self._node, self._refuses, self.dropped, self.synonyms = node, refuses, [], []

    def in_database(self, number: int) -> RedisNode:
        return self

    def _send(self, commands: Any) -> list[Any]:
        return [self._answer(command) for command in commands]

    def _answer(self, command: Any) -> Any:
        if command[0] == b"SELECT":
            return redis.ResponseError("DB index is out of range")
        if command[0] == b"FT.CREATE" and command[1] not in self._node.demand(b"FT._LIST") and self._refuses(command):
            return redis.ResponseError("Invalid field type")
        if command[0] == b"FT.SYNDUMP":
            return [b"car", [b"g"], b"auto", [b"g", b"h"]]
        if command[0] == b"FT.SYNUPDATE":
            self.synonyms.append(b" ".join(command[1:]))
            return b"OK"
        if command[0] == b"FT.DROPINDEX":
            self.dropped.append(command[1])
        return self._node.ask_once([command])[0]


@pytest.mark.parametrize(
    ("refuses", "kind", "is_dropped"),
    [
        (lambda _: False, b"GEO", True),
        (lambda words: b"GEO" in words, b"TAG", False),
        (lambda words: b"GEO" in words and words[1] == b"i", b"TAG", True),
    ],
)
def test_an_index_is_dropped_only_for_one_that_works(refuses: Any, kind: bytes, *, is_dropped: bool) -> None:
    node, tally = node_with("FT.CREATE i SCHEMA f TAG", "FT.ALIASADD live i"), Tally("copied")
    target = Picky(node, refuses)
    is_written = write_index(target, Index(b"i", (b"SCHEMA", b"f", b"GEO"), 0), tally)
    assert (is_written, tally.has_reason("Invalid field type")) == (kind == b"GEO", kind != b"GEO")
    assert (node.demand(b"FT._LIST"), b"i" in target.dropped) == ([b"i"], is_dropped)
    assert kind in node.demand(b"FT.INFO", b"live")[7][0]
    assert target.synonyms == [b"i g car", b"i g auto", b"i h auto"] * is_dropped


def test_an_unchanged_approximate_index_is_not_replaced() -> None:
    schema = "SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    target = Picky(node_with(f"FT.CREATE i {EXACT.decode()} {schema}"), lambda _: False)
    assert write_index(target, Index(b"i", (APPROXIMATE, *schema.encode().split()), 0), Tally("copied"))
    assert target.dropped == []


@pytest.mark.slow_cases
@pytest.mark.parametrize(("is_refused", "surplus"), [(True, []), (False, [(0, b"v1")])])
def test_an_index_stays_until_its_alias_has_moved(surplus: list[Any], capsys: Any, *, is_refused: bool) -> None:
    source = node_with("FT.CREATE v2 SCHEMA f GEO", "FT.ALIASADD live v2", "CONFIG SET search-default-dialect 1")
    target = Picky(node_with("FT.CREATE v1 SCHEMA f TAG", "FT.ALIASADD live v1"), lambda _: is_refused)
    indexes, tally = Indexes(target, TERMINAL, prefix=b""), Tally("copied")
    for _ in range(2):
        indexes.copy(source, {0: 0}, tally)
    assert indexes.surplus([0], tally) == surplus
    said = " ".join(capsys.readouterr().err.split())
    assert said.count("send `CONFIG SET search-default-dialect 1` to the target") == (not is_refused)


class Configured(RedisNode):
    def __init__(self, replies: dict[bytes, Any]) -> None:
        super().__init__(Address("127.0.0.1", 1))
        self._replies = replies

    def _send(self, commands: Any) -> list[Any]:
        return [self._replies.get(each[0], redis.ResponseError("unknown command")) for each in commands]


@pytest.mark.parametrize(
    ("replies", "said"),
    [
        ({b"CONFIG": [b"search-default-dialect", b"2"]}, ""),
        ({b"CONFIG": [b"search-default-dialect", b"1"]}, "it is 1 in the source, and 2 in the cluster"),
        ({b"CONFIG": [], b"FT.CONFIG": [[b"DEFAULT_DIALECT", b"3"]]}, "`CONFIG SET search-default-dialect 3`"),
        ({b"INFO": b"valkey_version:9.0.0"}, ""),
        ({}, "the source does not show it"),
    ],
)
def test_another_default_dialect_is_named(replies: dict[bytes, Any], said: str) -> None:
    warning = dialect_warning(Configured(replies), Configured({b"CONFIG": [b"search-default-dialect", b"2"]}))
    assert (bool(warning), said in warning) == (bool(said), True)


@pytest.mark.parametrize(
    ("copy", "is_equal"),
    [
        (b'{"v":[0.11343969714864556,1],"s":"a"}', True),  # As RedisJSON 2.8 returns it.
        (b'{"v":[0.113439697148646,1],"s":"a"}', False),
        (b'{"v":[0.11343969714864555,1.0],"s":"a"}', False),
        (b'{"v":[0.11343969714864555,true],"s":"a"}', False),
        (b'{"v":[0.11343969714864555],"s":"a"}', False),
        (b'{"v":[0.11343969714864555,1],"s":"b"}', False),
        (b'{"v":[0.11343969714864555,1],"t":"a"}', False),
    ],
)
def test_only_the_last_digits_of_decimals_may_differ(copy: bytes, *, is_equal: bool) -> None:
    original = b'{"v":[0.11343969714864555,1],"s":"a"}'
    assert is_rounded_document(sealed(dump_text(original)), sealed(dump_text(copy))) == is_equal


@pytest.mark.parametrize("key", [b"", b"plain", b"{tag}a", b"open{", b"{}empty", b"close}"])
def test_a_draft_has_the_slot_and_the_prefix_of_its_key(key: bytes) -> None:
    draft = draft_of(key)
    assert (key_slot(draft), draft.startswith(key + b":")) == (key_slot(key), True)
