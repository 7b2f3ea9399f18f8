"""Transcripts with all forms and errors of the commands: the replies are those of redis-server, byte by byte."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.harness import Connection, World
from tests.support.script import check, play
from tests.support.stock import Command, StockConnection, differences, stock_server
from tests.support.transcripts import DATA, sections_of

# What redis-server 7.0.15 says, and what 7.2 says instead (https://github.com/redis/redis/pull/11809).
NEWER_WORDS = {b"otherwise the HELLO AUTH <user>": b"otherwise the HELLO <proto> AUTH <user>"}


@pytest.fixture(scope="module")
def stock_with_password(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with stock_server(tmp_path_factory.mktemp("redis"), "--requirepass", "secret") as path:
        yield path


def ask(client: Connection | StockConnection, section: list[Command], *, at_once: bool) -> bytes:
    # Redis 7.2 does not reply to a failed AUTH unless it is the first command of a packet.
    starts = [
        place for place, words in enumerate(section) if not place or not at_once or words[0] in {b"AUTH", b"HELLO"}
    ]
    packets = [section[start:end] for start, end in zip(starts, [*starts[1:], len(section)], strict=True)]
    replies = b"".join(client.ask(*packet) for packet in packets if not client.is_closed)
    for older, newer in NEWER_WORDS.items():
        replies = replies.replace(older, newer)
    return replies


@pytest.mark.slow_cases
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("at_once", [False, True], ids=["one by one", "at once"])
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("name", ["strings", "keys", "names", "transactions", "connection", "scripts", "tracking"])
def test_replies_are_those_of_redis(stock: Path, name: str, nodes: int, protocol: int, *, at_once: bool) -> None:
    compare(World(nodes, epoch_ms=time.time_ns() // 1_000_000), stock, sections_of(name), protocol, at_once=at_once)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize(("nodes", "protocol"), [(1, 2), (3, 3)])
@pytest.mark.parametrize("name", ["strings", "keys", "names", "transactions", "scripts", "tracking"])
def test_replies_of_a_linearizable_database_are_those_of_redis(stock, name, nodes, protocol):
    world = World(nodes, epoch_ms=time.time_ns() // 1_000_000, cluster_enabled="no", db0_consistency="linearizable")
    sections = sections_of(name)
    if name == "transactions":
        # Such a transaction cannot run as one step on the leader.
        sections = [[words for words in section if words[0] != b"CLIENT"] for section in sections]
    compare(world, stock, sections, protocol, at_once=nodes > 1)


def compare(world, stock, sections, protocol, *, at_once):
    with StockConnection(stock) as cleaner:
        cleaner.ask("FLUSHALL")
    for number, section in enumerate(sections):
        ours = world.connect(number % len(world.nodes))
        with StockConnection(stock) as theirs:
            ours.ask(f"HELLO {protocol}")
            theirs.ask(f"HELLO {protocol}")
            assert (
                differences(section, ask(ours, section, at_once=at_once), ask(theirs, section, at_once=at_once)) == []
            )
            assert ours.is_closed == theirs.is_closed


@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("at_once", [False, True], ids=["one by one", "at once"])
def test_authentication_errors_are_those_of_redis(stock_with_password: Path, *, at_once: bool) -> None:
    world = World(requirepass="secret")
    for section in sections_of("password"):
        ours = world.connect()
        with StockConnection(stock_with_password) as theirs:
            assert (
                differences(section, ask(ours, section, at_once=at_once), ask(theirs, section, at_once=at_once)) == []
            )
            assert ours.is_closed == theirs.is_closed


NEWER_REPLIES = (DATA / "newer.txt").read_text().split("\n\n")[1:]


@pytest.mark.slow_cases
@pytest.mark.parametrize("section", NEWER_REPLIES, ids=lambda section: " ".join(section.split()[1:3]))
def test_replies_that_redis_has_changed(section: str) -> None:
    play(World(3), section)


@pytest.mark.stock("redis-7.2")
def test_transcript_of_newer_replies_is_true(stock_7_2: Path) -> None:
    with StockConnection(stock_7_2) as client:
        client.ask("FLUSHALL")
        for line in itertools.chain(*map(str.splitlines, NEWER_REPLIES)):
            if not line.startswith("#"):
                check(client, line)


OWN_REPLIES = (DATA / "respkv.txt").read_text().split("\n\n")[1:]


@pytest.mark.slow_cases
@pytest.mark.parametrize("section", OWN_REPLIES, ids=lambda section: " ".join(section.split()[1:3]))
def test_replies_of_respkv_alone(section: str) -> None:
    play(World(3), section)
