"""Writes keys, libraries and indexes into a cluster. Each is replaced as a whole, so it can be written again.

This is the writing side of an import or a restore. `Writer` sends the commands in batches, and records what the cluster
has refused.

Rule: The commands of a round trip cost a node at most `WORK_MAX`, because it may run them in one turn. The cost
depends on the number of elements, and a short payload can have thousands. So each payload is decoded here first.
"""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from redis.exceptions import NoPermissionError

from respkv.client.connection import refusal_of
from respkv.client.redis_node import Command, RedisNode, is_unknown
from respkv.config.settings import Settings
from respkv.copying import large_keys
from respkv.copying.change_streams import NAME_IS_TAKEN, is_copy_of_stream, reserved_among
from respkv.copying.large_keys import CELL_WORK, COMMAND_WORK, TOO_LONG, LargeKeys, NotOfferedError, is_not_offered
from respkv.copying.redis_indexes import write_index
from respkv.copying.redis_source import AnyItem, Item, Large, LeftOutError, LongItem
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally
from respkv.datatypes.dumps import DAMAGED, Value, restored_with_size, why_incomplete, why_refused
from respkv.datatypes.rdb.files import Index, dumped_library
from respkv.datatypes.types.unions import end_of
from respkv.errors import ClientError, MalformedDumpError
from respkv.versions.records import STRING

_LIBRARY_NAME: Final = re.compile(rb"#!.*?\bname=(\S+)")


class Bitmap(Item):
    """A string that respkv had stored as a bitmap, in pieces. It is restored in that form."""

    __slots__ = ()


