"""How often commands are repeated, and how a large collection is written. See `test_importing` for whole imports."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import pytest
import redis

from respkv.cli import redis_source
from respkv.cli.connection import Address
from respkv.cli.redis_source import Command, Item, Large, RedisNode, Tally, Writer
from respkv.versions.records import LIST


class RecordingNode(RedisNode):
    """Keeps the commands instead of sending them."""

    def __init__(self) -> None:
        super().__init__(Address("127.0.0.1", 1))
        self.commands: list[Command] = []

    def _send(self, commands: Any) -> list[Any]:
        self.commands += commands
        return [[command[2], b"1000"] if command[0] == b"CONFIG" else b"OK" for command in commands]


class RefusingNode(RecordingNode):
    """Has no quorum for the key `lost`."""

    def _send(self, commands: Any) -> list[Any]:
        self.commands += commands
        return [redis.ResponseError("NOQUORUM too few replicas") if key == b"lost" else b"OK" for _, key in commands]


def test_a_cluster_that_keeps_refusing_is_waited_for_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each group of keys was repeated for half a minute. No test had a refusal that lasts."""
    monkeypatch.setattr(redis_source, "REPEAT_DELAY_MAX_S", 0)
    node, patient = RefusingNode(), 1 + redis_source.REPEATS_MAX
    for key, sent_count in ((b"lost", patient), (b"lost", 1), (b"other", 1), (b"lost", patient)):
        node.commands.clear()
        node.ask([b"DUMP", key])
        assert len(node.commands) == sent_count


@pytest.mark.parametrize(
    ("verb", "expiry", "lowest", "highest"),
    [(b"PEXPIRE", 60_000, 30_000, 59_950), (b"PEXPIRE", 10, 1, 1), (b"PEXPIREAT", 60_000, 60_000, 60_000)],
)
def test_the_time_that_a_copy_takes_does_not_delay_the_expiry(verb: bytes, expiry: int, lowest: int, highest: int) -> None:
    """The time to live was read before the first piece, and set unchanged after the last one."""

    def slow_elements() -> Iterator[tuple[bytes, ...]]:
        time.sleep(0.06)
        yield (b"element",)

    node = RecordingNode()
    Writer(node, Tally("copied"), is_expiry_absolute=verb == b"PEXPIREAT").write([Item(b"list", expiry, Large(LIST, slow_elements()))])
    *words, sent = node.commands[-1]
    assert words == [verb, b"list"]
    assert lowest <= int(sent) <= highest
