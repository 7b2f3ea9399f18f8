"""Targets for backups and restores: the file of a share, and the notes in a log."""

from __future__ import annotations

import random
from functools import cache

from xxhash import xxh3_64_intdigest

from respkv.backup import replay
from respkv.backup.export import entries_of
from respkv.backup.shares import TRAILER_BYTES
from respkv.moments import notes
from respkv.simulation.backups.archives import Archive
from respkv.simulation.cuts import cut_of
from respkv.simulation.disk import Hold
from respkv.simulation.holds import build_share
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from respkv.storage.log_format import LOG_CONFIRMED
from tools.fuzzing.cluster import DIRECTIVES, WRITES, ask, run

_NOTE_SEPARATOR = b"\n--\n"


@cache
def _archived() -> tuple[str, Hold, int]:
    """Return the id and the hold of a node that has each kind of record, and a moment after its writes."""
    world = World(Scenario(seed=1, nodes=1, directives=DIRECTIVES))
    world.start()
    run(world, 3.0)
    archive, process = Archive(world, random.Random(1)), world.processes[0]
    for line in WRITES:
        ask(world, 0, line)
    moment = archive.now()
    run(world, 1.0)
    return process.me, process.disk.holds[0], moment


def _export(share: bytes) -> None:
    cut = cut_of({_archived()[0]: share})
    cut.libraries()
    for _ in entries_of(cut):
        pass


def read_share(data: bytes) -> None:
    """Merge a share, and make the records of an RDB file. The checksum of its summary is filled in."""
    rest, trailer = data[:-TRAILER_BYTES], data[-TRAILER_BYTES:]
    summary = rest[len(rest) - min(int.from_bytes(trailer[:8]), len(rest)) :]
    _export(rest + trailer[:8] + xxh3_64_intdigest(summary).to_bytes(8) + trailer[16:])


def share_seeds() -> list[bytes]:
    _, hold, moment = _archived()
    return [build_share(hold, replay.find_place(lambda: hold.log, moment))]


def replay_notes(data: bytes) -> None:
    """Build a share from a log with these notes around its writes, and merge it."""
    _, hold, moment = _archived()
    *first, last = [(LOG_CONFIRMED, body) for body in data.split(_NOTE_SEPARATOR)]
    log = [*first, *(record for record in hold.log if not notes.is_note(*record)), last]
    changed = Hold(hold.tables, 0, log, [], 0)
    _export(build_share(changed, replay.find_place(lambda: log, moment)))


def note_seeds() -> list[bytes]:
    bodies = [body for kind, body in _archived()[1].log if notes.is_note(kind, body)]
    return [_NOTE_SEPARATOR.join([*bodies[:2], bodies[-1]])]