class Writer:
    """Writes into a cluster, and notes what it has refused."""

    large_keys_type = LargeKeys

    def __init__(self, cluster: RedisNode, tally: Tally, reporter: Reporter, *, is_expiry_absolute: bool) -> None:
        self._cluster = cluster
        self._tally = tally
        self._is_expiry_absolute = is_expiry_absolute
        self._check_length = self._new_length_check()
        self._large = self.large_keys_type(
            cluster, tally, reporter, is_expiry_absolute=is_expiry_absolute, check_length=self._check_length
        )

    def _new_length_check(self) -> Callable[[int], None]:
        """Return a function that raises LeftOutError for the length of a value that the cluster does not accept."""
        bytes_max = self._ask_payload_bytes_max()

        def check(length: int) -> None:
            if length > bytes_max:
                raise LeftOutError(TOO_LONG)

        return check

    def _ask_payload_bytes_max(self) -> int:
        """Return `proto-max-bulk-len`, or its default if CONFIG is renamed or forbidden, as it often is."""
        question = (b"CONFIG", b"GET", b"proto-max-bulk-len")
        (reply,) = self._cluster.ask(question)
        if is_unknown(reply) or isinstance(reply, NoPermissionError):
            return Settings().proto_max_bulk_len
        return int((reply if isinstance(reply, list) else self._cluster.demand(*question))[1])

    def write(self, items: Iterable[AnyItem]) -> None:
        """Write some keys. Small ones share their round trips, and large ones take several."""
        batch: list[Item] = []
        batch_work = 0
        for item in items:
            if reserved_among(self._cluster, [item.key]):
                self._note_reserved(item)
                continue
            try:
                if isinstance(item, Large):
                    self._tally.count += self._large.write_scanned(item)
                    continue
                if isinstance(item, LongItem):
                    self._write_long(item)
                    continue
                value, work = weighed(item.payload)
                if work > large_keys.WORK_MAX:
                    self._write_large(item, value)
                    continue
            except LeftOutError as error:
                self._tally.fail(item.key, str(error))
                continue
            if batch_work + work > large_keys.WORK_MAX:
                self._restore(batch)
                batch, batch_work = [], 0
            batch.append(item)
            batch_work += work
        self._restore(batch)

    def _note_reserved(self, item: AnyItem) -> None:
        if is_copy_of_stream(item):
            self._tally.skip_streams([item.key])
        else:
            self._tally.fail(item.key, NAME_IS_TAKEN)

    def write_library(self, source: bytes) -> bool:
        """Load a library of functions, and return whether the cluster has accepted it."""
        payload = dumped_library(source)
        try:
            self._check_length(len(payload))
            (reply,) = self._cluster.ask([b"FUNCTION", b"RESTORE", payload, b"REPLACE"])
            if isinstance(reply, Exception):
                raise LeftOutError(f"{self._cluster.called} answered: {refusal_of(reply)}")
        except LeftOutError as error:
            name = _LIBRARY_NAME.match(source)
            self._tally.fail(b"the function library " + (name[1] if name else b"without a name"), str(error))
            return False
        return True

    def write_index(self, index: Index) -> None:
        write_index(self._cluster, index, self._tally)

    def _write_long(self, item: LongItem) -> None:
        """The value is read twice, so that one that is damaged or too long does not replace the key."""
        read_at = time.monotonic()
        try:
            last = deque(item.elements, maxlen=1)
        except ClientError as error:
            raise LeftOutError(DAMAGED if isinstance(error, MalformedDumpError) else str(error)) from None
        if not last:
            raise LeftOutError(DAMAGED)
        if item.kind.code == STRING:
            self._check_length(end_of(*last[0]))
        try:
            self._large.write_elements(item.key, item.kind, item.elements, expiry=item.expiry, read_at=read_at)
        except NotOfferedError:
            self.write([item.whole()])
            return
        self._tally.count += 1
        if item.lack:
            self._tally.fail_in_part(item.key, item.lack)

    def _write_large(self, item: Item, value: Value) -> None:
        """Write in pieces if possible. Fall back to one command for earlier releases, or if permissions are missing."""
        is_string = value.kind.code == STRING
        if is_string:
            self._check_length(len(value.elements[0]))
        if value.kind.is_divisible or (is_string and isinstance(item, Bitmap)):
            kind = value.kind
            elements = kind.cells_of(value.elements) if kind.pieces is None else kind.pieces.divide(value.elements)
            with suppress(NotOfferedError):
                self._large.write_elements(item.key, kind, elements, expiry=item.expiry, read_at=time.monotonic())
                self._note(item, None)
                return
        if is_string:
            self._set(item, *value.elements)
        else:
            self._restore([item])

    def _set(self, item: Item, text: bytes) -> None:
        """A plain string is one record. SET copies it less often than RESTORE, and has no footer."""
        expiry: Command = [b"PXAT" if self._is_expiry_absolute else b"PX", item.expiry] if item.expiry else []
        (reply,) = self._cluster.ask([b"SET", item.key, text, *expiry])
        # RESTORE also takes an expiry that is too far in the future for SET.
        if is_not_offered(reply) or "invalid expire time" in str(reply):
            self._restore([item])
        else:
            self._note(item, reply)

    def _restore(self, items: list[Item]) -> None:
        sent: list[Item] = []
        for item in items:
            try:
                self._check_length(len(item.payload))
            except LeftOutError as error:
                self._note_too_long(item, str(error))
            else:
                sent.append(item)
        options: Command = [b"REPLACE", b"ABSTTL"] if self._is_expiry_absolute else [b"REPLACE"]
        replies = self._cluster.ask(*[[b"RESTORE", *item, *options] for item in sent]) if sent else []
        for item, reply in zip(sent, replies, strict=True):
            self._note(item, reply)

    def _note_too_long(self, item: Item, reason: str) -> None:
        self._tally.fail(item.key, reason)

    def _note(self, item: Item, reply: Any) -> None:
        if not isinstance(reply, Exception):
            self._tally.count += 1
            if reason := why_incomplete(item.payload):
                self._tally.fail_in_part(item.key, reason)
        elif str(reply) == MalformedDumpError.text:
            self._tally.fail(item.key, why_refused(item.payload))
        else:
            self._tally.fail(item.key, f"{self._cluster.called} answered: {refusal_of(reply)}")


def weighed(payload: bytes) -> tuple[Value, int]:
    """Return what a payload holds, and the work of its RESTORE. Raises LeftOutError if no node could read it."""
    try:
        value, size = restored_with_size(payload)
    except MalformedDumpError:
        raise LeftOutError(why_refused(payload)) from None
    except ClientError as error:
        raise LeftOutError(str(error)) from None
    return value, COMMAND_WORK + CELL_WORK * value.kind.restore_cost(value.elements) + size
