"""The disks of nodes without their processes: a real log with notes, real tables, and a shipper for them."""

from __future__ import annotations

import io
import time

import msgspec

from respkv.backup.archive.bases import add_base
from respkv.backup.archive.choice import Request
from respkv.backup.archive.retention import NodeClocks, Retention
from respkv.backup.archive.shipping import Place, Uploader
from respkv.backup.archive.storage import Folder
from respkv.backup.archived import Archived
from respkv.cli.copy_commands import TERMINAL
from respkv.config import shared_config
from respkv.config.settings import Settings
from respkv.errors import RefusedError
from respkv.moments.notes import NodeState, clock_note, state_note
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import Member
from respkv.storage.disk.log import CommitLog
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.disk.tables import Tables
from respkv.storage.log_format import LOG_WRITES
from respkv.storage.row_keys import KEY_AT
from respkv.versions import records
from respkv.versions.clock import LOGIC_BITS

CLUSTER = "c1" * 16
RETENTION_S = 100


class Disk:
    """Times are in milliseconds."""

    def __init__(self, folder, number, state):
        self.id, self.directory, self.state = f"{number:x}" * 40, folder / f"n{number}", state
        self.storage = Folder(folder / "archive")
        self.place = Place("url", CLUSTER, self.id)
        self.wall_ahead_ms = self.clock_ahead_ms = 0
        (self.directory / "log").mkdir(parents=True)
        Tables(self.directory / "tables").close()
        self.log = None
        self.start(1)

    def start(self, at):
        if self.log is not None:
            self.log.close()
        recovery = LogRecovery(self.directory / "log", owner=bytes.fromhex(self.id))
        list(recovery.records())
        self.log = CommitLog(recovery)
        if at is not None:
            self.note(at, state_note(self.state))

    def stamp(self, at):
        return (at + self.clock_ahead_ms) << LOGIC_BITS

    def note(self, at, *further, is_synced=True):
        self.log.append_all([clock_note(self.stamp(at), at + self.wall_ahead_ms), *further])
        if is_synced:
            self.log.sync()

    def write(self, at, *, size=1, is_synced=True):
        """Write a key that is named after the time."""
        record = records.string(bytes(size), stamp=self.stamp(at), actor=bytes(8), expire_at_ms=None)
        self.note(at, (LOG_WRITES, msgspec.msgpack.encode([b"%d" % at, record])), is_synced=is_synced)

    def connect(self):
        self.uploader = Uploader(self.storage, self.directory, self.place, retention_s=RETENTION_S)

    def retention(self, clocks=lambda: NodeClocks(time.monotonic(), time.time_ns() / 1e9), *, seconds=RETENTION_S):
        return Retention(self.storage, self.place, retention_s=seconds, clocks=clocks)

    def add_base(self, at):
        def wait_for_state(_):
            self.note(at, state_note(self.state))
            self.uploader.upload()
            return self.uploader.state_noted

        add_base(self.uploader, wait_for_state=wait_for_state)

    def upload(self, at):
        self.note(at)
        self.uploader.upload()

    def objects(self, part):
        return sorted((self.directory.parent / "archive" / self.uploader.chain).glob(part))


def disks(folder, count):
    """Return the disks of a cluster, whose chains have a base at the time 10."""
    ring = first_ring([Member(f"{number:x}" * 40) for number in range(1, count + 1)], ring_size=16, replica_count=count)
    state = NodeState(ring.encoded, shared_config.encode(shared_config.founding_config(Settings(), {})), [])
    found = [Disk(folder, number, state) for number in range(1, count + 1)]
    for disk in found:
        disk.connect()
        disk.add_base(10)
    return found


def moment_of(folder, at):
    """Return the moment of a time, or the latest one for None. None if it cannot be restored."""
    try:
        return Archived(Folder(folder / "archive"), TERMINAL, CLUSTER).demand(Request(at))
    except RefusedError:
        return None


def keys_in(moment):
    with moment.merged() as (cut, _):
        blocks = cut.blocks(cut.large_rows(io.BytesIO()))
        return sorted(int(name[KEY_AT:]) for _, (names, _) in blocks for name in names)


def keys_at(folder, at):
    """Return the times of the writes that a restore without any fault has."""
    if (moment := moment_of(folder, at)) is None:
        return None
    keys = keys_in(moment)
    assert moment.faults == []
    return keys
