"""Writes keys into a Redis or a Valkey, which have no RESPKV PIECE, and cannot read all that respkv dumps."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final

from respkv.client.connection import refusal_of
from respkv.client.redis_node import Command, RedisNode
from respkv.copying.export_target import DOCUMENTS, EXPIRING_FIELDS, FILTERS, STREAMS, Target
from respkv.copying.large_keys import pieces_of, remaining
from respkv.copying.redis_source import BATCH_BYTES_MAX, AnyItem, Item, Large, LeftOutError, LongItem
from respkv.copying.redis_target import Writer, weighed
from respkv.copying.reporter import Reporter
from respkv.copying.spools import Element
from respkv.copying.tally import Tally
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.kinds.base import Kind
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.datatypes.kinds.filters import FILTER_KIND
from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.kinds.strings import STRING_KIND
from respkv.datatypes.rdb.encoding import sealed
from respkv.datatypes.rdb.streams import without_entries
from respkv.datatypes.types.entry_ids import FIRST_ID, format_id
from respkv.datatypes.types.unions import end_of
from respkv.resp.replies import blobs_in

REDIS_BULK_BYTES: Final = 512 << 20
"""The default of `proto-max-bulk-len` in Redis."""
AMBIGUOUS_LENGTHS: Final = frozenset((16_378, 2_097_146, 268_435_450))
"""A word of such a length has two forms in the payload of a stream. Redis before 8.8 crashes on the one of respkv."""
_NAMES: Final[dict[Kind[Any, Any], str]] = {DOCUMENT_KIND: DOCUMENTS, FILTER_KIND: FILTERS, STREAM_KIND: STREAMS}


def writer_for(target: RedisNode, tally: Tally, reporter: Reporter) -> Writer:
    """Return the writer that suits a server. It takes expiries as remaining times."""
    if isinstance(target, Target) and not target.is_respkv:
        return RedisWriter(target, tally, reporter)
    return Writer(target, tally, reporter, is_expiry_absolute=False)


class RedisWriter(Writer):
    """Uses RESTORE where that is safe, and otherwise the ordinary commands of a type."""

    too_long = "the value is longer than proto-max-bulk-len of the target. Raise that, and run again with --replace"

    def __init__(self, target: Target, tally: Tally, reporter: Reporter) -> None:
        super().__init__(target, tally, reporter, is_expiry_absolute=False)
        self._lacks = target.lacks

    def _ask_payload_bytes_max(self) -> int:
        """Managed services refuse CONFIG."""
        (reply,) = self._cluster.ask([b"CONFIG", b"GET", b"proto-max-bulk-len"])
        return int(reply[1]) if isinstance(reply, list) and reply else REDIS_BULK_BYTES

    def write(self, items: Iterable[AnyItem]) -> None:
        whole: list[Item] = []
        for item in items:
            try:
                if isinstance(item, Large):
                    self._write_scanned(item)
                elif isinstance(item, LongItem):
                    self._write_long(item)
                elif not self._write_with_commands(item):
                    whole.append(item)
            except LeftOutError as error:
                self._tally.fail(item.key, str(error))
        self._restore(whole)

    def _write_scanned(self, value: Large) -> None:
        if value.pieces is HASH_KIND.pieces:
            self._tally.count += self._large.write_commands(
                value.key, self._of_hash(value.key, value.elements), value.expiry
            )
        else:
            self._tally.count += self._large.write_scanned(value)

    def _write_long(self, item: LongItem) -> None:
        self._need(_NAMES.get(item.kind))
        if item.kind is STREAM_KIND:
            self._replace(item, _of_stream(item.key, item.elements))
        elif item.kind is STRING_KIND:
            self._replace(item, ([b"SETRANGE", item.key, end_of(name, b""), bits] for name, bits in item.elements))
        else:
            self._restore([item.whole()])

    def _write_with_commands(self, item: Item) -> bool:
        """Write a value unless RESTORE can, and return whether it was written."""
        (kind, value), _ = weighed(item.payload)
        self._need(_NAMES.get(kind))
        if kind is HASH_KIND and kind.pieces:
            fields = list(kind.pieces.divide(value))
            # Redis and Valkey have different formats for fields that expire.
            if any(len(field) > 2 for field in fields):
                self._need(EXPIRING_FIELDS)
                self._replace(item, self._of_hash(item.key, fields))
                return True
        if kind is STREAM_KIND:
            cells = list(kind.cells_of(value))
            if len(item.payload) > BATCH_BYTES_MAX or _is_ambiguous(cells):
                self._replace(item, _of_stream(item.key, cells))
                return True
        return False

    def _replace(self, item: Item | LongItem, commands: Iterable[Command]) -> None:
        began = time.monotonic()
        self._tally.count += self._large.write_commands(item.key, commands, lambda: remaining(item.expiry, began))

    def _need(self, ability: str | None) -> None:
        if ability in self._lacks:
            raise LeftOutError(f"the target cannot hold {ability}")

    def _of_hash(self, key: bytes, fields: Iterable[Element]) -> Iterator[Command]:
        """Redis 7.4 has fields that expire, but no HSETEX."""
        for piece in pieces_of(fields):
            yield [b"HSET", key, *(word for field in piece for word in field[:2])]
            expiring = sorted((field[2], field[0]) for field in piece if len(field) > 2)
            for at_ms, group in groupby(expiring, lambda each: each[0]):
                self._need(EXPIRING_FIELDS)
                names = [name for _, name in group]
                yield [b"HPEXPIREAT", key, at_ms, b"FIELDS", len(names), *names]

    def _note(self, item: Item, reply: Any) -> None:
        if isinstance(reply, Exception):
            self._tally.fail(item.key, f"the target answered: {refusal_of(reply)}")
        else:
            self._tally.count += 1


def _is_ambiguous(cells: Iterable[Element]) -> bool:
    long_entries = (fields for name, fields in cells if name >= FIRST_ID and len(fields) > min(AMBIGUOUS_LENGTHS))
    return any(len(word) in AMBIGUOUS_LENGTHS for fields in long_entries for word in blobs_in(fields))


def _of_stream(key: bytes, cells: Iterable[Element]) -> Iterator[Command]:
    """Restore the groups first, because no command creates a pending entry whose entry was deleted."""
    groups, state = without_entries(cells)
    yield [b"RESTORE", key, 0, sealed(STREAM_KIND.dump(groups, CausalContext())), b"REPLACE"]
    for name, fields in cells:
        if name >= FIRST_ID:
            yield [b"XADD", key, format_id(name), *blobs_in(fields)]
    counters: Command = [b"ENTRIESADDED", state.removed_count, b"MAXDELETEDID", format_id(state.deleted_id)]
    yield [b"XSETID", key, format_id(state.last_id), *counters]
