"""Adds the log of a running node to its chain.

Rule 1: A chain has no gap, and each of its segments begins with a clock note. Otherwise the node has run without notes,
for instance as an earlier release, and nobody can tell when those records were written. A new chain begins then.
Rule 2: A chain goes on only with the log that it was made from. A machine that was set back to a snapshot writes other
records at the same positions.
Rule 3: The index has a standing before the piece with its note is stored, and the chunks of a base before that base.
Rule 4: Storing a piece again is harmless, also with another end. Readers skip what they have had.
"""

from __future__ import annotations

import secrets
import shutil
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from respkv.archive import layout
from respkv.archive.layout import INDEX, LOG, Flush, Index, Piece, Standing, name_piece, parse_piece_name
from respkv.archive.local_log import LocalLog
from respkv.archive.storage import Storage
from respkv.config import shared_config
from respkv.config.index_definitions import NO_INDEXES
from respkv.errors import DamageError
from respkv.moments.notes import Clocks, NodeState, clocks_in, flushed_in, state_in
from respkv.storage.files import make_directory, read_checked, write_atomic
from respkv.storage.holds import ARCHIVE_HOLD, hold_path
from respkv.storage.log_format import LOG_CONFIRMED, SEGMENT_HEADER_BYTES

FLUSHES_MAX: Final = 20
"""How many of the last flushes the index names."""


class Place(NamedTuple):
    """Whose chain goes where."""

    url: str
    cluster: str
    node: str


class Progress(msgspec.Struct, frozen=True):
    """How far a chain is stored. The node's hold keeps this for the next start."""

    place: Place
    chain: str
    salt: bytes
    position: int
    segment: int
    """The one that has the last byte before `position`."""
    clocks: Clocks = Clocks(0, 0)
    has_base: bool = False


class StateNoted(NamedTuple):
    """Where a state note lies in the log."""

    start: int
    clocks: Clocks


def _progress_path(directory: Path) -> Path:
    return hold_path(directory, ARCHIVE_HOLD) / "progress"


def saved_progress(directory: Path, place: Place) -> Progress | None:
    """Return how far an earlier process has come, if it has shipped to the same place."""
    try:
        progress = msgspec.msgpack.decode(read_checked(_progress_path(directory)) or b"", type=Progress)
    except (DamageError, msgspec.DecodeError):
        return None
    return progress if progress.place == place else None


def give_up_chain(directory: Path) -> None:
    """Let the next process begin a new chain."""
    shutil.rmtree(hold_path(directory, ARCHIVE_HOLD), ignore_errors=True)


