"""The stored sections, blocks and pages that are in memory. Pure: it is given the function that reads a row.

Rule 1: A unit is read within the turn in which it is needed. No command is undone or run again for it.
Rule 2: A unit may leave memory only when the freeze that has stored it has ended. Until then the tables may lack it.
Rule 3: A failed read ends the process at once. The command that has asked may be half done.
Rule 4: A turn reads only a limited amount. After that, requests for large collections wait in `LoadQueue`, so that a
slow disk delays neither other requests nor gossip. They also wait while the tables are behind with changed sections.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from respkv.datatypes.elements.units import Account, Unit
from respkv.errors import DamageError, StorageError
from respkv.storage.freeze import UNITS_PARTITION
from respkv.storage.row_keys import number_key

ReadRow = Callable[[int, bytes], bytes | None]
"""Takes the number of a partition in the tables, and a key. It may wait for the disk, and raises StorageError."""

READS_PER_TURN = 128
"""It is not `Final`, because the simulator changes it in compiled files, too."""
BYTES_PER_READ: Final = 32 << 10
"""A longer row counts as several reads."""
READ_S_PER_TURN: Final = 0.01
ROOM_BYTES_MIN: Final = 1 << 20
"""Changed sections leave this much room to stored ones. Otherwise a command would read the same units again."""


def _no_time() -> float:
    return 0.0


def _go_on(_: StorageError) -> None:
    """Let the caller handle the error. That is right for a start, and for tools."""


class SectionCache(Account):
    """The stored units of all collections of a store."""

    __slots__ = (
        "_clock",
        "_on_failure",
        "_read",
        "_read_s",
        "_reads_count",
        "_writing",
        "_written",
        "bytes_max",
        "is_behind",
        "is_spent",
        "read_bytes_total",
        "reads_total",
        "unloaded_total",
    )

    def __init__(self) -> None:
        super().__init__()
        self._read: ReadRow | None = None
        self._clock: Callable[[], float] = _no_time
        self._on_failure: Callable[[StorageError], None] = _go_on
        self._written: OrderedDict[Unit, None] = OrderedDict()
        """The units that may leave, in the order in which the hand of the CLOCK algorithm meets them."""
        self._writing: list[Unit] = []
        self.bytes_max = 0
        """Above this, a read makes other units leave at once. So a command that walks all sections needs no more."""
        self._reads_count = 0
        self._read_s = 0.0
        self.is_behind = False
        """Whether changed sections fill memory, because a freeze has yet to store them."""
        self.is_spent = False
        """Whether requests for large collections have to wait (rule 4)."""
        self.reads_total = self.read_bytes_total = self.unloaded_total = 0

    def connect(self, read: ReadRow) -> None:
        self._read = read

    def guard(self, *, clock: Callable[[], float], on_failure: Callable[[StorageError], None]) -> None:
        """Limit the time that the reads of a turn take. `on_failure` must not return (rule 3)."""
        self._clock, self._on_failure = clock, on_failure

    @property
    def is_connected(self) -> bool:
        return self._read is not None

    def row(self, partition: int, key: bytes) -> bytes | None:
        """Read any row, outside the limits of a turn."""
        assert self._read is not None
        try:
            return self._read(partition, key)
        except StorageError as error:
            self._on_failure(error)
            raise

    def read(self, unit: Unit) -> bytes:
        began = self._clock()
        packed = self.row(UNITS_PARTITION, number_key(unit.row))
        if packed is None:
            error = DamageError(f"the tables lack row {unit.row} of a large collection")
            self._on_failure(error)
            raise error
        self.reads_total += 1
        self.read_bytes_total += len(packed)
        self._reads_count += 1 + len(packed) // BYTES_PER_READ
        self._read_s += self._clock() - began
        if self._reads_count >= READS_PER_TURN or self._read_s >= READ_S_PER_TURN:
            self.is_spent = True
        return packed

    def end_turn(self, *, bytes_max: int, is_behind: bool) -> None:
        """Set the limits of the next turn. 0 bytes is no limit."""
        self.bytes_max, self._reads_count, self._read_s = bytes_max, 0, 0.0
        self.is_behind = self.is_spent = is_behind

    def keep(self, unit: Unit) -> None:
        is_new = not unit.counted_bytes
        if is_new and 0 < self.bytes_max < self.used_bytes:
            self.unload(self.used_bytes - self.bytes_max)
        unit.recount()
        if is_new:
            self._written[unit] = None

    def note_copy(self, size: int) -> None:
        """Give the room of stored units to changed ones, because one command can change thousands."""
        if self.bytes_max > ROOM_BYTES_MIN:
            self.bytes_max = max(self.bytes_max - size, ROOM_BYTES_MIN)
            if self.used_bytes > self.bytes_max:
                self.unload(self.used_bytes - self.bytes_max)

    def release(self, unit: Unit) -> None:
        # A unit that is being written is needed, and stays counted, until `written_out`.
        if unit in self._written:
            del self._written[unit]
            self._leave(unit)

    def _leave(self, unit: Unit) -> None:
        unit.leave()
        self.used_bytes -= unit.counted_bytes
        unit.counted_bytes = 0

    def take_over(self, unit: Unit, row: int) -> None:
        """Note that the present freeze will store a unit."""
        assert unit.account is not None
        assert not unit.is_stored
        unit.account.release(unit)
        unit.account, unit.row, unit.is_stored, unit.is_shared = self, row, True, True
        unit.recount()
        self._writing.append(unit)

    def written_out(self) -> None:
        """Note that the freeze has ended (rule 2)."""
        for unit in self._writing:
            if unit.is_dropped:
                self._leave(unit)
            else:
                # Writing it was no use. Otherwise a backlog would displace the sections that commands read.
                unit.is_used = False
                self._written[unit] = None
        self._writing = []

    def unload(self, size: int) -> int:
        """Let units leave that were not used recently, until this many bytes are free. Returns how many are."""
        written, used_before = self._written, self.used_bytes
        while written and used_before - self.used_bytes < size:
            unit: Unit = written.popitem(last=False)[0]
            if unit.is_used:
                unit.is_used = False
                written[unit] = None
            else:
                self._leave(unit)
                self.unloaded_total += 1
        return used_before - self.used_bytes
