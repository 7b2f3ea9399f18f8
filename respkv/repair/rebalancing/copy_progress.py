"""How far a copy or a cleanup of partitions has come, in keys, and the files that keep this through a restart. Pure.

A move, a rebuild or a cleanup can take a long time. The classes here count its progress for `respkv status`, and save
it in small files, so that a restarted node skips the partitions that it has finished.

Rule 1: a file names a partition only after its records are durable.
Rule 2: a file names the copy or the ring that it belongs to. It is ignored for any other one, because an earlier
release may have used the directory meanwhile, and knows nothing of the file.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

import msgspec

from respkv.transport.turn import Turn

CLEANUP_FILE: Final = "cleanup-size"
SAVE_INTERVAL_S: Final = 2.0
"""Each save needs a sync of the log. A restart repeats the work of about this time."""


class CopyProgress:
    """The progress of a copy: the copied fraction of each partition, weighted by its number of keys."""

    def __init__(self, partitions: Iterable[int], *, finished: Mapping[int, int], earlier_total: int = 0) -> None:
        """`finished` maps the partitions that an earlier attempt has copied to their numbers of keys.

        `earlier_total` is how many keys that attempt had to copy, or 0. It is used until every source has answered.
        """
        self._earlier_total = earlier_total
        self._shares = dict.fromkeys(partitions, 0.0)
        self._sizes = {partition: size for partition, size in finished.items() if partition in self._shares}
        self._shares.update(dict.fromkeys(self._sizes, 1.0))
        self._keys_total = sum(self._sizes.values())
        self._keys_done = float(self._keys_total)
        self._shares_total = float(len(self._sizes))
        self.resumed_keys = self._keys_total
        """How many keys were copied earlier."""

    def size(self, partition: int) -> int:
        return self._sizes.get(partition, 0)

    def weigh(self, partition: int, size: int) -> None:
        """Note how many keys a source has in a partition."""
        more = size - self.size(partition)
        self._sizes[partition] = size
        self._keys_total += more
        self._keys_done += more * self._shares[partition]

    def advance(self, partition: int, share: float) -> None:
        """Record that a fraction of a partition, from 0 to 1, is copied. Keys are spread evenly over their hashes."""
        more = min(share, 1.0) - self._shares[partition]
        if more > 0:
            self._shares[partition] += more
            self._shares_total += more
            self._keys_done += more * self.size(partition)

    def keys(self) -> tuple[int, int] | None:
        """Return how many keys are copied, and how many there are. None while that is unknown."""
        if len(self._sizes) == len(self._shares):
            return round(self._keys_done), self._keys_total
        return (round(self._keys_done), max(self._keys_total, self._earlier_total)) if self._earlier_total else None

    def total(self) -> int:
        """Return how many keys there are, or 0 while that is unknown."""
        return (self.keys() or (0, 0))[1]

    def percent(self) -> int:
        """Return the percentage that is copied. All partitions count equally while the number of keys is unknown."""
        total = self.total()
        if not total:
            return int(100 * self._shares_total / max(len(self._shares), 1))
        # Fractions of keys count too. Rounding removes the floating-point error of the sum.
        return int(round(100 * self._keys_done / total, 3))


class _Saved(msgspec.Struct):
    copy: str
    finished: dict[int, int]
    total: int = 0


class FinishedPartitions:
    """The partitions that one move or rebuild has finished, and the file that keeps them through a restart."""

    def __init__(self, name: str, *, turn: Turn) -> None:
        self.name = name
        self._turn = turn
        self._saved = _Saved("", {})
        """What the file holds, or will hold once the log is durable."""
        self._has_file = False
        self._save_at = 0.0

    def restore(self, content: bytes) -> None:
        """Load the content of the file at startup. If it is invalid, everything is copied again."""
        self._has_file = bool(content)
        try:
            self._saved = msgspec.json.decode(content, type=_Saved)
        except msgspec.MsgspecError:
            self.clear()

    def of(self, copy: str) -> dict[int, int]:
        """Return the finished partitions with their numbers of keys, or nothing if the file is of another copy."""
        return dict(self._saved.finished) if self._saved.copy == copy else {}

    def total_of(self, copy: str) -> int:
        """Return how many keys a copy had in all, or 0 if that is unknown."""
        return self._saved.total if self._saved.copy == copy else 0

    def note(self, copy: str, finished: Mapping[int, int], *, total: int, at_once: bool = False) -> None:
        """Save from time to time which partitions are finished. Their records must be in the log."""
        is_new = self._saved.copy != copy or len(self._saved.finished) != len(finished)
        if finished and is_new and (at_once or self._turn.now >= self._save_at):
            self._save_at = self._turn.now + SAVE_INTERVAL_S
            self._saved = _Saved(copy, dict(finished), total)
            self._turn.when_durable(partial(self._save, self._saved))

    def _save(self, saved: _Saved) -> None:
        if saved.copy == self._saved.copy and saved.finished.keys() <= self._saved.finished.keys():
            self._has_file = True
            self._turn.save(self.name, msgspec.json.encode(saved))

    def clear(self) -> None:
        """Forget the partitions, because the copy is over or their records may be lost."""
        self._saved = _Saved("", {})
        if self._has_file:
            self._has_file = False
            self._turn.save(self.name, b"")


class CleanupSize:
    """How many keys a cleanup had to delete, and the small file that keeps this number through a restart."""

    def __init__(self, *, turn: Turn) -> None:
        self._turn = turn
        self.total = 0
        """The most keys that were left over at one time, since the last cleanup ended."""
        self._saved = (-1, 0)
        """The epoch of the ring and the total, as in the file."""
        self._has_file = False
        self._save_at = math.inf

    def restore(self, content: bytes) -> None:
        """Load the content of the file at startup."""
        self._has_file = bool(content)
        with contextlib.suppress(msgspec.MsgspecError):
            self._saved = msgspec.json.decode(content, type=tuple[int, int])

    def note(self, left_count: int, *, epoch: int) -> None:
        """Note how many keys are left over. A cleanup that ends within `SAVE_INTERVAL_S` writes no file."""
        now = self._turn.now
        self.total = max(self.total, left_count, self._saved[1] if self._saved[0] == epoch else 0)
        if self.total and self._saved != (epoch, self.total):
            self._save_at = min(self._save_at, now + SAVE_INTERVAL_S)
            if now >= self._save_at:
                self._saved, self._has_file, self._save_at = (epoch, self.total), True, math.inf
                self._turn.save(CLEANUP_FILE, msgspec.json.encode(self._saved))

    def clear(self) -> None:
        """Note that the cleanup has ended."""
        self.total, self._saved, self._save_at = 0, (-1, 0), math.inf
        if self._has_file:
            self._has_file = False
            self._turn.save(CLEANUP_FILE, b"")
