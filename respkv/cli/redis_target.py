"""Writes keys and libraries of functions into a cluster. Each is replaced as a whole, so it can be written again."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Any, Final

from respkv.cli.connection import refusal_of
from respkv.cli.redis_node import Command, RedisNode, batched, is_unknown
from respkv.cli.redis_source import MISSING, PIECE_BYTES, Item, Large, LeftOutError
from respkv.cli.tally import Tally
from respkv.config.settings import Settings
from respkv.datatypes.dumps import why_incomplete, why_refused
from respkv.datatypes.rdb.files import dumped_library
from respkv.errors import NOTHING_DONE, MalformedDumpError

RAISE_LIMITS: Final = (
    "CONFIG SET proto-max-bulk-len 512mb peer-queue-limit 512mb client-query-buffer-limit 1gb request-timeout 30000"
)
"""Lets a node accept the longest RESTORE. Streams and strings cannot travel in pieces."""
CLOCK_DIFFERENCE_S: Final = 10
"""By so much the clock that ends a field may be ahead of that of the node that is asked."""
_EVICTED: Final = "it was evicted, or clients removed from it, while it was written in pieces"
_LIBRARY_NAME: Final = re.compile(rb"#!.*?\bname=(\S+)")


def _payload_bytes_max(cluster: RedisNode) -> int:
    """Return `proto-max-bulk-len`, or its default if CONFIG is renamed, as it often is."""
    question = (b"CONFIG", b"GET", b"proto-max-bulk-len")
    (reply,) = cluster.ask(question)
    if is_unknown(reply):
        return Settings().proto_max_bulk_len
    return int((reply if isinstance(reply, list) else cluster.demand(*question))[1])


class Writer:
    """Writes into a cluster, and notes what it has refused."""

    def __init__(self, cluster: RedisNode, tally: Tally, *, is_expiry_absolute: bool) -> None:
        self._cluster = cluster
        self._tally = tally
        self._is_expiry_absolute = is_expiry_absolute
        self._payload_bytes_max = _payload_bytes_max(cluster)

    def write(self, items: Iterable[Item | Large]) -> None:
        """Write a batch of keys. All but large collections take one round trip together."""
        sent: list[Item] = []
        for item in items:
            if isinstance(item, Large):
                self._write_large(item)
            elif len(item.payload) > self._payload_bytes_max:
                advice = f"Send `{RAISE_LIMITS}` to this node, and run again (restore: with --replace)"
                self._tally.fail(item.key, f"the value is longer than proto-max-bulk-len of the cluster. {advice}")
            else:
                sent.append(item)
        options: Command = [b"REPLACE", b"ABSTTL"] if self._is_expiry_absolute else [b"REPLACE"]
        for item, reply in zip(sent, self._cluster.ask(*[[b"RESTORE", *item, *options] for item in sent]), strict=True):
            if not isinstance(reply, Exception):
                self._tally.count += 1
                if reason := why_incomplete(item.payload):
                    self._tally.fail_in_part(item.key, reason)
            elif str(reply) == MalformedDumpError.text:
                self._tally.fail(item.key, why_refused(item.payload))
            else:
                self._tally.fail(item.key, f"the cluster answered: {refusal_of(reply)}")

    def write_library(self, source: bytes) -> bool:
        """Load a library of functions, and return whether the cluster has accepted it."""
        (reply,) = self._cluster.ask([b"FUNCTION", b"RESTORE", dumped_library(source), b"REPLACE"])
        if isinstance(reply, Exception):
            name = _LIBRARY_NAME.match(source)
            self._tally.fail(
                b"the function library " + (name[1] if name else b"without a name"),
                f"the cluster answered: {refusal_of(reply)}",
            )
        return not isinstance(reply, Exception)

    def _write_large(self, value: Large) -> None:
        """Write a collection. A part of one is deleted again: it would look complete, and never expire."""
        try:
            self._need([b"DEL", value.key])
            is_empty = not self._write_pieces(value)
            expiry = value.expiry()
            if expiry is None or is_empty:
                self._need([b"DEL", value.key])
                return
            if expiry:
                self._need([b"PEXPIREAT" if self._is_expiry_absolute else b"PEXPIRE", value.key, expiry])
            self._tally.count += 1
        except LeftOutError as error:
            is_left = isinstance(self._cluster.ask([b"DEL", value.key])[0], Exception)
            # The refusal is about one piece. The key itself was replaced.
            reason = str(error).removesuffix(NOTHING_DONE)
            self._tally.fail(value.key, f"{reason}; a part of it may be in the cluster" if is_left else reason)

    def _write_pieces(self, value: Large) -> bool:
        """Return whether there was any element.

        A cache may evict the key between two pieces, and the later ones then begin it anew. Its length shows that,
        unless fields expire. Then the earlier field that lives longest shows it: it is missing if any is.
        """
        lasting_count, has_expiring = 0, False
        witnesses: list[tuple[bytes, ...]] = []
        for piece in batched(value.elements, lambda element: sum(map(len, element)), PIECE_BYTES):
            commands = _writing(value, piece)
            for command, reply in zip(commands, self._need(*commands), strict=True):
                lasting_count += _lasting_added(command, reply)
                has_expiring |= command[0] == b"HSETEX"
            witnesses += piece
            if has_expiring:
                self._need_fields(value.key, witnesses)
            witnesses = [max(witnesses, key=_expiry_ms_of)]
        if lasting_count and self._need([value.pieces.measure, value.key])[0] < lasting_count:
            raise LeftOutError(_EVICTED)
        return bool(witnesses)

    def _need_fields(self, key: bytes, elements: list[tuple[bytes, ...]]) -> None:
        """Raise LeftOutError if a field is missing before its time."""
        question: Command = [b"HPEXPIRETIME", key, b"FIELDS", len(elements), *(element[0] for element in elements)]
        times, (now_s, _) = self._need(question, [b"TIME"])
        due_ms = (int(now_s) + CLOCK_DIFFERENCE_S) * 1000
        if any(time == MISSING and _expiry_ms_of(each) > due_ms for each, time in zip(elements, times, strict=True)):
            raise LeftOutError(_EVICTED)

    def _need(self, *commands: Command) -> list[Any]:
        replies = self._cluster.ask(*commands)
        for reply in replies:
            if isinstance(reply, Exception):
                raise LeftOutError(f"the cluster answered: {refusal_of(reply)}")
        return replies


def _expiry_ms_of(element: tuple[bytes, ...]) -> float:
    return int(element[2]) if element[2:] else math.inf


def _lasting_added(command: Command, reply: Any) -> int:
    """Return how many elements without an expiry of their own a command of `_writing` has added."""
    if command[0] == b"HSETEX":
        return 0
    return len(command) - 2 if command[0] == b"RPUSH" else int(reply)


def _writing(value: Large, piece: list[tuple[bytes, ...]]) -> list[Command]:
    """Return the commands that write some elements. Fields get their value and their expiry in one step."""
    by_expiry: dict[tuple[bytes, ...], list[bytes]] = {}
    for element in piece:
        by_expiry.setdefault(element[2:], []).extend(element[:2])
    return [
        [b"HSETEX", value.key, b"PXAT", *expiry, b"FIELDS", len(words) // 2, *words]
        if expiry
        else [value.pieces.write, value.key, *value.pieces.arguments(words)]
        for expiry, words in by_expiry.items()
    ]
