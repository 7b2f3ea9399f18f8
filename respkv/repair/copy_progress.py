"""How far a copy of partitions has come, in keys, and the file that lets it go on after a restart. Pure.

Rule 1: the file names a partition only after its records are durable.
Rule 2: the file names the copy that it belongs to. Its content is ignored for any other one, because an earlier release
may have used the directory meanwhile, and knows nothing of the file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

import msgspec

from respkv.transport.turn import Turn

SAVE_INTERVAL_S: Final = 2.0
"""Each save needs a sync of the log. A restart repeats the work of about this time."""


class CopyProgress:
    """The share of each partition that was copied, weighed by the partition's keys."""

    def __init__(self, partitions: Iterable[int], *, finished: Mapping[int, int]) -> None:
        """`finished` has the partitions that were copied earlier, each with its number of keys."""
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
        """Note that a share of a partition, from 0 to 1, is copied. Keys are spread evenly over their hashes."""
        more = min(share, 1.0) - self._shares[partition]
        if more > 0:
            self._shares[partition] += more
            self._shares_total += more
            self._keys_done += more * self.size(partition)

    def keys(self) -> tuple[int, int] | None:
        """Return how many keys are copied, and how many there are. None while the size of a partition is unknown."""
        return (round(self._keys_done), self._keys_total) if len(self._sizes) == len(self._shares) else None

    def percent(self) -> int:
        """Return how much is copied. Partitions count alike until each source has answered."""
        done, total = self.keys() or (0, 0)
        return 100 * done // total if total else int(100 * self._shares_total / max(len(self._shares), 1))


class _Saved(msgspec.Struct):
    copy: str
    finished: dict[int, int]


class FinishedPartitions:
    """The partitions that one copy has finished, and their small file."""

    def __init__(self, name: str, *, turn: Turn, save_file: Callable[[str, bytes], None]) -> None:
        self.name = name
        self._turn = turn
        self._save_file = save_file
        self._saved = _Saved("", {})
        """What the file holds, or will hold once the log is durable."""
        self._has_file = False
        self._save_at = 0.0

    def restore(self, content: bytes) -> None:
        """Take the file that the start has found. If it cannot be understood, everything is copied again."""
        self._has_file = bool(content)
        try:
            self._saved = msgspec.json.decode(content, type=_Saved)
        except msgspec.MsgspecError:
            self.clear()

    def of(self, copy: str) -> dict[int, int]:
        """Return the finished partitions of a copy, each with its number of keys (rule 2)."""
        return dict(self._saved.finished) if self._saved.copy == copy else {}

    def note(self, copy: str, finished: Mapping[int, int], *, at_once: bool = False) -> None:
        """Save from time to time which partitions are finished. Their records must be in the log."""
        is_new = self._saved.copy != copy or len(self._saved.finished) != len(finished)
        if finished and is_new and (at_once or self._turn.now >= self._save_at):
            self._save_at = self._turn.now + SAVE_INTERVAL_S
            self._saved = _Saved(copy, dict(finished))
            self._turn.when_durable(partial(self._save, self._saved))

    def _save(self, saved: _Saved) -> None:
        if saved.copy == self._saved.copy and saved.finished.keys() <= self._saved.finished.keys():
            self._has_file = True
            self._save_file(self.name, msgspec.json.encode(saved))

    def clear(self) -> None:
        """Forget the partitions, because the copy is over or their records may be lost."""
        self._saved = _Saved("", {})
        if self._has_file:
            self._has_file = False
            self._save_file(self.name, b"")
