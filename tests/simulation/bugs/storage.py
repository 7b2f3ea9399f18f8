"""Planted bugs in the log, the tables and the start of a node."""

from __future__ import annotations

from typing import Any

from respkv.node import turns
from respkv.node.restore import Restoration
from respkv.repair.rebuilding.rebuild import Rebuild
from respkv.simulation.disk import Disk
from respkv.storage import store_flushing, store_loading
from respkv.storage.store import Store
from tests.simulation.bug import SLOPPY, STRICT, Patch, bug

ACKNOWLEDGED_BY_ONE = {"write-quorum": "one", "read-quorum": "quorum"}


@bug("ack before append", faults=("kill",), directives=ACKNOWLEDGED_BY_ONE)
def ack_before_append() -> list[Patch]:
    """Log records are appended a tenth of a second after their writes were acknowledged."""
    append = Disk.append

    def late(self: Disk, log: list[tuple[int, bytes]]) -> None:
        self._later((0.1, 0.1), append, self, log)

    return [(Disk, "append", late)]


@bug(
    "sync lies",
    faults=("power",),
    directives={**STRICT, "appendfsync": "always"},
    nodes=3,
    keys=5,
    clients=9,
    think_s=0.03,
    sync_s=(0.1, 0.3),
    factors=(),
)
def sync_lies() -> list[Patch]:
    """With `appendfsync always`, a write is acknowledged before the sync has returned."""
    begin = Disk._begin_sync

    def lie(self: Disk) -> None:
        turn = self._sync_wanted
        begin(self)
        self._report(turns.LogDurable(turn))

    return [(Disk, "_begin_sync", lie)]


@bug("log tail not replayed", faults=("kill",), directives=ACKNOWLEDGED_BY_ONE)
def tail_not_replayed() -> list[Patch]:
    """A node that starts does not read the last three records of its log."""
    records = Disk.records
    return [(Disk, "records", lambda self: iter(list(records(self))[:-3]))]


@bug("log tail not owed", faults=("kill", "cut"), directives=SLOPPY, nodes=3)
def tail_not_owed() -> list[Patch]:
    """A node that starts does not send the unconfirmed end of its log to the other replicas."""
    owe = Restoration.owe_tail

    def forget(self: Restoration, **arguments: Any) -> Any:
        self._tail.clear()
        return owe(self, **arguments)

    return [(Restoration, "owe_tail", forget)]


@bug(
    "log dropped before flush",
    faults=("kill",),
    directives=ACKNOWLEDGED_BY_ONE,
    memtable_bytes=1 << 12,
    sync_s=(0.1, 0.5),
    fault_pause_s=0.4,
)
def log_dropped_early() -> list[Patch]:
    """The old log is dropped when a freeze begins, not when its tables are flushed."""
    obey = Disk.obey

    def hasty(self: Disk, departures: Any) -> None:
        obey(self, departures)
        if departures.freeze is not None:
            self.log_start += len(self.log)
            self.log.clear()

    return [(Disk, "obey", hasty)]


@bug("cold taken for absent", directives={**STRICT, "maxmemory": "2000"}, memtable_bytes=1 << 12, keys=10)
def cold_taken_for_absent() -> list[Patch]:
    """A key that is not in memory counts as a key that does not exist."""
    return [(store_loading, "cold", lambda store, keys: [])]


@bug(
    "uncached taken for absent",
    directives={**STRICT, "maxmemory": "2000"},
    memtable_bytes=1 << 12,
    keys=10,
    cached_ratio=0.3,
)
def uncached_taken_for_absent() -> list[Patch]:
    """A key that the cache of the tables does not know counts as a key that does not exist."""
    cached_row = Disk.cached_row
    return [(Disk, "cached_row", lambda self, partition, key: cached_row(self, partition, key) or b"")]


@bug("empty node counts", faults=("cut", "wipe", "wipe"), directives=STRICT, nodes=3, fault_pause_s=0.4)
def empty_node_counts() -> list[Patch]:
    """A node that lost its directory counts towards quorums before it has copied anything."""
    return [(Rebuild, "begin", lambda self, reason, **_: None)]


def _unheard(name: str, owner: object = Store) -> list[Patch]:
    """Return the patch with which a function whose first argument is the store does not tell the feed."""
    method = getattr(owner, name)

    def unheard(self: Store, *arguments: Any, **options: Any) -> Any:
        was_on, self.feed.is_on = self.feed.is_on, False
        result = method(self, *arguments, **options)
        self.feed.is_on = was_on
        return result

    return [(owner, name, unheard)]


@bug("feed misses repairs", faults=("cut",))
def feed_misses_repairs() -> list[Patch]:
    """Records that come from repairs, hints and fallbacks skip the feed."""
    return _unheard("merge_pairs")


@bug("feed misses collections")
def feed_misses_collections() -> list[Patch]:
    """A collection that is changed in place skips the feed."""
    return _unheard("update")


@bug("feed misses dropped copies", faults=("cut",), directives=SLOPPY, nodes=5)
def feed_misses_dropped_copies() -> list[Patch]:
    """A copy that was handed on, or a tombstone that was reaped, leaves without a word to the feed."""
    return _unheard("forget")


@bug("feed misses flushes", flushes=True)
def feed_misses_flushes() -> list[Patch]:
    """FLUSHALL skips the feed."""
    return _unheard("raise_flush_stamps", store_flushing)


@bug("feed misses rows", faults=("kill",), directives={"maxmemory": "2000"}, memtable_bytes=1 << 12)
def feed_misses_rows() -> list[Patch]:
    """The rows that a node reads at its start skip the feed."""
    return _unheard("warm", store_loading)
