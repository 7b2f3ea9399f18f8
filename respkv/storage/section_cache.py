"""A cache of the parts of large collections that are on disk. Pure: it is given the function that reads a row.

A large collection is stored as many rows, called *units*: sections, blocks and pages (see `paged_rows`). A command
reads the units that it needs synchronously, through this cache. The CLOCK algorithm chooses which units to unload.

Rule 1: A unit is read within the turn in which it is needed. No command is undone or run again for it.
Rule 2: A unit may leave memory only after the freeze that writes it has ended. Until then the tables may lack it.
Rule 3: A failed read ends the process at once, because the command that needed the unit may be half done.
Rule 4: Each turn has a budget for reads. Once it is spent, requests for large collections wait in `LoadQueue`, so that
a slow disk delays neither other requests nor gossip. They also wait while too many changed sections are not yet on
disk.
Rule 5: A step of background work ends when that budget is spent, or after `STEPS_S_PER_TURN` (`begin_step`). A count of
elements is not enough, because each may be in another section, packed, and of any length.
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
"""Not `Final`, so that the simulator can change it in compiled code too."""
BYTES_PER_READ: Final = 32 << 10
"""A row counts as one more read for every this many bytes."""
COPIED_BYTES_PER_READ: Final = 16 << 10
"""A background step is also charged one read for every this many bytes of stored units that it changes."""
READ_S_PER_TURN: Final = 0.01
STEPS_S_PER_TURN: Final = 0.01
"""The time that all steps of background work share in one turn."""
REMOVED_PER_TURN: Final = 64
"""How many elements such steps remove once sections have left memory. That the leader has their sections in memory says
nothing about the other replicas, which take up to 0.5 ms for each element, and apply a step in one turn."""
SEARCH_S_PER_TURN: Final = 3.0
"""How long the searches of lists that do not fit in memory may stall the node in one turn. They share this time,
because a transaction or a script can have any number of them."""
FREED_PER_TURN: Final = 500
"""How many replaced units one turn frees after a freeze."""
UNLOADED_BYTES_MAX = 8 << 20
"""How much of an excess is unloaded at once, as after `maxmemory` was lowered. Freeing that takes about 15 ms."""
ROOM_BYTES_MIN: Final = 1 << 20
"""Changed sections never shrink the cache below this size. Otherwise a command would reread the same units."""


def _no_time() -> float:
    return 0.0


def _go_on(_: StorageError) -> None:
    """Do nothing, so that the error is raised to the caller. This default suits startup and tools."""


class SectionCache(Account):
    """The stored units of all collections of a store."""

    __slots__ = (
        "_copied_bytes",
        "_has_step",
        "_leaving",
        "_on_failure",
        "_read",
        "_read_s",
        "_reads_count",
        "_removed_count",
        "_steps_end_at",
        "_writing",
        "_written",
        "bytes_max",
        "clock",
        "is_behind",
        "is_spent",
        "read_bytes_total",
        "reads_total",
        "searched_s",
        "unloaded_total",
    )

    def __init__(self) -> None:
        super().__init__()
        self._read: ReadRow | None = None
        self.clock: Callable[[], float] = _no_time
        self._on_failure: Callable[[StorageError], None] = _go_on
        self._written: OrderedDict[Unit, None] = OrderedDict()
        """The units that may be unloaded, in the order in which the hand of the CLOCK algorithm meets them."""
        self._writing: list[Unit] = []
        self._leaving: list[Unit] = []
        """Units that were replaced while a freeze wrote them. There can be too many to free them in one turn."""
        self.bytes_max = 0
        """Above this size, a read unloads other units at once. So even a command that walks all sections fits."""
        self._reads_count = 0
        self._read_s = 0.0
        self.searched_s = 0.0
        """The time that this turn has spent on searching lists that do not fit in memory."""
        self._has_step = False
        self._copied_bytes = 0
        """Whether a background step has begun in this turn, and how much was copied since."""
        self._steps_end_at = 0.0
        self._removed_count = 0
        self.is_behind = False
        """Whether changed sections fill memory, because a freeze has yet to store them."""
        self.is_spent = False
        """Whether requests for large collections must wait: this turn's read budget is spent, or `is_behind`."""
        self.reads_total = self.read_bytes_total = self.unloaded_total = 0

    def connect(self, read: ReadRow) -> None:
        self._read = read

    def guard(self, *, clock: Callable[[], float], on_failure: Callable[[StorageError], None]) -> None:
        """Set the clock that limits the read time per turn, and the handler of failed reads, which must not return."""
        self.clock, self._on_failure = clock, on_failure

    @property
    def is_connected(self) -> bool:
        return self._read is not None

    def row(self, partition: int, key: bytes) -> bytes | None:
        """Read any row, without charging the turn's budget."""
        assert self._read is not None
        try:
            return self._read(partition, key)
        except StorageError as error:
            self._on_failure(error)
            raise

    def read(self, unit: Unit) -> bytes:
        began = self.clock()
        packed = self.row(UNITS_PARTITION, number_key(unit.row))
        if packed is None:
            error = DamageError(f"RocksDB lacks row {unit.row} of a large collection")
            self._on_failure(error)
            raise error
        self.reads_total += 1
        self.read_bytes_total += len(packed)
        self._reads_count += 1 + len(packed) // BYTES_PER_READ
        self._read_s += self.clock() - began
        self._check_budget()
        return packed

    def note_search(self, seconds: float) -> None:
        self.searched_s += seconds

    def _check_budget(self) -> None:
        count = self._reads_count + self._copied_bytes // COPIED_BYTES_PER_READ
        if count >= READS_PER_TURN or self._read_s >= READ_S_PER_TURN:
            self.is_spent = True

    def begin_step(self) -> Callable[[], bool]:
        """Begin a step of background work. Returns a function that tells whether the step has to end (rule 5).

        For the rest of the turn, changed units are charged even if they were in memory. They cannot leave it before a
        freeze, and the other replicas may have to read them.
        """
        self._has_step = True
        return self._ends_step

    def _ends_step(self) -> bool:
        return self.is_spent or self.is_out_of_time()

    def begin_removal(self) -> Callable[[], bool]:
        """Like `begin_step`, for a step that calls the result after each element that it removes."""
        self._has_step = True
        return self._ends_removal

    def _ends_removal(self) -> bool:
        self._removed_count += 1
        return self._ends_step() or (self.unloaded_total > 0 and self._removed_count >= REMOVED_PER_TURN)

    def is_out_of_time(self) -> bool:
        """Return whether background steps have used their time of this turn. It counts from the first call."""
        now = self.clock()
        self._steps_end_at = self._steps_end_at or now + STEPS_S_PER_TURN
        return now >= self._steps_end_at

    def end_turn(self, *, bytes_max: int, is_behind: bool) -> None:
        """Reset the read budget for the next turn, and set the size of the cache (0 means no limit).

        With `is_behind` the budget counts as spent, so requests for large collections wait.
        """
        self.bytes_max, self._reads_count, self._read_s = bytes_max, 0, 0.0
        self.searched_s = self._steps_end_at = 0.0
        self._has_step, self._copied_bytes, self._removed_count = False, 0, 0
        self.is_behind = self.is_spent = is_behind
        if self._leaving:
            self._free_some()

    def keep(self, unit: Unit) -> None:
        is_new = not unit.counted_bytes
        if is_new and 0 < self.bytes_max < self.used_bytes:
            self.unload(self.used_bytes - self.bytes_max)
        unit.recount()
        if is_new:
            self._written[unit] = None

    def note_copy(self, size: int) -> None:
        """Shrink the cache to make room for a changed unit, because one command can change thousands."""
        if self._has_step:
            self._copied_bytes += size
            self._check_budget()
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
        """Note that the current freeze will write a unit, under the number `row`."""
        assert unit.account is not None
        assert not unit.is_stored
        unit.account.release(unit)
        unit.account, unit.row, unit.is_stored, unit.is_shared = self, row, True, True
        unit.recount()
        self._writing.append(unit)

    def written_out(self) -> None:
        """Note that the freeze has ended, so the units that it wrote may be unloaded (rule 2)."""
        for unit in self._writing:
            if unit.is_dropped:
                self._leaving.append(unit)
            else:
                # Being written does not count as a use. Otherwise a backlog of writes would displace the sections that
                # commands read.
                unit.is_used = False
                self._written[unit] = None
        self._writing = []
        self._free_some()

    def _free_some(self) -> None:
        for _ in range(min(len(self._leaving), FREED_PER_TURN)):
            self._leave(self._leaving.pop())

    def unload(self, size: int) -> int:
        """Unload units that were not used recently, until `size` bytes are freed. Returns how many bytes were freed."""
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
