"""Reads the tables and the log of a node back from an archive. Functions raise DamageError or StorageAwayError."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

from respkv.backup.archive import layout
from respkv.backup.archive.chains import THREADS, Chain, Span, get_piece
from respkv.backup.archive.layout import BASE, LOG, LogPiece, PieceName
from respkv.backup.archive.storage import Storage
from respkv.backup.archive.times import Notes
from respkv.errors import DamageError
from respkv.moments.notes import Clocks, clocks_in, is_note
from respkv.storage.log_format import LOG_HINTS, LOG_WRITES, SEGMENT_HEADER_BYTES

_FILE_NAME: Final = re.compile(r"CURRENT|MANIFEST-\d+|\d+\.sst")


def read_ahead[T](read: Callable[[str], T], names: Iterable[str]) -> Iterator[T]:
    """Yield objects in order, but read several at once. Most pieces are small, so round trips take most of the time."""
    with ThreadPoolExecutor(THREADS) as threads:
        begun: deque[Future[T]] = deque()
        for name in names:
            begun.append(threads.submit(read, name))
            if len(begun) > THREADS:
                yield begun.popleft().result()
        while begun:
            yield begun.popleft().result()


def notes_of(storage: Storage, chain: Chain, name: PieceName) -> Notes | None:
    """Return the clock notes of a piece, or None if it is damaged. A restore that needs the piece reports that."""
    clocks: list[Clocks] = []
    changes: set[int] = set()
    try:
        piece = get_piece(storage, f"{chain.path}/{LOG}/{name}")
        for kind, body, _ in piece.records():
            if found := clocks_in(kind, body):
                clocks.append(found)
            elif kind in {LOG_WRITES, LOG_HINTS} or is_note(kind, body):
                changes.add(len(clocks) - 1)
    except DamageError:
        return None
    return Notes(clocks, changes, begins_segment=piece.offset == SEGMENT_HEADER_BYTES)


def log_names(span: Span, moment: int) -> list[str]:
    """Return the names of the objects with the log from a base up to the first note after a moment."""
    path = span.chain.path
    return [
        *(f"{path}/{BASE}/{chunk}" for chunk in span.base.log),
        *(f"{path}/{LOG}/{name}" for name in span.pieces(moment)),
    ]


def read_log(storage: Storage, names: Iterable[str], *, on_read: Callable[[], None]) -> Iterator[tuple[int, bytes]]:
    """Yield (kind, body) of the log records in the named objects, skipping records that overlap."""
    position = None
    for name, piece in read_ahead(lambda name: (name, get_piece(storage, name)), names):
        position = piece.start if position is None else position
        if piece.start > position:
            raise DamageError(f"the log before {name} is missing")
        yield from ((kind, body) for kind, body, start in piece.records() if start >= position)
        position = max(position, piece.end)
        on_read()


def write_tables(storage: Storage, span: Span, folder: Path, *, on_read: Callable[[], None]) -> None:
    """Write the tables of a base into a new folder. Raises OSError."""
    folder.mkdir(mode=0o700)
    files, path = span.base.files, span.chain.path
    contents = read_ahead(storage.get, [f"{path}/{BASE}/{chunk}" for chunks in files.values() for chunk in chunks])
    for name, chunks in files.items():
        if not _FILE_NAME.fullmatch(name):
            raise DamageError(f"the index of {path} names a file that no tables have")
        with (folder / name).open("wb") as file:
            for _ in chunks:
                file.write(next(contents))
                on_read()


def object_names(chains: Iterable[Chain]) -> Iterator[str]:
    """Yield all chunks and pieces that a restore can need."""
    for chain in chains:
        bases = chain.index.bases
        chunks = {chunk for base in bases for chunk in base.chunks()}
        yield from (f"{chain.path}/{BASE}/{chunk}" for chunk in sorted(chunks))
        for run in chain.runs if bases else ():
            yield from (f"{chain.path}/{LOG}/{name}" for name in run.names(bisect_left(run.ends, bases[0].position)))


def log_chunk_names(chain: Chain) -> set[str]:
    return {f"{chain.path}/{BASE}/{chunk}" for base in chain.index.bases for chunk in base.log}


def fault_of(storage: Storage, log_chunks: Container[str], name: str) -> tuple[str, str]:
    """Read and check an object. Returns its name and its fault, which is an empty string if the object is intact."""
    try:
        content = storage.get(name)
        if name.split("/")[-2] == LOG or name in log_chunks:
            deque(layout.unpack(name, content, LogPiece).records(), maxlen=0)
    except DamageError as error:
        return name, str(error) if name in str(error) else f"{name} is damaged: {error}"
    return name, ""
