"""The holds on a simulated disk, and what a process does for a backup. `server.shares` does that with real files."""

from __future__ import annotations

import io
import random
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

from respkv.backup import replay
from respkv.backup.shares import write_share_at
from respkv.errors import ClientError, DamageError
from respkv.moments.taking import Build, Drop, MakeBase, OnResult, Order, Read
from respkv.node import turns
from respkv.simulation.disk import Disk, Hold, RowKey
from respkv.simulation.schedule import Schedule
from respkv.storage.row_keys import row_key

WORK_S: Final = (0.001, 0.01, 0.01, 0.1, 0.3)
"""Making a base or a share takes a random time, up to a limit that is drawn from these."""


class Base:
    """The tables of a hold, as `backup.replay` reads them."""

    def __init__(self, tables: Mapping[RowKey, bytes]) -> None:
        self._rows = {row_key(*place): row for place, row in tables.items()}
        self._by_partition: defaultdict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
        for name, row in sorted(self._rows.items()):
            self._by_partition[int.from_bytes(name[:2])].append((name, row))

    def raw_rows(self, partition: int, *, backwards: bool) -> Iterator[tuple[bytes, bytes]]:
        assert not backwards
        return iter(self._by_partition.get(partition, ()))

    def get_raw(self, name: bytes) -> bytes | None:
        return self._rows.get(name)


def build_share(hold: Hold, place: replay.Place) -> bytes:
    """Return the file of a share. Raises DamageError."""
    file = io.BytesIO()
    write_share_at(file, place, log=lambda: hold.log, base=Base(hold.tables), scratch=io.BytesIO())
    return file.getvalue()


class ShareFiles:
    """Carries out the backup orders of one process. The holds and shares end with the process."""

    def __init__(
        self,
        disk: Disk,
        schedule: Schedule,
        rng: random.Random,
        *,
        deliver: Callable[[turns.Arrival], None],
        report: Callable[[str], None],
    ) -> None:
        """`report` is called with each violation."""
        self._disk = disk
        self._schedule = schedule
        self._rng = rng
        self._deliver = deliver
        self._report = report
        self._backups: set[int] = set()
        self._holds: dict[int, Hold] = {}
        self._shares: dict[int, bytes] = {}
        self._is_closed = False

    def close(self) -> None:
        self._is_closed = True
        for backup in list(self._backups):
            self._drop(backup)

    def obey(self, departures: turns.Departures) -> None:
        for order, on_result in departures.share_orders:
            self._begin(order, on_result)

    def _begin(self, order: Order, on_result: OnResult) -> None:
        if isinstance(order, MakeBase):
            self._backups.add(order.backup)
        elif isinstance(order, Drop):
            self._drop(order.backup)
        seconds = self._rng.uniform(0.0, self._rng.choice(WORK_S) if isinstance(order, MakeBase | Build) else WORK_S[0])
        self._schedule.after(seconds * self._disk.slowness, self._answer, order, on_result)

    def _answer(self, order: Order, on_result: OnResult) -> None:
        if not self._is_closed:
            self._deliver(turns.ThreadEnded(partial(on_result, self._carry_out(order))))

    def _carry_out(self, order: Order) -> object:
        if order.backup not in self._backups:
            return ClientError("the backup has ended") if isinstance(order, Build | Read) else None
        match order:
            case MakeBase(backup):
                self._holds[backup] = self._disk.hold()
            case Build(backup, moment):
                return self._build(backup, moment)
            case Read(backup, ranges):
                return [self._shares.get(backup, b"")[offset : offset + size] for offset, size in ranges]
            case Drop():
                pass
        return None

    def _build(self, backup: int, moment: int) -> int | ClientError:
        hold = self._holds.pop(backup, None)
        if hold is None:
            return ClientError("it has no base")
        self._disk.release(hold)
        try:
            self._shares[backup] = build_share(hold, replay.find_place(lambda: hold.log, moment))
        except DamageError as error:
            self._report(f"a share cannot be built: {error}")
            return ClientError(str(error))
        return len(self._shares[backup])

    def _drop(self, backup: int) -> None:
        self._backups.discard(backup)
        self._shares.pop(backup, None)
        if backup in self._holds:
            self._disk.release(self._holds.pop(backup))
