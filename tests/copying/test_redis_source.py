"""Repeated commands, keys that change while they are read, and the list of failures.

See `test_importing` for whole imports.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
import redis

from respkv.cli.copy_commands import TERMINAL, report
from respkv.client import redis_node
from respkv.client.connection import Address
from respkv.client.redis_node import Command, RedisNode
from respkv.copying import tally
from respkv.copying.redis_source import Item, KeyReader, Large, LeftOutError
from respkv.copying.redis_target import Writer
from respkv.copying.tally import Tally
from respkv.datatypes.dumps import restored, why_refused
from respkv.datatypes.kinds.documents import MODULE_ID
from respkv.datatypes.kinds.lists import LIST_KIND
from respkv.datatypes.rdb.encoding import length, sealed


class RecordingNode(RedisNode):
    """Keeps the commands instead of sending them."""

    def __init__(self) -> None:
        super().__init__(Address("127.0.0.1", 1))
        self.commands: list[Command] = []

    def _send(self, commands: Any) -> list[Any]:
        self.commands += commands
        return [[command[2], b"1000"] if command[0] == b"CONFIG" else 1 for command in commands]


class RefusingNode(RecordingNode):
    """Has no quorum for the key `lost`."""

    def _send(self, commands: Any) -> list[Any]:
        self.commands += commands
        return [redis.ResponseError("NOQUORUM too few replicas") if key == b"lost" else b"OK" for _, key in commands]


def test_a_cluster_that_keeps_refusing_is_waited_for_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each group of keys was repeated for half a minute. No test had a refusal that lasts."""
    monkeypatch.setattr(redis_node, "REPEAT_DELAY_MAX_S", 0)
    node, patient = RefusingNode(), 1 + redis_node.REPEATS_MAX
    for key, sent_count in ((b"lost", patient), (b"lost", 1), (b"other", 1), (b"lost", patient)):
        node.commands.clear()
        node.ask([b"DUMP", key])
        assert len(node.commands) == sent_count


class ScriptedNode(RecordingNode):
    """Has one key and no scripts. Its expiry and its DUMP are answered from a list."""

    def __init__(self, replies: list[Any]) -> None:
        super().__init__()
        self.replies = replies

    def _send(self, commands: Any) -> list[Any]:
        fixed = {
            b"CONFIG": [],
            b"SCAN": [b"0", [b"lock"]],
            b"MEMORY": 50,
            b"EVAL_RO": redis.ResponseError("unknown command 'EVAL_RO'"),
        }
        return [fixed[command[0]] if command[0] in fixed else self.replies.pop(0) for command in commands]


BUSY = redis.ResponseError("BUSY too many commands are waiting")


@pytest.mark.parametrize(
    ("replies", "expected", "failed_count"),
    [
        ([-2, b"taken", 500, 499, b"again", 498], [(498, b"again")], 0),
        ([-1, b"taken", 500, -1, b"lasting", -1], [(0, b"lasting")], 0),
        ([500, b"taken", -1, 0, b"ending", 0], [(1, b"ending")], 0),
        ([-2, b"taken", -2], [], 0),
        ([-1, BUSY, -1, 500, b"taken", 500], [(500, b"taken")], 0),
        ([-1, b"taken", 500] * 20, [], 1),
    ],
)
def test_without_scripts_a_key_is_read_until_its_expiry_fits(
    replies: list[Any], expected: list[tuple[int, bytes]], failed_count: int
) -> None:
    node, counts = ScriptedNode(list(replies)), Tally("copied")
    (items,) = KeyReader(node, counts, expiry=b"PTTL").read(None, None)
    assert items == [Item(b"lock", *each) for each in expected]
    assert (counts.failed_count, node.replies) == (failed_count, [])


@pytest.mark.parametrize("verb", [b"PEXPIRE", b"PEXPIREAT"])
def test_the_expiry_of_a_large_collection_is_read_after_its_last_piece(verb: bytes) -> None:
    node = RecordingNode()
    large = Large(b"list", LIST_KIND.pieces, [(b"element",)], lambda: 1000 * len(node.commands))
    Writer(node, Tally("copied"), TERMINAL, is_expiry_absolute=verb == b"PEXPIREAT").write([large])
    assert node.commands[2:] == [[b"RPUSH", b"list", b"element"], [b"LLEN", b"list"], [verb, b"list", 4000]]


def test_a_part_of_a_collection_is_not_left_behind() -> None:
    def elements() -> Iterator[tuple[bytes, ...]]:
        yield from [(b"element",)] * 1500
        raise LeftOutError("the source refused")

    node, counts = RecordingNode(), Tally("copied")
    Writer(node, counts, TERMINAL, is_expiry_absolute=False).write(
        [Large(b"list", LIST_KIND.pieces, elements(), lambda: 0)]
    )
    assert [command[0] for command in node.commands[1:]] == [b"DEL", b"RPUSH", b"DEL"]
    assert (counts.count, list(counts.failures())) == (0, ["not copied: list: the source refused"])


def test_the_empty_key_is_named() -> None:
    counts = Tally("copied")
    counts.fail(b"", "it was refused")
    assert list(counts.failures()) == ['not copied: "": it was refused']


def test_failures_are_named_as_text_and_up_to_a_limit(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(tally, "NAMES_MAX", 5)
    counts = Tally("copied")
    for number in range(7):
        counts.fail(b"\x1b[2J\n%d" % number, "it said \x1b]0;title\n")
    assert report(counts, "from there") == 1
    assert capsys.readouterr().out.splitlines()[1:] == [
        r"not copied: \x1b[2J\n0, \x1b[2J\n1, \x1b[2J\n2 and 4 more: it said \x1b]0;title\n",
        r"  \x1b[2J\n3",
        r"  \x1b[2J\n4",
        "7 were not copied, too many to name them all",
    ]


def test_a_document_in_a_version_that_respkv_cannot_read_is_fetched_as_json() -> None:
    """Redis 8.8 dumps version 4. The key gains an expiry while it is read again."""
    binary = sealed(b"\x07" + length(MODULE_ID + 1) + b"\x05\x03abc\x00")
    node = ScriptedNode([-1, binary, -1, -1, b"[1]", 500, 499, b'{"a": 2}', 498])
    ((item,),) = KeyReader(node, Tally("copied"), expiry=b"PTTL").read(None, None)
    assert isinstance(item, Item)
    assert (item.expiry, restored(item.payload).elements) == (498, b'{"a":2}')
    assert "`respkv import` copies it from a running server" in why_refused(binary)
