"""Reads a large stream of Redis with short replies, as the cells that a restore writes.

The last ID and the positions of the groups are those of one moment. Entries that are deleted or acknowledged after that
moment may be missing, and later entries are left out.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final

from respkv.client.redis_node import COUNT_MAX
from respkv.copying.redis_pieces import Ask, Pace
from respkv.copying.spools import Spool
from respkv.datatypes.rdb.streams import GroupStart, as_late, cells_of_group, last_cells
from respkv.datatypes.types.consumer_groups import UNKNOWN, Consumer, Pending
from respkv.datatypes.types.entry_ids import NO_ID, format_id, id_after, pack_id
from respkv.datatypes.types.streams import StreamState
from respkv.resp.writer import bulks

CONSUMER_BYTES: Final = 256
"""About what a consumer takes in the reply to XINFO STREAM FULL."""


def summary_bytes(ask: Ask, key: bytes) -> int:
    """Estimate the reply that `read_stream` needs for the consumers. No command returns only some of them."""
    return CONSUMER_BYTES * sum(int(_by_name(group)[b"consumers"]) for group in ask(b"XINFO", b"GROUPS", key))


def read_stream(ask: Ask, key: bytes, pace: Pace, *, tells_late: bool = False) -> tuple[Spool, bool]:
    """Return the cells, and whether the stream remembers producers of XADD IDMP. `tells_late` is for RESPKV LATE."""
    summary = _by_name(ask(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", 1))
    groups, cells = [_by_name(group) for group in summary[b"groups"]], Spool()
    # Pending entries come first, because consumers change them sooner than the stream is trimmed.
    for group in groups:
        cells.extend(cells_of_group(group[b"name"], _members_of(ask, key, group)))
        late_ids = ask(b"RESPKV", b"LATE", key, group[b"name"]) if tells_late else ()
        cells.extend(cells_of_group(group[b"name"], (as_late(_id_in(each)) for each in late_ids)))
    last_id, members_count = _id_in(summary[b"last-generated-id"]), len(cells)
    cells.extend(_entries(ask, key, last_id, pace))
    count = len(cells) - members_count
    # Redis 6 has neither of these counters.
    deleted_id = _id_in(summary.get(b"max-deleted-entry-id", b"0-0"))
    state = StreamState(last_id, deleted_id, max(summary.get(b"entries-added", 0) - count, 0))
    cells.extend(last_cells(state, list(map(_start_of, groups)), entries_count=count))
    return cells, bool(summary.get(b"pids-tracked"))


def _entries(ask: Ask, key: bytes, last_id: bytes, pace: Pace) -> Iterator[tuple[bytes, bytes]]:
    start = b"-"
    while piece := ask(b"XRANGE", key, start, format_id(last_id), b"COUNT", pace.count):
        entries = [(_id_in(entry_id), bulks(words)) for entry_id, words in piece]
        yield from entries
        if entries[-1][0] == last_id:
            return
        start = format_id(id_after(entries[-1][0]))
        pace.note(count=len(entries), size_bytes=sum(len(fields) for _, fields in entries))


def _pending_of(ask: Ask, key: bytes, group: dict[bytes, Any]) -> Iterator[Pending]:
    """Yield the pending entries of a group.

    XPENDING tells how long ago an entry was delivered, but not when. An entry whose time is known gives the exact time
    of the server: the summary has the first of each consumer, and each piece begins with one of the piece before.
    """
    known = firsts = {
        _id_in(entry_id): Pending(_id_in(entry_id), consumer[b"name"], delivered_ms, count)
        for consumer in map(_by_name, group[b"consumers"])
        for entry_id, delivered_ms, count in consumer[b"pending"]
    }
    count, previous_id = 0, b""
    start, position = NO_ID, _id_in(group[b"last-delivered-id"])
    # Pending entries after the group's position come from XGROUP SETID, or were delivered while this function ran.
    while start < position or count < group[b"pel-count"]:
        reply = ask(b"XPENDING", key, group[b"name"], format_id(start), b"+", COUNT_MAX)
        # In `piece`, `delivered_ms` holds the idle time. It is negative if XNACK has released the entry.
        piece = [
            Pending(_id_in(entry_id), consumer or b"", idle_ms, count) for entry_id, consumer, idle_ms, count in reply
        ]
        now_ms = _time_of_reply(piece, known)
        known = firsts.copy()
        for entry in piece:
            delivered_ms = now_ms - entry.delivered_ms if entry.delivered_ms >= 0 else 0
            known[entry.entry_id] = entry._replace(delivered_ms=delivered_ms)
            if entry.entry_id > previous_id and (entry.entry_id <= position or count < group[b"pel-count"]):
                count, previous_id = count + 1, entry.entry_id
                yield known[entry.entry_id]
        if len(piece) < COUNT_MAX:
            break
        start = next((each for each in reversed(piece[1:]) if each.delivered_ms > 0), piece[-1]).entry_id


def _time_of_reply(piece: list[Pending], known: dict[bytes, Pending]) -> int:
    """Return the server's time. If consumers have changed all known entries, use the local clock."""
    for entry in piece:
        earlier = known.get(entry.entry_id)
        if earlier and entry.delivered_ms > 0 and entry._replace(delivered_ms=earlier.delivered_ms) == earlier:
            return earlier.delivered_ms + entry.delivered_ms
    return time.time_ns() // 1_000_000


def _start_of(group: dict[bytes, Any]) -> GroupStart:
    count = group.get(b"entries-read")
    return GroupStart(group[b"name"], _id_in(group[b"last-delivered-id"]), UNKNOWN if count is None else count)


def _members_of(ask: Ask, key: bytes, group: dict[bytes, Any]) -> Iterator[Consumer | Pending]:
    names: set[bytes] = set()
    for consumer in map(_by_name, group[b"consumers"]):
        names.add(consumer[b"name"])
        yield Consumer(consumer[b"name"], consumer[b"seen-time"], consumer.get(b"active-time", consumer[b"seen-time"]))
    for entry in _pending_of(ask, key, group):
        # A new consumer may have claimed it meanwhile, and an entry that XNACK has released has none.
        if entry.consumer not in names:
            names.add(entry.consumer)
            yield Consumer(entry.consumer, entry.delivered_ms, UNKNOWN)
        yield entry


def _by_name(pairs: list[Any]) -> dict[bytes, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def _id_in(text: bytes) -> bytes:
    milliseconds, _, sequence = text.partition(b"-")
    return pack_id(int(milliseconds), int(sequence))
