"""Copies and compares the keys of one database. All names are those of the source."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

from redis.exceptions import NoPermissionError

from respkv.client.connection import refusal_of
from respkv.client.redis_node import Command, RedisNode, batched, is_unknown
from respkv.copying.change_streams import NAME_IS_TAKEN, ends_with_changes, reserved_among, scan_without_streams
from respkv.copying.export_drafts import WRITE_AGAIN
from respkv.copying.export_writer import RedisWriter, writer_for
from respkv.copying.follow import equality
from respkv.copying.follow.source import LiveSource, Places, Selection
from respkv.copying.redis_source import (
    MISSING,
    READ_PIECE_BYTES,
    AnyItem,
    Item,
    KeyReader,
    Large,
    LeftOutError,
    LongItem,
    expiry_of,
)
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally, show_skipped_stream
from respkv.datatypes.dumps import rereading_for, restored
from respkv.datatypes.kinds.strings import STRING_KIND
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb.encoding import sealed
from respkv.errors import ClientError, RefusedError

LARGE_BYTES: Final = 64 << 10
READERS_MAX: Final = 64
ENDING_ELEMENTS_MAX: Final = 100
"""A longer hash or set that only the cluster has counts as a difference, even if all of it is about to expire."""
STREAMS_MAX: Final = 200_000
"""The most names of streams that are remembered. With more streams, the switchover needs a pass over all keys."""


class _Failures(Tally):
    """Collects the keys that a reader or a writer has failed on, with the reasons, until `take` is called."""

    def __init__(self) -> None:
        super().__init__("copied")
        self._reasons: dict[bytes, str] = {}

    def fail(self, name: bytes, reason: str) -> None:
        self._reasons[name] = reason

    def take(self) -> dict[bytes, str]:
        reasons, self._reasons = self._reasons, {}
        return reasons


class Mirror:
    """A database of the source, and the one in the cluster that gets its keys."""

    def __init__(
        self, source: LiveSource, database: int, target: RedisNode, selection: Selection, *, reporter: Reporter
    ) -> None:
        self.database, self.target = database, target
        self._source, self._selection, self._reporter = source, selection, reporter
        self._unread, self._unwritten = _Failures(), _Failures()
        self._reader_of = lru_cache(READERS_MAX)(
            partial(KeyReader, tally=self._unread, expiry=b"PTTL", is_followed=True, bitmaps=selection.bitmaps)
        )
        self._writer = writer_for(target, self._unwritten, reporter)
        self.failed: dict[bytes, str] = {}
        """The keys whose last copy has failed, with the reason."""
        self.skipped: set[bytes] = set()
        """The source's copies of change streams, in whose place the target has its own."""
        self.rounded: bytes | None = None
        """One of the JSON documents whose decimals the target has rounded."""
        self.streams: set[bytes] = set()
        self.knows_all_streams = True

    def give_up(self, name: bytes, reason: str) -> None:
        self.failed[name] = reason

    def scan_cluster(self) -> Iterator[list[bytes]]:
        return map(self._selection.of_cluster, scan_without_streams(self.target, self._selection.pattern_in_cluster))

    def _locate(self, names: list[bytes]) -> Places:
        """Find keys in the source. Those that would replace a change stream of the target are skipped or refused."""
        prefix = self._selection.prefix
        reserved = [key[len(prefix) :] for key in reserved_among(self.target, [prefix + name for name in names])]
        known, self.skipped = self.skipped, self.skipped.difference(names)
        places = self._source.locate(self.database, names)
        for name in reserved:
            places.absent = [each for each in places.absent if each != name]
            for node in [node for node, present in places.present.items() if name in present]:
                places.present[node].remove(name)
                if ends_with_changes(node, name):
                    self.skipped.add(name)
                else:
                    places.refused[name] = NAME_IS_TAKEN
        for name in self.skipped - known:
            self._reporter.say(show_skipped_stream(name))
        return places

    # --- copying

    def copy(self, names: list[bytes]) -> dict[bytes, float]:
        """Write keys, and delete those that the source lacks.

        Returns those that were written, each large one with the seconds that it took.
        """
        written = self._copy(names)
        again = [name for name in written if self.failed.get(name) == WRITE_AGAIN]
        return written | self._copy(again) if again else written

    def _copy(self, names: list[bytes]) -> dict[bytes, float]:
        places, prefix = self._locate(names), self._selection.prefix
        failed = dict(places.refused)
        written: dict[bytes, float] = {}
        self._unwritten.take()
        for batch in batched(places.absent, len, READ_PIECE_BYTES):
            (reply,) = self.target.ask([b"DEL", *[prefix + name for name in batch]])
            self.target.check_serving()
            if isinstance(reply, Exception):
                failed |= dict.fromkeys(batch, f"{self.target.called} answered: {refusal_of(reply)}")
        began = time.monotonic()
        for items in self._read(places):
            self._write([item._replace(key=prefix + item.key) for item in items])
            took_s, began = time.monotonic() - began, time.monotonic()
            written |= {item.key: took_s if _is_large(item) else 0.0 for item in items}
        failed |= self._unread.take() | {key[len(prefix) :]: why for key, why in self._unwritten.take().items()}
        for name in names if self.failed else ():
            self.failed.pop(name, None)
        self.failed |= failed
        return written

    def _write(self, items: list[AnyItem]) -> None:
        """Write a batch. Short strings use SET. If that fails, the `Writer` tries again and reports the reason."""
        texts = _short_strings(items)
        strings = [item for item in items if isinstance(item, Item) and item.key in texts]
        replies = self.target.ask(*[_setting(item, texts[item.key]) for item in strings])
        self.target.check_serving()
        done = {item.key for item, reply in zip(strings, replies, strict=True) if not isinstance(reply, Exception)}
        self._writer.write(item for item in items if item.key not in done)
        self.target.check_serving()

    def _read(self, places: Places) -> Iterator[list[AnyItem]]:
        """Yield the keys that are still there. The source will report those that have gone meanwhile."""
        self._unread.take()
        self.streams.difference_update(places.absent)
        yield from self._read_at(places)
        # Their slot may have moved since they were located.
        if unread := list(self._unread.take()):
            places = self._source.locate(self.database, unread)
            for name, reason in places.refused.items():
                self._unread.fail(name, reason)
            yield from self._read_at(places)

    def _read_at(self, places: Places) -> Iterator[list[AnyItem]]:
        for node, names in places.present.items():
            for items in self._reader_of(node).read_keys(names):
                node.check_serving()
                self._note_streams([item.key for item in items if equality.is_stream(item)])
                yield items

    def _note_streams(self, names: list[bytes]) -> None:
        if len(self.streams) > STREAMS_MAX:
            self.knows_all_streams = False
        else:
            self.streams.update(names)

    # --- comparing

    def differing(self, names: list[bytes]) -> list[bytes]:
        """Return the keys that differ, or that cannot be read on one side."""
        began = time.monotonic()
        places = self._locate(names)
        found = [*places.refused, *self._surplus(places.absent, began)]
        began = time.monotonic()
        for items in self._read(places):
            found += self._differing_items([item for item in items if isinstance(item, Item)], began)
            found += [item.key for item in items if isinstance(item, Large) and not self._is_large_equal(item)]
            found += [item.key for item in items if isinstance(item, LongItem) and not self._is_long_equal(item)]
            began = time.monotonic()
        return [*found, *self._unread.take()]

    def _surplus(self, absent: list[bytes], began: float) -> Iterator[bytes]:
        """Yield the keys among `absent` that exist in the cluster, and are not about to expire."""
        for batch in batched(absent, len, READ_PIECE_BYTES):
            if self.target.ask([b"EXISTS", *[self._selection.prefix + name for name in batch]]) == [0]:
                continue
            times = zip(batch, self._ask_cluster(b"PTTL", batch), strict=True)
            lasting = [name for name, left in times if not _is_expiry_equal(None, left, began)]
            # A hash or a set without an expiry still ends with its last element.
            short = [
                name
                for measure in (b"HLEN", b"SCARD")
                for name, length in zip(lasting, self._ask_cluster(measure, lasting), strict=True)
                if isinstance(length, int) and length <= ENDING_ELEMENTS_MAX
            ]
            payloads = zip(short, self._ask_cluster(b"DUMP", short), strict=True)
            ending = {name for name, payload in payloads if payload is None or _has_no_content(payload)}
            yield from (name for name in lasting if name not in ending)

    def _differing_items(self, items: list[Item], began: float) -> Iterator[bytes]:
        texts = _short_strings(items)
        others = [item.key for item in items if item.key not in texts]
        copies = self._payloads(others)
        if texts:
            (reply,) = self._read_back([b"MGET", *[self._selection.prefix + name for name in texts]])
            copies |= zip(texts, reply if isinstance(reply, list) else [reply] * len(texts), strict=True)
        times, now_ms = self._ask_cluster(b"PTTL", [item.key for item in items]), _now_ms()
        for item, left in zip(items, times, strict=True):
            copy, is_equal = copies[item.key], _is_expiry_equal(item.expiry, left, began)
            if left == MISSING:
                is_equal = is_equal or _has_no_content(item.payload)
            elif item.key in texts:
                is_equal &= copy == texts[item.key]
            else:
                is_equal &= isinstance(copy, bytes) and self._is_copy(item, copy, now_ms)
            if not is_equal:
                yield item.key

    def _is_copy(self, item: Item, copy: bytes, now_ms: int) -> bool:
        if equality.are_payloads_equal(item.payload, copy, now_ms=now_ms):
            return True
        is_rounded = isinstance(self._writer, RedisWriter) and equality.is_rounded_document(item.payload, copy)
        if is_rounded:
            self.rounded = item.key
        return is_rounded

    def _payloads(self, names: list[bytes]) -> dict[bytes, Any]:
        """Return the replies to DUMP. A value in a version that respkv cannot read is asked for in another way."""
        payloads = dict(zip(names, self._ask_cluster(b"DUMP", names), strict=True))
        for name, payload in payloads.items():
            if isinstance(payload, bytes) and (way := rereading_for(payload)):
                (reply,) = self._ask_cluster(way.verb, [name])
                payloads[name] = sealed(way.dump(reply)) if isinstance(reply, bytes) else reply
        return payloads

    def _is_large_equal(self, value: Large) -> bool:
        reader = KeyReader(self.target, _Failures(), expiry=b"PTTL")
        copy = reader.read_in_pieces(self._selection.prefix + value.key)
        try:
            contents = [each and equality.Elements(each.pieces, each.elements) for each in (copy, value)]
            began = time.monotonic()
            expiry, (left,) = value.expiry(), self._ask_cluster(b"PTTL", [value.key])
        except LeftOutError:
            return False
        is_gone = expiry is None or left == MISSING
        now_ms = _now_ms()
        ours, theirs = (each and each.content(now_ms) for each in contents)
        return _is_expiry_equal(expiry, left, began) and (is_gone or ours == theirs)

    def _is_long_equal(self, item: LongItem) -> bool:
        """Compare cells, because the cluster refuses DUMP for a key that is larger than its memory."""
        began = time.monotonic()
        (left,) = self._ask_cluster(b"PTTL", [item.key])
        is_equal = _is_expiry_equal(item.expiry, left, began)
        if left == MISSING or not is_equal:
            return is_equal
        reader = KeyReader(self.target, _Failures(), expiry=b"PTTL")
        try:
            copy = reader.read_cells(self._selection.prefix + item.key, item.kind)
        except LeftOutError:
            return False
        return copy is not None and equality.are_cells_equal(item.kind, item.elements, copy)

    def _ask_cluster(self, verb: bytes, names: list[bytes]) -> list[Any]:
        return self._read_back(*[[verb, self._selection.prefix + name] for name in names])

    def _read_back(self, *commands: Command) -> list[Any]:
        replies = self.target.ask(*commands)
        self.target.check_serving()
        for reply in replies:
            if isinstance(reply, NoPermissionError) or is_unknown(reply):
                raise RefusedError(
                    f"keys cannot be compared, because {self.target.called} answered: {refusal_of(reply)}"
                )
        return replies


