"""Corrects the commit log entries of a turn in which a merge has discarded an expired copy of a collection. Pure.

A start or a restore merges the records of the log with each other first, and then with the row on disk. This reproduces
the state of memory only if the order of merges does not matter. It matters in one case: an expired copy is discarded if
another leader has written the key after the expiry (`Collection.had_expired_before`). In another order, the expiry may
be removed or replaced before the two copies are merged, and the expired elements would return.

Rule 1: If this node's copy was discarded, the turn's log ends with two entries: one drops the key, and one writes its
current record. That record holds only what arrived in this turn, so a crash between the two entries loses no
acknowledged write.
Rule 2: If an incoming record was discarded, it is not logged. Its key stays in the entry, because it may have a hint.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from respkv.datatypes.collection import OWN_DISCARDED
from respkv.storage.log_format import LOG_HINTS, LOG_KEYS_DROPPED, LOG_WRITES
from respkv.versions.records import NOTHING_KNOWN

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_list: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_owned: Final = msgspec.msgpack.Decoder(tuple[str, list[bytes]]).decode


class Discards:
    """What the merges of this turn have discarded."""

    def __init__(self) -> None:
        self._is_on = False
        self.has_any = False
        self._keys: dict[bytes, None] = {}
        """The keys whose local copy was discarded (rule 1)."""
        self._pairs: set[tuple[bytes, bytes]] = set()
        """The incoming (key, record) pairs that were discarded (rule 2)."""

    def begin(self) -> None:
        """Start noting discards; call `corrected` in each turn from now on. Log replay runs before this."""
        self._is_on = True

    def note(self, key: bytes, record: bytes, *, outcome: int) -> None:
        """Note that merging a record has discarded a copy. `outcome` is from `Collection.merge`."""
        if not self._is_on:
            return
        self.has_any = True
        if outcome == OWN_DISCARDED:
            self._keys[key] = None
        else:
            self._pairs.add((key, record))

    def corrected(self, log: list[tuple[int, bytes]], get_whole: Callable[[bytes], bytes]) -> list[tuple[int, bytes]]:
        """Return the entries to log instead of `log`, which has all writes of this turn."""
        log = [(kind, self._without_discarded(kind, body)) for kind, body in log]
        for key in self._keys:
            log.append((LOG_KEYS_DROPPED, _encode([key])))
            if record := get_whole(key):
                log.append((LOG_WRITES, _encode([key, record])))
        self.has_any, self._keys, self._pairs = False, {}, set()
        return log

    def _without_discarded(self, kind: int, body: bytes) -> bytes:
        if not self._pairs or kind not in {LOG_WRITES, LOG_HINTS}:
            return body
        owner, pairs = _decode_owned(body) if kind == LOG_HINTS else ("", _decode_list(body))
        for place in range(0, len(pairs), 2):
            if (pairs[place], pairs[place + 1]) in self._pairs:
                pairs[place + 1] = NOTHING_KNOWN
        return _encode([owner, pairs] if kind == LOG_HINTS else pairs)
