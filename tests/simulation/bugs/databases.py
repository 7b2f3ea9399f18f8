"""Planted bugs in databases."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from respkv.coordinator.writes import Writes
from respkv.databases import is_single_leader
from respkv.simulation.history import family_of
from respkv.storage import store_flushing
from respkv.storage.store import Store
from tests.simulation.bug import STRICT, Patch, bug

NEIGHBOURS: dict[str, Any] = {"databases": (0, 1, 2), "selects_from_s": 0.0}
SECOND_WRITE_S = 0.2


@bug("flush reaches another database", faults=(), directives=STRICT, flushes=True, skew_ms=0.0, **NEIGHBOURS)
def flush_reaches_another_database() -> list[Patch]:
    """FLUSHDB also raises the floor of the next database."""
    raise_flush_stamps = store_flushing.raise_flush_stamps

    def too_far(store: Store, floors: Mapping[int, bytes], *, highest: bytes) -> Any:
        wider = {database: max(floors.get(database, b""), floors.get(database - 1, b"")) for database in range(3)}
        return raise_flush_stamps(store, {**floors, **wider}, highest=highest)

    return [(store_flushing, "raise_flush_stamps", too_far)]


@bug(
    "script split between two writes",
    faults=("kill",),
    directives=STRICT,
    flushes=False,
    fault_pause_s=0.4,
    clients=9,
    think_s=0.03,
    **NEIGHBOURS,
)
def script_split_between_two_writes() -> list[Patch]:
    """In a single-leader database, the second account of a transfer leaves in a later write."""
    lead, take = Writes.lead, Writes.take
    waiting: defaultdict[Writes, list[tuple[float, list[bytes]]]] = defaultdict(list)

    def lead_half(self: Writes, operation: Any, pairs: list[bytes], quorum: Any, *, after: Any) -> Any:
        if len(pairs) == 4 and all(is_single_leader(key) and family_of(key) == b"b" for key in pairs[::2]):
            waiting[self].append((self._turn.now + SECOND_WRITE_S, pairs[2:]))
            pairs = pairs[:2]
        return lead(self, operation, pairs, quorum, after=after)

    def take_the_rest(self: Writes) -> Any:
        while waiting[self] and waiting[self][0][0] <= self._turn.now:
            self.add(waiting[self].pop(0)[1], None)
        return take(self)

    return [(Writes, "lead", lead_half), (Writes, "take", take_the_rest)]