class Shipper:
    """The chain of one node. Methods raise StorageAwayError, and DamageError if the chain cannot go on.

    One thread calls `ship`. Another one may read the attributes, and change the index.
    """

    def __init__(self, storage: Storage, directory: Path, place: Place, *, retention_s: int) -> None:
        """Continue the chain of an earlier process, or begin one."""
        self.storage = storage
        self.directory = directory
        self._log = LocalLog(directory, hold_path(directory, ARCHIVE_HOLD))
        self._index_lock = threading.Lock()
        self.index = Index(retention_s)
        self.state_noted = StateNoted(-1, Clocks(0, 0))
        """The last state note that was shipped."""
        self._flush_stamps: dict[int, bytes] | None = None
        saved = saved_progress(directory, place)
        self.progress = self._begin(place) if saved is None else self._resume(saved)

    @property
    def chain(self) -> str:
        return self.progress.chain

    def _begin(self, place: Place) -> Progress:
        give_up_chain(self.directory)
        chain = f"{place.cluster}/{place.node}/{secrets.token_hex(8)}"
        self.storage.begin_chain(chain)
        self.storage.put(f"{chain}/{INDEX}", layout.pack(self.index))
        # Segments are only kept from here on, when the storage has answered once.
        make_directory(hold_path(self.directory, ARCHIVE_HOLD) / "log")
        position = self._log.mark().position
        return self._save(Progress(place, chain, self._log.salt, position, self._log.segment_before(position)))

    def _resume(self, saved: Progress) -> Progress:
        name = f"{saved.chain}/{INDEX}"
        stored = layout.unpack(name, self.storage.get(name), Index)
        self.index = replace(stored, retention_s=self.index.retention_s)
        if saved.salt != self._log.salt or not self._is_of_this_log(saved):
            raise DamageError("the node has another log than the one that was shipped")
        return saved

    def _is_of_this_log(self, saved: Progress) -> bool:
        """Rule 2. The last process may have stored a piece, and been killed before it had saved that."""
        synced = self._log.mark().position
        if saved.position > synced or self._log.segment_before(saved.position) not in {0, saved.segment}:
            return False
        for listed in self.storage.objects(f"{saved.chain}/{LOG}", after=f"{saved.position:020d}"):
            if (name := parse_piece_name(listed.name)) is not None:
                own = next(self._log.pieces(name.start, min(name.end, synced)), None)
                if own is None or name_piece(own, name.clocks) != name:
                    return False
        return True

    def _save(self, progress: Progress) -> Progress:
        write_atomic(_progress_path(self.directory), msgspec.msgpack.encode(progress))
        return progress

    def ship(self, on_stored: Callable[[], None] = lambda: None) -> None:
        """Store all that is synced now."""
        for piece in self._log.pieces(self.progress.position, self._log.mark().position):
            clocks, state_noted = self._read_notes(piece)
            self.storage.put(f"{self.chain}/{LOG}/{name_piece(piece, clocks)}", layout.pack(piece))
            further = {"position": piece.end, "segment": piece.segment, "clocks": clocks}
            self.progress = self._save(replace(self.progress, **further, has_base=bool(self.index.bases)))
            self.state_noted = state_noted
            self._log.release_below(piece.segment)
            on_stored()

    def _read_notes(self, piece: Piece) -> tuple[Clocks, StateNoted]:
        """Check the records, add their standings and flushes to the index, and return the last notes of both kinds."""
        clocks, state_noted = self.progress.clocks, self.state_noted
        needs_clocks = piece.offset == SEGMENT_HEADER_BYTES
        for kind, body, position in piece.records():
            if kind == LOG_CONFIRMED and (found := clocks_in(kind, body)) is not None:
                clocks, needs_clocks = found, False
            elif needs_clocks:
                raise DamageError("the node has run without archive-url")
            elif kind == LOG_CONFIRMED and clocks.stamp and (state := state_in(kind, body)) is not None:
                state_noted = StateNoted(position, clocks)
                self._note_state(state, state_noted)
            elif kind == LOG_CONFIRMED and clocks.stamp and (databases := flushed_in(kind, body)):
                self._note_flush(Flush(clocks.stamp, databases, clocks.wall_ms))
        return clocks, state_noted

    def _note_flush(self, flush: Flush) -> None:
        if flush not in self.index.flushes:
            self.change_index(lambda index: replace(index, flushes=[*index.flushes, flush][-FLUSHES_MAX:]))

    def _note_state(self, state: NodeState, noted: StateNoted) -> None:
        config = shared_config.decode(state.config)
        last, standings = self.index.standings[-1:], []
        if not last or (last[0].position < noted.start and _deciding(last[0].state) != _deciding(state)):
            short_config = replace(config, users={}, libraries={}, indexes=NO_INDEXES)
            short = replace(state, config=shared_config.encode(short_config), libraries=[])
            standings.append(Standing(noted.clocks, noted.start, short))
        stamps = shared_config.flush_stamps_in(config)
        before = stamps if self._flush_stamps is None else self._flush_stamps
        flushes = _flushes_between(before, stamps, wall_ms=noted.clocks.wall_ms)
        if standings or flushes:
            self.change_index(
                lambda index: replace(
                    index, standings=index.standings + standings, flushes=(index.flushes + flushes)[-FLUSHES_MAX:]
                )
            )
        self._flush_stamps = stamps

    def change_index(self, change: Callable[[Index], Index]) -> None:
        with self._index_lock:
            index = change(self.index)
            self.storage.put(f"{self.chain}/{INDEX}", layout.pack(index))
            self.index = index


def _deciding(state: NodeState) -> object:
    """Return what tells which nodes a moment needs. The stamp of the config does not: it changes with every flush."""
    config = shared_config.decode(state.config)
    return state.ring, state.distrust, config.settings, config.transition, config.rebuilds


def _flushes_between(before: dict[int, bytes], after: dict[int, bytes], *, wall_ms: int) -> list[Flush]:
    raised = {database: stamp for database, stamp in after.items() if stamp > before.get(database, b"")}
    return [
        Flush(int.from_bytes(stamp), [database for database in raised if raised[database] == stamp], wall_ms)
        for stamp in sorted(set(raised.values()))
    ]
