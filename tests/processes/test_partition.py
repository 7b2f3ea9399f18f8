"""A network partition between real nodes, with writes on both sides."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from random import SystemRandom
from typing import NamedTuple

import hiredis
import pytest

from tools.cluster.cuts import cut
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import Word, errors_in

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.stock("iptables"),
    pytest.mark.skipif(os.geteuid() != 0, reason="dropping packets needs root"),
]

NETWORK = f"127.{SystemRandom().randrange(2, 250)}.{SystemRandom().randrange(1, 250)}"
HOSTS = [f"{NETWORK}.{index + 1}" for index in range(5)]
KEYS = [b"cart:%d" % number for number in range(60)]
DELETED = [b"cart:gone:%d" % number for number in range(40)]
TYPES = [b"counter", b"string", b"hash", b"set", b"zset", b"list", b"stream"]
ROUNDS = 3


class Side:
    """A client on one side. It reads a key, appends its own word and writes the result."""

    def __init__(self, name: bytes, node: NodeProcess) -> None:
        self.name = name
        self.wire = node.connect()
        self.added: dict[bytes, set[bytes]] = {key: set() for key in KEYS}
        """The acknowledged words by key."""

    def add(self, key: bytes, number: int) -> None:
        """Append a word with plain GET and SET."""
        word = b"%b%d" % (self.name, number)
        read = self.wire.ask("GET", key)
        if isinstance(read, hiredis.ReplyError):
            # All replicas of this key are on the other side, so it cannot be read here.
            read = None
        value = word if read is None else read + b" " + word
        if self.wire.ask("SET", key, value) == b"OK":
            self.added[key].add(word)


def wait_parted(left: list[NodeProcess], right: list[NodeProcess]) -> None:
    """Wait until each side takes the other one for down."""
    for group, others in ((left, right), (right, left)):
        for node in group:
            down = str(len(others))
            wait_until(
                f"{node.name} sees {down} down",
                lambda node=node, down=down: node.info("respkv")["respkv_nodes_down"] == down,
            )


def words_of(node: NodeProcess, key: bytes) -> set[bytes]:
    """Return all words in all siblings of a key."""
    with node.connect() as wire:
        reply = wire.ask("RESPKV", "SIBLINGS", key)
    assert not isinstance(reply, hiredis.ReplyError), reply
    return {word for value in reply[1] for word in value.split()}


def wait_in_step(cluster: Cluster, keys: list[bytes]) -> None:
    """Wait until all replicas of these keys are equal."""
    for key in keys:
        wait_until(
            f"the replicas of {key!r} are in step",
            lambda key=key: {replica["state"] for replica in cluster[0].whereabouts(key)["replicas"]} <= {"in step"},
        )


class Merged(NamedTuple):
    """What the two sides of a cut do with the key `k`, the right one later, and what a command replies afterwards."""

    before: str
    left: str
    right: str
    read: str
    reply: object


# Rows of the tables in docs/reference/merging.md.
MERGED = [
    Merged("SADD k old", "SADD k new", "DEL k", "SMEMBERS k", [b"new"]),
    Merged("SADD k a", "SADD k a", "SREM k a", "SMEMBERS k", [b"a"]),
    Merged("HSET k f 1", "HSET k f 2", "HDEL k f", "HGETALL k", [b"f", b"2"]),
    Merged("ZADD k 1 m", "ZADD k 2 m", "ZREM k m", "ZRANGE k 0 -1 WITHSCORES", [b"m", b"2"]),
    Merged("SET k 10", "INCRBY k 5", "INCRBY k 7", "GET k", b"22"),
    Merged("HSET k f 10", "HINCRBY k f 5", "HINCRBY k f 7", "HGET k f", b"22"),
    Merged("ZADD k 10 m", "ZINCRBY k 5 m", "ZINCRBY k 7 m", "ZSCORE k m", b"22"),
    Merged("HSET k f 10", "HINCRBY k f 5", "HDEL k f", "HGET k f", b"5"),
    Merged("ZADD k 10 m", "ZINCRBY k 5 m", "ZREM k m", "ZSCORE k m", b"5"),
    Merged("HSET k g 0", "HSET k f 1", "HSET k f 2", "HGET k f", b"2"),
    Merged("RPUSH k 0", "RPUSH k a", "RPUSH k b", "LRANGE k 0 -1", [b"0", b"a", b"b"]),
    Merged(
        "XADD k 1-1 f 0",
        "XADD k 3-1 f a",
        "XADD k 2-1 f b",
        "XRANGE k - +",
        [[b"%d-1" % (1 + n), [b"f", b"0ba"[n : n + 1]]] for n in range(3)],
    ),
    Merged("XADD k 1-1 f 0", "XADD k 5-1 f 1", "XADD k 5-1 f 2", "XREVRANGE k + - COUNT 1", [[b"5-1", [b"f", b"2"]]]),
    Merged(
        "XGROUP CREATE k g 0 MKSTREAM", "XGROUP SETID k g 5-1", "XGROUP DESTROY k g", "XGROUP CREATECONSUMER k g c", 1
    ),
    Merged("RPUSH k a b c", "LPOP k", "LPOP k", "LRANGE k 0 -1", [b"b", b"c"]),
    Merged("SET k 1", "INCR k", "SET k 5", "GET k", b"5"),
    Merged("SADD k a", "SADD k b", "SET k text", "GET k", b"text"),
    Merged("PFADD k a", "PFADD k b", "PFADD k c", "PFCOUNT k", 3),
    Merged("SET k 0", "SETBIT k 7 1", "SETBIT k 6 1", "GET k", b"3"),
    Merged("SET k 0", "APPEND k a", "APPEND k b", "GET k", b"0b"),
    Merged("DEL k", "SADD k a", "LPUSH k b", "TYPE k", b"list"),
    Merged("DEL k", "SADD k a", "LPUSH k b", "DEL k", 1),
]


def commands(part: str, tag: bytes) -> list[list[bytes]]:
    """Return one command of each line in the table above. Each line has a key of its own."""
    return [
        [key_of(index, tag) if word == b"k" else word for word in str(getattr(line, part)).encode().split()]
        for index, line in enumerate(MERGED)
    ]


def key_of(index: int, tag: bytes) -> bytes:
    return b"merged:%d{%b}" % (index, tag)


def every_type(name: str, number: int, tag: bytes) -> list[tuple[Word, ...]]:
    """Return a write to one key of each type."""
    counter, text, fields, members, scores, elements, entries = (b"%b{%b}" % (kind, tag) for kind in TYPES)
    word = f"{name}{number}"
    return [
        ("INCR", counter),
        ("SET", text, word),
        ("HSET", fields, word, number),
        ("HINCRBY", fields, "total", 1),
        ("SADD", members, word),
        ("ZADD", scores, number, word),
        ("RPUSH", elements, word),
        ("XADD", entries, "*", "word", word),
        # Only one side reads for the group.
        *([("XREADGROUP", "GROUP", "group", name, "STREAMS", entries, ">")] if name == "left" else []),
    ]


@dataclass
class Healed:
    """A cluster that was cut in two while clients wrote on both sides."""

    cluster: Cluster
    sides: list[Side]
    deleted: list[bytes]
    """Keys that one side has deleted."""
    tags: list[bytes]
    """Hash tags of the keys with other types. The first one has a single replica on the left side, the second one has
    two."""


@pytest.fixture(scope="module")
def healed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Healed]:
    directives = ["--conflict-resolution-prefix", "cart: siblings"]
    folder = tmp_path_factory.mktemp("partition")
    with (
        running_cluster(folder, count=5, hosts=HOSTS, directives=directives) as cluster,
        contextlib.ExitStack() as stack,
    ):
        left, right = cluster.nodes[:2], cluster.nodes[2:]
        tags = [
            next(
                tag
                for tag in map(b"%d".__mod__, range(1000))
                if sum(node in left for node in cluster.preference_list(tag)[:3]) == count
            )
            for count in (1, 2)
        ]
        with cluster[0].connect() as wire:
            assert set(wire.ask_all([("SET", key, b"before") for key in KEYS + DELETED])) == {b"OK"}
            for tag in tags:
                assert errors_in(wire.ask_all(commands("before", tag))) == []
                assert wire.ask("XGROUP", "CREATE", b"stream{%b}" % tag, "group", "0", "MKSTREAM") == b"OK"
        wait_in_step(cluster, KEYS + DELETED + [key_of(index, tag) for index in range(len(MERGED)) for tag in tags])
        sides = [Side(b"left", left[0]), Side(b"right", right[0])]
        for side in sides:
            stack.enter_context(side.wire)
        deleted: list[bytes] = []
        with cut(left, right):
            wait_parted(left, right)
            for number in range(ROUNDS):
                for key in KEYS:
                    for side in sides:
                        side.add(key, number)
                for side, tag in product(sides, tags):
                    assert errors_in(side.wire.ask_all(every_type(side.name.decode(), number, tag))) == []
            for side, tag in product(sides, tags):
                assert errors_in(side.wire.ask_all(commands(side.name.decode(), tag))) == []
            for index, key in enumerate(DELETED):
                if sides[index % 2].wire.ask("DEL", key) == 1:
                    deleted.append(key)
        cluster.wait_ready()
        cluster.wait_replicated()
        yield Healed(cluster, sides, deleted, tags)


@pytest.mark.slow
def test_with_siblings_no_acknowledged_write_is_lost_in_a_partition(healed: Healed) -> None:
    cluster, sides, deleted = healed.cluster, healed.sides, healed.deleted
    assert sum(len(words) for side in sides for words in side.added.values()) > len(KEYS) * ROUNDS
    assert len(deleted) > len(DELETED) // 3
    wait_in_step(cluster, KEYS + DELETED)
    for node in cluster.nodes:
        with node.connect() as wire:
            assert wire.ask_all([("GET", key) for key in deleted]) == [None] * len(deleted)
    acknowledged = {key: sides[0].added[key] | sides[1].added[key] for key in KEYS}
    lost = {key: acknowledged[key] - words_of(cluster[2], key) for key in KEYS}
    assert {key: words for key, words in lost.items() if words} == {}
    resolve_all(cluster)


@pytest.mark.slow
def test_all_types_are_merged_as_documented(healed: Healed) -> None:
    for tag in healed.tags:
        keys = [b"%b{%b}" % (kind, tag) for kind in TYPES]
        wait_in_step(healed.cluster, keys + [key_of(index, tag) for index in range(len(MERGED))])
        words = [b"%b%d" % (side.name, number) for number in range(ROUNDS) for side in healed.sides]
        with healed.cluster[0].connect() as wire:
            wire.ask("XREADGROUP", "GROUP", "group", "last", "STREAMS", keys[-1], ">")
        for node in healed.cluster.nodes:
            with node.connect() as wire:
                counter, text, fields, members, scores, elements, entries = keys
                assert wire.ask("GET", counter) == b"%d" % len(words)
                assert wire.ask("GET", text) == words[-1]
                assert wire.ask("HGET", fields, "total") == b"%d" % len(words)
                assert wire.ask("HLEN", fields) == len(words) + 1
                assert sorted(wire.ask("SMEMBERS", members)) == sorted(words)
                assert wire.ask("ZRANGE", scores, 0, -1) == words
                assert wire.ask("LRANGE", elements, 0, -1) == words
                assert sorted(fields[1] for _, fields in wire.ask("XRANGE", entries, "-", "+")) == sorted(words)
                assert wire.ask("XPENDING", entries, "group")[0] == len(words)
        with healed.cluster[0].connect() as wire:
            assert wire.ask_all(commands("read", tag)) == [line.reply for line in MERGED]
            assert wire.ask("TYPE", key_of(len(MERGED) - 1, tag)) == b"none"


def resolve_all(cluster: Cluster) -> None:
    """Merge the siblings of all keys, as a client would, and check that one value is left."""
    with cluster[4].connect() as wire:
        for key in KEYS:
            context, found = wire.ask("RESPKV", "SIBLINGS", key)
            merged = b" ".join(sorted({word for value in found for word in value.split()}))
            assert wire.ask("RESPKV", "RESOLVE", key, context, merged) == b"OK"
            assert wire.ask("GET", key) == merged
    wait_in_step(cluster, KEYS)
    for node in cluster.nodes:
        wait_until("no key has siblings", lambda node=node: node.info("respkv")["respkv_keys_with_siblings"] == "0")
