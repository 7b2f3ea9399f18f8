"""Counts what a backup, a restore, an import or an export has copied, and names what it has not."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from respkv.client.units import show_duration
from respkv.config.quoting import printable

KEYS_SHOWN_MAX: Final = 3
"""How many keys are named on the line of a reason. Further keys follow below, one on each line."""
NAMES_MAX: Final = 10_000
"""Further failures are only counted."""
OTHER_REASONS: Final = "other reasons"
ONLY_NEWEST: Final = "of its concurrent values only the newest was taken (see RESPKV RESOLVE)"


class Tally:
    """Which keys were copied, and which were not."""

    def __init__(self, verb: str) -> None:
        self._verb = verb
        self._started = time.monotonic()
        self.begin_again()

    def begin_again(self) -> None:
        """Forget all keys."""
        self.count = 0
        self._place = ""
        self.failed_count = 0
        self._partial_count = 0
        self._counts: Counter[str] = Counter()
        self._names: defaultdict[str, list[bytes]] = defaultdict(list)
        """The number of failures and the names of the failed keys, by reason."""
        self._surplus_sides: dict[str, str] = {}
        self._streams: set[bytes] = set()

    def skip_streams(self, keys: Iterable[bytes]) -> None:
        """Note change streams that were left out. That is no failure."""
        self._streams.update(keys)

    def remarks(self) -> list[str]:
        return [show_skipped_stream(key) for key in sorted(self._streams)]

    def enter(self, database: int) -> None:
        """Mention this database of the source in the failures that follow, unless it is database 0."""
        self._place = f"in database {database}: " if database else ""

    def fail(self, name: bytes, reason: str) -> None:
        """Note a key, or something else, that was not copied."""
        reason = self._place + reason
        self.failed_count += 1
        if self.failed_count > NAMES_MAX and reason not in self._counts and len(self._counts) >= NAMES_MAX:
            reason = OTHER_REASONS  # The error of a server may contain the key.
        self._counts[reason] += 1
        if self.failed_count <= NAMES_MAX or self._counts[reason] <= KEYS_SHOWN_MAX:
            self._names[reason].append(name)

    def fail_in_part(self, key: bytes, reason: str) -> None:
        """Note a key that was copied, but not whole."""
        self._partial_count += 1
        self.fail(key, reason)

    def fail_as_surplus(self, name: bytes, advice: str, *, side: str) -> None:
        """Note something that the source lacks. `side` is what messages call the server that has it."""
        self._surplus_sides[self._place + advice] = side
        self.fail(name, advice)

    @property
    def has_gaps(self) -> bool:
        """Whether anything was not copied at all, as opposed to copied in part."""
        return self.failed_count > self._partial_count

    def has_reason(self, words: str) -> bool:
        return any(words in reason for reason in self._counts)

    def summary(self, place: str) -> str:
        return f"{self.count} keys {self._verb} {place} in {show_duration(time.monotonic() - self._started)}"

    def all_failures(self) -> Iterator[str]:
        """Yield the lines of `failures`, each followed by the names that did not fit into it."""
        for line, names in zip(self.failures(), self._names.values(), strict=True):
            yield line
            yield from (f"  {_show_key(name)}" for name in names[KEYS_SHOWN_MAX:])
        if self.failed_count > NAMES_MAX:
            yield f"{self.failed_count} were not {self._verb}, too many to name them all"

    def failures(self) -> Iterator[str]:
        """Yield a line for each reason."""
        for reason, names in self._names.items():
            heading = f"only in {self._surplus_sides[reason]}" if reason in self._surplus_sides else f"not {self._verb}"
            yield f"{heading}: {show_keys(names, self._counts[reason])}: {printable(reason)}"


def show_skipped_stream(key: bytes) -> str:
    return f"skipped the change stream {_show_key(key)}, because each cluster keeps its own"


def _show_key(key: bytes) -> str:
    return printable(key) or '""'


def show_keys(keys: list[bytes], count: int) -> str:
    """Name the first few keys, and say how many of `count` are not shown."""
    shown = ", ".join(map(_show_key, keys[:KEYS_SHOWN_MAX]))
    return f"{shown} and {count - KEYS_SHOWN_MAX} more" if count > KEYS_SHOWN_MAX else shown
