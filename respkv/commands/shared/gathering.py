"""Refuses a command that needs more of a collection at once than fits in memory (see `Limits.fits`).

A large collection may be mostly on disk. A command calls one of the `check_*` functions with what it is about to load,
and gets an error instead of exhausting the node's memory.

Rule 1: A command that may read or remove any number of elements calls one of these checks before it changes anything.
Its declaration says what to use `instead`. `tests/commands/test_huge_keys.py` tries that for all commands.
Rule 2: A command that only walks through elements has the same limit, because it holds up its node meanwhile.
Rule 3: No check refuses a command on a collection that fits in `maxmemory` as a whole.
Rule 4: A command that changes any number of named elements calls `check_named`. `Undo.check_sections` adds up those of
a script or a transaction.
"""

from __future__ import annotations

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.table import KINDS
from respkv.engine.table import find_with_subcommand
from respkv.errors import RefusalError
from respkv.keyspace import expiring
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.limits import FEW_ELEMENTS_MAX, too_large


def refusal(words: list[bytes]) -> RefusalError:
    command = find_with_subcommand(words)
    return too_large("" if command is None else command.instead)


def is_huge(db: Keyspace, cells: Directory) -> bool:
    return not db.fits(cells.size_bytes, count=cells.count)


def reach(db: Keyspace, cells: Cells) -> int:
    """Return how many elements of average length a command may walk through."""
    if not is_huge(db, cells):
        return cells.count
    return max(cells.count * db.limits.gathered_bytes_max // cells.size_bytes, 1)


def check_size(db: Keyspace, words: list[bytes], size: int, *, count: int) -> None:
    """Check `count` elements that have `size` bytes together."""
    if not db.fits(size, count=count):
        raise refusal(words)


def check_whole(db: Keyspace, words: list[bytes], key: bytes, *, kind: int = 0) -> None:
    """Check all elements of a key. With `kind`, a key of another type passes, so that the command gets WRONGTYPE."""
    if not db.fits_whole(key):
        found = db.kind(key)
        if kind and found == kind and expiring.has_expired_elements(db, key):
            part = KINDS.visible[kind].for_reading(db.collection(key), db.now_ms)
            check_several(db, words, [] if part is None else [part.cells])
        elif found and (found == kind or not kind):
            raise refusal(words)


def check_expanded(db: Keyspace, words: list[bytes], key: bytes, size: int) -> None:
    """Check a sparse collection that has `size` bytes with its zeros. One that is stored within `maxmemory` passes."""
    collection = db.collection(key)
    if collection.packed_bytes() > db.limits.memory_bytes_max and collection.is_divided():
        check_size(db, words, size, count=collection.count())


def check_several(db: Keyspace, words: list[bytes], parts: list[Cells], *, looked_up: int = -1) -> None:
    """Check all elements of several collections, or the sections that `looked_up` names need in each of them."""
    size = count = 0
    for cells in parts:
        part_bytes = cells.size_bytes if looked_up < 0 else _scattered_bytes(cells, looked_up)
        check_size(db, words, part_bytes, count=cells.count)
        if cells.count > FEW_ELEMENTS_MAX:
            size, count = size + part_bytes, count + cells.count
    check_size(db, words, size, count=count)


def check_ranks(db: Keyspace, words: list[bytes], cells: Cells, *, start: int, stop: int) -> None:
    """Check the elements of a list or a stream from the rank `start` to before `stop`."""
    if is_huge(db, cells):
        check_size(db, words, cells.bytes_in_ranks(start, stop), count=min(stop, cells.count) - start)


def check_count(db: Keyspace, words: list[bytes], cells: Cells, count: int) -> None:
    """Check some elements of average length."""
    if is_huge(db, cells):
        count = min(count, cells.count)
        check_size(db, words, cells.size_bytes * count // cells.count, count=count)


def check_scattered(db: Keyspace, words: list[bytes], cells: Cells, count: int) -> None:
    """Check elements of a hash, a set or a sorted set. Each may need a whole section of its own."""
    if not fits_scattered(db, cells, count):
        raise refusal(words)


def fits_scattered(db: Keyspace, cells: Cells, count: int) -> bool:
    """Return whether `check_scattered` passes."""
    if not is_huge(db, cells):
        return True
    count = min(count, cells.count)
    return db.fits(_scattered_bytes(cells, count), count=count) and db.limits.may_scatter(count)


def _scattered_bytes(cells: Cells, count: int) -> int:
    return min(count * max(sections.SECTION_BYTES_MAX, cells.size_bytes // max(cells.count, 1)), cells.size_bytes)


def check_named(db: Keyspace, key: bytes, kind: int, count: int) -> None:
    """Check the change of `count` cells of a key, each of which may copy a section. A key of another type passes."""
    if (
        count > FEW_ELEMENTS_MAX
        and not db.limits.may_scatter(count)
        and not db.fits_whole(key)
        and db.kind(key) == kind
    ):
        raise too_large("several commands with fewer elements each")
