"""Copy what can still be read of damaged tables into new ones.

A damaged block hides some rows that stand next to each other. Its partition is read from both ends up to the damage.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice

from respkv.errors import DamageError
from respkv.storage.freeze import BATCH_ROWS, META_PARTITION
from respkv.storage.tables import NEWEST_ROW, Tables


@dataclass(slots=True)
class Salvage:
    """What was copied, and which partitions lost rows."""

    rows_count: int = 0
    damaged_partitions: set[int] = field(default_factory=set)


def salvage(source: Tables, target: Tables) -> Salvage:
    """Copy all readable rows. This may take minutes, so only a starting node does it."""
    saved = Salvage()

    def readable_rows() -> Iterator[tuple[bytes, bytes]]:
        for partition in range(META_PARTITION + 1):
            for backwards in (False, True):
                try:
                    yield from source.raw_rows(partition, backwards=backwards)
                    break
                except DamageError:
                    saved.damaged_partitions.add(partition)

    # Without the newest stamp, a start reads all rows, and finds the large collections that have lost sections.
    rows = (row for row in readable_rows() if row[0] != NEWEST_ROW)
    while batch := list(islice(rows, BATCH_ROWS)):
        while not target.write_raw(batch):
            target.write_out()
        saved.rows_count += len(batch)
    target.write_out()
    return saved