def _short_strings(items: Iterable[AnyItem]) -> dict[bytes, bytes]:
    """Return the short strings, by key. SET costs a cluster a quarter of RESTORE, and MGET a tenth of DUMP."""
    texts: dict[bytes, bytes] = {}
    for item in items:
        if isinstance(item, Item) and not _is_large(item) and KINDS.by_reader.get(item.payload[0]) is STRING_KIND:
            with suppress(ClientError):
                (text,) = restored(item.payload).elements
                if len(text) <= LARGE_BYTES:
                    texts[item.key] = text
    return texts


def _setting(item: Item, text: bytes) -> Command:
    return [b"SET", item.key, text, b"PX", item.expiry] if item.expiry else [b"SET", item.key, text]


def _is_large(item: AnyItem) -> bool:
    return not isinstance(item, Item) or len(item.payload) > LARGE_BYTES


def _is_expiry_equal(expiry: int | None, reply: Any, began: float) -> bool:
    """Compare the expiry in the source, which was read after `began`, with the cluster's reply to PTTL."""
    return isinstance(reply, int) and equality.are_expiries_equal(
        expiry, None if reply == MISSING else expiry_of(reply), between_ms=int((time.monotonic() - began) * 1000)
    )


def _has_no_content(payload: Any) -> bool:
    try:
        return isinstance(payload, bytes) and equality.content_of(payload, now_ms=_now_ms()) is None
    except ClientError:
        return False


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
