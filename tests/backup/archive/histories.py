"""Random histories of clusters, and the listings that their nodes would leave in an archive. No bytes are written.

Each note remembers the true time and the history that wrote it, so that a test can judge what was chosen.
"""

from __future__ import annotations

import copy
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from respkv import formats
from respkv.backup.archive.chains import Chain, add_pieces
from respkv.backup.archive.layout import Base, ChainIndex, Flush, PieceName, Standing
from respkv.backup.archive.runs import row_of, sort_into_runs
from respkv.backup.archive.times import Notes
from respkv.config import shared_config
from respkv.config.settings import Settings
from respkv.moments.notes import Clocks, NodeState
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import Member
from respkv.versions.clock import LOGIC_BITS

START_MS = 1_800_000_000_000
TICK_MS = 500
RETENTION_S = 7 * 86400


class Note(NamedTuple):
    clocks: Clocks
    true_ms: int
    history: str
    has_write: bool
    end: int
    """The position behind the note and its write."""
    is_start: bool


@dataclass
class Stored:
    """The objects of one chain."""

    path: str
    state: NodeState
    pieces: dict[PieceName, list[Note]] = field(default_factory=dict)
    bases: list[Base] = field(default_factory=list)
    flushes: list[Flush] = field(default_factory=list)

    def __deepcopy__(self, _):
        """A copy of a node's directory refers to the same chain."""
        return self

    def listed(self):
        def differ(earlier, later):
            shared = range(later.start + 1, min(earlier.end, later.end) + 1)
            first, second = ([note for note in self.pieces[name] if note.end in shared] for name in (earlier, later))
            return first != second or not first

        standings = [Standing(base.clocks, base.position, self.state) for base in self.bases[:1]]
        chain = Chain(self.path, ChainIndex(RETENTION_S, self.bases, standings, self.flushes))
        add_pieces(chain, sort_into_runs([row_of(str(name)) for name in self.pieces], differ=differ), chunks=set())
        return chain


@dataclass
class Node:
    id: str
    skew_ms: int
    chain: Stored | None = None
    wrong_ms: int = 0
    """By how much its wall clock is wrong, apart from the skew."""
    stamp: int = 0
    position: int = 0
    unshipped: list[Note] = field(default_factory=list)
    shipped: int = 0
    is_up: bool = True
    is_starting: bool = True


@cache
def _state_of(count, write_quorum):
    members = [Member(f"{number + 1:x}" * 40) for number in range(count)]
    ring = first_ring(members, ring_size=16, format_in_use=formats.NEWEST)
    settings = Settings()
    if write_quorum:
        settings.update({"db5-write-quorum": str(write_quorum)})
    return NodeState(ring.encoded, shared_config.encode(shared_config.founding_config(settings, {})), [])


class History:
    """A running cluster, or a copy of one."""

    def __init__(self, world, name, *, count, cache_quorum=None):
        self.world, self.name, self.cluster = world, name, f"{world.rng.getrandbits(64):016x}"
        self.has_clients = True
        self.state = _state_of(count, cache_quorum)
        self.nodes = [Node(f"{number + 1:x}" * 40, world.rng.randrange(-100, 100)) for number in range(count)]
        for node in self.nodes:
            self.begin_chain(node)

    def copied(self, name):
        """Return copies of the directories, whose nodes are stopped."""
        found = copy.copy(self)
        found.name, found.nodes = name, copy.deepcopy(self.nodes)
        return found

    def begin_chain(self, node):
        node.chain = Stored(f"{self.cluster}/{node.id}/{self.world.rng.getrandbits(64):016x}", self.state)
        node.unshipped, node.shipped = [], node.position
        self.world.stored.append(node.chain)

    def stop(self, *nodes, is_orderly=True):
        for node in nodes or self.nodes:
            if is_orderly:
                self.upload(node)
            node.is_up = False

    def start(self, *nodes):
        for node in nodes or self.nodes:
            if not node.is_up:
                self.upload(node)
                node.is_up = node.is_starting = True

    def flush(self):
        for node in self.nodes:
            node.chain.flushes.append(Flush(node.stamp, [0], self.world.now_ms))

    def tick(self):
        rng, now_ms = self.world.rng, self.world.now_ms
        running = {node.id: node for node in self.nodes if node.is_up}
        walls_ms = {node.id: now_ms + node.skew_ms + node.wrong_ms for node in running.values()}
        milliseconds = max([*walls_ms.values(), *((node.stamp >> LOGIC_BITS) + 1 for node in running.values()), 0])
        has_write = self.has_clients and 2 * len(running) > len(self.nodes) and rng.random() < 0.7
        for node in running.values():
            node.stamp = milliseconds << LOGIC_BITS
            node.position += 30 + has_write * rng.randrange(10, 99)
            clocks = Clocks(node.stamp, walls_ms[node.id])
            node.unshipped.append(Note(clocks, now_ms, self.name, has_write, node.position, node.is_starting))
            self.world.notes.append(node.unshipped[-1])
            node.is_starting = False
            if not node.chain.bases or rng.random() < 0.02:
                self.upload(node)
                node.chain.bases.append(Base(clocks, node.position, {}, [], 0))
            elif len(node.unshipped) >= 6:
                self.upload(node)
            elif rng.random() < 0.02:
                # The storage has taken the piece, but its reply is lost.
                self._store(node)

    def upload(self, node):
        self._store(node)
        node.unshipped, node.shipped = [], node.position

    def _store(self, node):
        if notes := node.unshipped:
            digest = f"{self.world.rng.getrandbits(64):016x}"
            node.chain.pieces[PieceName(node.shipped, node.position, notes[-1].clocks, digest)] = list(notes)


class World:
    """The true time, and one archive."""

    def __init__(self, rng):
        self.rng, self.now_ms = rng, START_MS
        self.histories: list[History] = []
        self.stored: list[Stored] = []
        self.notes: list[Note] = []
        """All that were logged, shipped or not."""

    def add(self, history):
        self.histories.append(history)
        return history

    def wait(self, least_s, most_s=None):
        for _ in range(self.rng.randint(least_s, most_s or least_s) * 1000 // TICK_MS):
            self.now_ms += TICK_MS
            for history in self.histories:
                history.tick()

    def lose_pieces(self, stored):
        names = sorted(stored.pieces)
        first = self.rng.randrange(len(names) or 1)
        for name in names[first : first + self.rng.randint(1, 5)]:
            del stored.pieces[name]

    def apply_retention(self, until_ms):
        """Each chain keeps its last base before a true time."""
        for stored in self.stored:
            old = {note.end for notes in stored.pieces.values() for note in notes if note.true_ms <= until_ms}
            if bases := [base for base in stored.bases if base.position in old]:
                stored.bases = stored.bases[stored.bases.index(bases[-1]) :]
                stored.pieces = {name: notes for name, notes in stored.pieces.items() if name.end >= bases[-1].position}

    def listing(self):
        found = {}
        for stored in self.stored:
            found.setdefault(stored.path.partition("/")[0], []).append(stored.listed())
        return found

    def notes_in(self, chain, name):
        return next(stored for stored in self.stored if stored.path == chain.path).pieces[name]

    def notes_of(self, chain, name):
        notes = self.notes_in(chain, name)
        changes = {index for index, note in enumerate(notes) if note.has_write}
        return Notes([note.clocks for note in notes], changes, begins_segment=notes[0].is_start)

    def archived_notes(self, chains):
        return [
            note
            for chain in chains
            for run in chain.runs
            for name in run.names()
            for note in self.notes_in(chain, name)
        ]
