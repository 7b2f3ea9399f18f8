"""Adds the log of a running node to its chain.

A *chain* is a stretch of one node's log without a gap. `Uploader` uploads the log in pieces, maintains the
chain's index, and saves its progress so that the next process can continue.

Rule 1: A chain has no gap, and each of its segments begins with a clock note. Otherwise the node has run without notes,
for instance with an earlier release, and nobody can tell when those records were written. A new chain begins then.
Rule 2: A chain goes on only with the log that it was made from. A machine that was set back to a snapshot writes other
records at the same positions.
Rule 3: A standing is added to the index before the piece with its state note is stored. The chunks of a base are stored
before the base is added to the index.
Rule 4: Storing a piece again is harmless, even with a different end. Readers skip records that they have read.
Rule 5: No answer of the storage ends a chain, because the log that is not uploaded yet would be lost. The hold has a
copy of the index, which replaces the stored index if the two differ.
"""

from __future__ import annotations

import shutil
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from respkv.backup.archive import layout
from respkv.backup.archive.claims import Claims
from respkv.backup.archive.layout import (
    INDEX,
    LOG,
    ChainIndex,
    Flush,
    LogPiece,
    PieceName,
    Standing,
    name_piece,
    parse_piece_name,
)
from respkv.backup.archive.local_log import LocalLog
from respkv.backup.archive.storage import MissingError, Storage
from respkv.config import shared_config
from respkv.config.index_definitions import NO_INDEXES
from respkv.errors import DamageError
from respkv.moments.notes import Clocks, NodeState, clocks_in, flushed_in, state_in
from respkv.storage.disk.files import make_directory, read_checked, write_atomic
from respkv.storage.disk.holds import ARCHIVE_HOLD, hold_path
from respkv.storage.log_format import LOG_CONFIRMED, SEGMENT_HEADER_BYTES

FLUSHES_MAX: Final = 20
"""How many of the last flushes the index names."""
CHECKED_PIECES_MAX: Final = 200
"""How many of its latest pieces an uploader remembers, to notice pieces of another process among them."""


class SecondWriterError(DamageError):
    """Another process adds pieces to the same chain."""


class Place(NamedTuple):
    """The URL of an archive, and the cluster and the node that upload to it."""

    url: str
    cluster: str
    node: str


class Progress(msgspec.Struct, frozen=True):
    """How far a chain is uploaded. It is saved in the node's hold, so that the next process can continue."""

    place: Place
    chain: str
    salt: bytes
    position: int
    segment: int
    """The segment that has the last byte before `position`."""
    clocks: Clocks = Clocks(0, 0)
    has_base: bool = False
    """Whether a piece was uploaded after a base. Until then, no moment can be restored."""
    is_claimed: bool = False
    """Whether the directory has a claim on the chain and a copy of its index. Release 0.6.0 keeps neither."""


class _SavedIndex(msgspec.Struct, frozen=True):
    """The copy of the index in the hold."""

    index: ChainIndex
    was_missing: bool = False
    """Whether the storage has lost the index, and so perhaps the bases."""


class StateNoted(NamedTuple):
    """Where a state note lies in the log."""

    start: int
    clocks: Clocks


def _progress_path(directory: Path) -> Path:
    return hold_path(directory, ARCHIVE_HOLD) / "progress"


def _index_path(directory: Path) -> Path:
    return hold_path(directory, ARCHIVE_HOLD) / INDEX


def last_progress(directory: Path) -> Progress | None:
    """Return the progress that an earlier process has saved, for whichever archive it uploaded to."""
    try:
        return msgspec.msgpack.decode(read_checked(_progress_path(directory)) or b"", type=Progress)
    except DamageError, msgspec.DecodeError:
        return None


def saved_progress(directory: Path, place: Place) -> Progress | None:
    """Return the progress that an earlier process has saved, if it uploaded to the same place."""
    progress = last_progress(directory)
    return progress if progress and progress.place == place else None


