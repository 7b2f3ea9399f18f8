"""SCAN and KEYS get names from one replica and digests from the others, and list keys only where these differ."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from respkv import formats
from respkv.cluster.published import STARTUP_SCAN
from respkv.cluster.upgrades import Upgrades
from respkv.commands.keys.listings import DigestedPartitions, KeysAnswer, PartitionsRequest, agreed_start
from respkv.transport import frames
from respkv.versions import records
from tests.support.harness import Connection
from tests.support.wiretap import TappedWorld

pytestmark = pytest.mark.slow
NAMES = [b"page:%d" % number for number in range(600)]


def filled(count: int) -> tuple[TappedWorld, Connection]:
    world = TappedWorld(count, anti_entropy_interval="0")
    client = world.connect()
    client.ask(*[[b"SET", name, b"v"] for name in NAMES])
    world.run(0.02)
    world.messages.clear()
    return world, client


def pages(client: Connection, *options: str | int) -> list[Any]:
    found = [client("SCAN", 0, *options)]
    while found[-1][0] != b"0":
        found.append(client("SCAN", found[-1][0], *options))
    return found


def names(found: list[Any]) -> list[bytes]:
    return sorted(name for _, page in found for name in page)


def requests(world: TappedWorld, name: bytes) -> list[Any]:
    """Return the arguments of the RPCs with this name."""
    sent = map(msgspec.msgpack.decode, world.bodies(frames.REQUEST))
    return [msgspec.msgpack.decode(argument) for its_name, argument in sent if its_name == name]


def without_spans(_sender: Any, _receiver: Any, _kind: int, body: bytes) -> bytes:
    """Let peers answer like a release that knows no RPCs on ranges of partitions."""
    body = body.replace(b"\xc4\x05glean", b"\xc4\x05other")
    return body.replace(b"\xc4\x04skim", b"\xc4\x04lost").replace(b"\xc4\x05tally", b"\xc4\x05other")


def test_equal_replicas_answer_once_for_all_partitions_and_an_earlier_release_for_each() -> None:
    world, client = filled(3)
    keys = client("KEYS", "*")
    assert (client("DBSIZE"), client("RANDOMKEY") in NAMES, sorted(keys)) == (600, True, sorted(NAMES))
    assert [len(requests(world, name)) for name in (b"skim", b"tally", b"sift", b"census")] == [2, 1, 0, 0]
    world.change = without_spans
    assert (client("DBSIZE"), client("KEYS", "*")) == (600, keys)
    assert (len(requests(world, b"census")), requests(world, b"list")) == (1, [])


@pytest.mark.parametrize("count", [3, 5])
def test_equal_counts_of_different_keys_are_not_trusted(count: int) -> None:
    world, client = filled(count)
    store = world.nodes[0].store
    partition = next(number for number in range(64) if len(store.records(number)) > 1)
    first, second = list(store.records(partition))[:2]
    for index, node in enumerate(world.nodes):
        if node.store.records(partition):
            key = second if index else first
            deleted = records.tombstone(stamp=records.stamp_of(node.store.get(key)) + 1, actor=bytes(8))
            node.store.merge_pairs([key, deleted])
    assert client("DBSIZE") == len(client("KEYS", "*")) == 598


def test_more_nodes_than_replicas_answer_once_for_many_partitions_and_an_earlier_release_for_each() -> None:
    world, client = filled(5)
    keys = client("KEYS", "*")
    assert (sorted(keys), requests(world, b"sift")) == (sorted(NAMES), [])
    assert 0 < len(requests(world, b"glean")) < 5
    found = pages(client, "COUNT", 150)
    assert [name for _, page in found for name in page] == keys
    assert (len(found), requests(world, b"sift")) == (4, [])
    world.change = without_spans
    assert [name for _, page in pages(client, "COUNT", 150) for name in page] == keys
    assert (sorted(client("KEYS", "*")), requests(world, b"list")) == (sorted(NAMES), [])


def test_a_large_partition_among_small_ones_is_read_in_pieces() -> None:
    _, client = filled(5)
    tagged = [b"{tag}%d" % number for number in range(600)]
    client.ask(*[[b"SET", name, b"v"] for name in tagged])
    found = pages(client, "COUNT", 250)
    assert names(found) == sorted(client("KEYS", "*")) == sorted(NAMES + tagged)
    assert max(len(page) for _, page in found) <= 500


def test_a_joined_piece_ends_at_the_limit_at_a_missing_answer_or_at_a_difference() -> None:
    def joined(digests: list[int], limit: int = 100) -> tuple[KeysAnswer | None, bool]:
        asked = PartitionsRequest(1, [2, 3, 5], limit, None, 0, [])
        named = DigestedPartitions([2, 2, 2], [7, 8, 9], {2: [b"a"], 5: [b"b"]})
        other = DigestedPartitions([2] * len(digests), digests, {})
        return agreed_start([2, 3, 5], [(asked, named), (asked, other)], limit=limit)

    assert joined([7, 8, 9]) == (KeysAnswer(5, None, 6, [b"a", b"b"]), False)
    assert joined([7, 8, 9], limit=3) == joined([7, 8]) == (KeysAnswer(3, None, 4, [b"a"]), False)
    assert joined([7, 0, 9]) == (KeysAnswer(2, None, 2, [b"a"]), True)
    assert (joined([0, 8, 9]), joined([])) == ((None, True), (None, False))


def test_the_cached_choice_of_readers_follows_the_quorum_and_what_nodes_publish(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, client = filled(3)

    def asked() -> set[int]:
        world.messages.clear()
        assert client("DBSIZE") == 600
        return {receiver for _, receiver, kind, body in world.messages if kind == frames.REQUEST and b"tally" in body}

    (first,) = asked()
    membership, scanning = type(world.nodes[0].context.membership), (world.processes[first].address.node, STARTUP_SCAN)
    value_of = membership.application_value
    monkeypatch.setattr(
        membership, "application_value", lambda self, *of: 50 if of == scanning else value_of(self, *of)
    )
    assert asked() == {1, 2} - {first}
    client("RESPKV", "QUORUM", "R", 3)
    assert asked() == {1, 2}


def test_a_page_takes_one_rpc_for_few_partitions_and_no_name_is_sent() -> None:
    world, client = filled(3)
    found = pages(client, "COUNT", 50)
    assert names(found) == sorted(NAMES)
    assert (len(requests(world, b"skim")), len(found), requests(world, b"sift")) == (12, 12, [])
    assert not any(b"page:" in body for body in world.bodies(frames.RESULT))
    world.messages.clear()
    world.change = without_spans
    assert pages(client, "COUNT", 50) == found
    assert len(requests(world, b"sift")) == len(found)
    assert sum(len(request[1]) for request in requests(world, b"sift")) <= 64 + 2 * len(found)
    assert sorted(client("KEYS", "*")) == sorted(NAMES)
    assert not any(b"page:" in body for body in world.bodies(frames.RESULT))


@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_pages_have_the_same_keys_in_the_same_order_as_with_an_earlier_release(
    count: int, monkeypatch: pytest.MonkeyPatch, *, is_on_disk: bool
) -> None:
    world, client = filled(count)
    client.ask("DEL page:1", "PEXPIRE page:10 1", "SADD page:1set a")
    world.run(0.02)
    for process in world.processes if is_on_disk else ():
        process.flush_to_tables()
    choices = [("COUNT", 37), ("MATCH", "*e:1*", "COUNT", 200), ("MATCH", "[p]age:?", "COUNT", 999), ("TYPE", "set")]

    def walks() -> list[list[bytes]]:
        return [[name for _, page in pages(client, *options) for name in page] for options in choices]

    sifted = walks()
    assert (list(map(len, sifted)), requests(world, b"list")) == ([599, 110, 9, 1], [])
    world.messages.clear()
    monkeypatch.setattr(Upgrades, "is_read_by", lambda _self, _node, *, feature: feature != formats.KEY_DIGESTS)
    assert walks() == sifted
    assert requests(world, b"sift") == []


def test_only_a_partition_with_a_matching_key_that_differs_is_listed() -> None:
    world, client = filled(3)
    deleted = records.tombstone(stamp=records.stamp_of(world.nodes[0].store.get(b"page:7")) + 1, actor=bytes(8))
    for node in world.nodes[1:]:
        node.store.merge_pairs([b"page:7", deleted])
    assert len(client("KEYS", "page:1?")) == 10
    assert requests(world, b"list") == []
    assert names(pages(client, "MATCH", "page:7", "COUNT", 1000)) == []
    assert [request[1] for request in requests(world, b"list")] == [[[world.nodes[0].store.partition(b"page:7"), 0]]]


def test_a_silent_replica_is_replaced_and_one_that_never_lists_ends_the_command() -> None:
    world, client = filled(3)
    client("SCAN", 0)
    (silent,) = {receiver for _, receiver, kind, body in world.messages if kind == frames.REQUEST and b"skim" in body}
    world.change = lambda sender, _, kind, body: None if (sender, kind) == (silent, frames.RESULT) else body
    assert sorted(client("KEYS", "*")) == sorted(NAMES)
    world.change = lambda _from, _to, _kind, body: body.replace(b"\xc4\x04list", b"\xc4\x04lost")
    world.nodes[0].store.forget(world.nodes[0].store.partition(b"page:7"), b"page:7")
    assert str(client("KEYS", "*")).startswith("TIMEOUT")