def pieces_in(storage: Storage, chain: str, *, start: int = 0) -> Iterator[PieceName]:
    """Yield the pieces of a chain that begin at a position or later, in any order."""
    listing = storage.names(f"{chain}/{LOG}", f"{start:020d}")
    return filter(None, (parse_piece_name(listed.name) for listed in listing))


def is_in_log(name: PieceName, log: LocalLog) -> bool:
    """Return whether a piece was made from this log."""
    own = next(log.pieces(name.start, min(name.end, log.mark().position)), None)
    return own is not None and name_piece(own, name.clocks) == name


def give_up_chain(directory: Path) -> None:
    """Let the next process begin a new chain."""
    shutil.rmtree(hold_path(directory, ARCHIVE_HOLD), ignore_errors=True)


class Uploader:
    """Uploads a node's log to its chain. Methods raise StorageUnreachableError, and DamageError if it cannot go on.

    One thread calls `upload`. Another one may read the attributes, and call the other methods.
    """

    def __init__(self, storage: Storage, directory: Path, place: Place, *, retention_s: int) -> None:
        """Continue the chain of an earlier process, or begin one."""
        self.storage = storage
        self.directory = directory
        self._log = LocalLog(directory, hold_path(directory, ARCHIVE_HOLD))
        self._claims = Claims(directory)
        self._index_lock, self._upload_lock = threading.Lock(), threading.Lock()
        self._tried: deque[PieceName] = deque(maxlen=CHECKED_PIECES_MAX)
        self.index = ChainIndex(retention_s)
        self.was_index_missing = False
        """Whether the storage has lost the index. Then a new base is due, because the earlier ones may be lost, too."""
        self.unnamed_chunks: set[str] = set()
        """The chunks that this process has stored for a base that is not complete yet."""
        self.state_noted = StateNoted(-1, Clocks(0, 0))
        """The last state note that was uploaded."""
        self._flush_stamps: dict[int, bytes] | None = None
        saved = saved_progress(directory, place)
        self.progress = self._begin(place) if saved is None else self._resume(saved)

    @property
    def chain(self) -> str:
        return self.progress.chain

    def _begin(self, place: Place) -> Progress:
        give_up_chain(self.directory)
        chain = self._claims.next_chain(f"{place.cluster}/{place.node}")
        self.storage.begin_chain(chain)
        self.storage.put(f"{chain}/{INDEX}", layout.pack(self.index))
        # The node keeps segments in the hold only from here on, now that the storage has answered once.
        make_directory(hold_path(self.directory, ARCHIVE_HOLD) / "log")
        self._save_index(self.index)
        self._claims.add(chain, None)
        position = self._log.mark().position
        segment = self._log.segment_before(position)
        return self._save(Progress(place, chain, self._log.salt, position, segment, is_claimed=True))

    def _resume(self, saved: Progress) -> Progress:
        if saved.is_claimed:
            kept = layout.unpack(INDEX, read_checked(_index_path(self.directory)) or b"", _SavedIndex)
        else:
            name = f"{saved.chain}/{INDEX}"
            kept = _SavedIndex(layout.unpack(name, self.storage.get(name), ChainIndex))
        if saved.salt != self._log.salt or not self._is_of_this_log(saved):
            raise DamageError("the node's commit log is not the one that was archived")
        self.was_index_missing = kept.was_missing
        self._save_index(replace(kept.index, retention_s=self.index.retention_s))
        return self._save(replace(saved, is_claimed=True))

    def _is_of_this_log(self, saved: Progress) -> bool:
        """Return whether the chain was made from the node's present log (rule 2).

        The last process may have stored a piece, and been killed before it saved its progress.
        """
        synced = self._log.mark().position
        if saved.position > synced or self._log.segment_before(saved.position) not in {0, saved.segment}:
            return False
        return all(is_in_log(name, self._log) for name in pieces_in(self.storage, saved.chain, start=saved.position))

    def _save(self, progress: Progress) -> Progress:
        write_atomic(_progress_path(self.directory), msgspec.msgpack.encode(progress))
        return progress

    def _save_index(self, index: ChainIndex) -> None:
        write_atomic(_index_path(self.directory), msgspec.msgpack.encode(_SavedIndex(index, self.was_index_missing)))
        self.index = index

    def upload(self, on_stored: Callable[[], None] = lambda: None) -> None:
        """Store all that is synced now."""
        with self._upload_lock:
            for piece in self._log.pieces(self.progress.position, self._log.mark().position):
                self._upload_piece(piece)
                on_stored()

    def _upload_piece(self, piece: LogPiece) -> None:
        clocks, state_noted = self._read_notes(piece)
        name = name_piece(piece, clocks)
        self._claims.add(self.chain, name)
        self._tried.append(name)
        self.storage.put(f"{self.chain}/{LOG}/{name}", layout.pack(piece))
        has_base = any(base.clocks.stamp < clocks.stamp for base in self.index.bases)
        further = {"position": piece.end, "segment": piece.segment, "clocks": clocks}
        self.progress = self._save(replace(self.progress, **further, has_base=has_base))
        self.state_noted = state_noted
        self._log.release_below(piece.segment)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Block `upload` while the context is open."""
        with self._upload_lock:
            yield

    def check(self) -> None:
        """Look for a second writer, and replace a stored index that is missing, damaged or outdated."""
        self._check_pieces()
        name = f"{self.chain}/{INDEX}"
        with self._index_lock:
            try:
                if self.storage.get(name) == layout.pack(self.index):
                    return
            except MissingError:
                self.was_index_missing = True
                self._save_index(self.index)
                self.storage.begin_chain(self.chain)
            except DamageError:
                pass
            self.storage.put(name, layout.pack(self.index))

    def _check_pieces(self) -> None:
        """Raise SecondWriterError if the chain has recent pieces that this process has not stored.

        Two snapshots of one directory that start at the same time both pass for the original.
        """
        if not self._tried:
            return
        listed = set(islice(pieces_in(self.storage, self.chain, start=self._tried[0].start), 2 * CHECKED_PIECES_MAX))
        tried = self._tried.copy()
        # An earlier process of this node may have stored other pieces at the first position.
        if any(name.start > tried[0].start for name in listed.difference(tried)):
            with self._upload_lock:
                self._claims.drop_all()
                give_up_chain(self.directory)
            raise SecondWriterError("a copy of this directory writes to the same chain of the archive")

    def _read_notes(self, piece: LogPiece) -> tuple[Clocks, StateNoted]:
        """Check the records of a piece, and add their standings and flushes to the index.

        Returns the last clock note and the last state note.
        """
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

    def change_index(self, change: Callable[[ChainIndex], ChainIndex]) -> None:
        with self._index_lock:
            index = change(self.index)
            self.storage.put(f"{self.chain}/{INDEX}", layout.pack(index))
            self._save_index(index)

    def trust_bases(self) -> None:
        """Clear `was_index_missing`, now that the index no longer lists bases that the storage has lost."""
        with self._index_lock:
            self.was_index_missing = False
            self._save_index(self.index)

    def shorten_index(self, change: Callable[[ChainIndex], ChainIndex]) -> None:
        """Change only the local copy of the index, since a full storage may refuse it. `check` stores it later."""
        with self._index_lock:
            self._save_index(change(self.index))


def _deciding(state: NodeState) -> object:
    """Return the parts of a node's state that say which nodes a restore needs.

    The stamp of the config is not among them: it changes with every flush.
    """
    config = shared_config.decode(state.config)
    return state.ring, state.distrust, config.settings, config.transition, config.rebuilds


def _flushes_between(before: dict[int, bytes], after: dict[int, bytes], *, wall_ms: int) -> list[Flush]:
    raised = {database: stamp for database, stamp in after.items() if stamp > before.get(database, b"")}
    return [
        Flush(int.from_bytes(stamp), [database for database in raised if raised[database] == stamp], wall_ms)
        for stamp in sorted(set(raised.values()))
    ]
