"""Writes a point-in-time snapshot (a cut) into an RDB file."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from respkv.backup.cut import ConsistentCut
from respkv.backup.export import entries_of
from respkv.config.index_definitions import IndexDefinitions
from respkv.copying.reporter import Reporter
from respkv.copying.tally import ONLY_NEWEST, Tally
from respkv.datatypes.rdb import files
from respkv.errors import RespkvError
from respkv.search.alterations import widened
from respkv.storage.disk.files import replace_file

ONLY_VISIBLE_TYPE: Final = "concurrent writes gave it several types, and only the one that TYPE shows was taken"


class NoKeysError(RespkvError):
    """A backup with `needs_keys` has found no keys, and has left the file unchanged."""


def write_cut(
    cut: ConsistentCut, path: Path, tally: Tally, reporter: Reporter, *, saved_by: str = "", needs_keys: bool = False
) -> None:
    """Write the cut to `path`, replacing that file atomically.

    For SAVE, `saved_by` is the id of the node. Raises NoKeysError, OSError, and what reading the cut raises.
    """
    # The scratch file is beside the result, because the folder for temporary files may be in memory.
    with (
        tempfile.TemporaryFile(dir=path.parent) as scratch,
        reporter.progress_bar("saving", total=len(cut.ring.partitions)) as show,
    ):

        def records() -> Iterator[bytes]:
            if saved_by:
                yield files.packed_author(saved_by)
            yield from map(files.packed_linearizable, cut.ring.linearizable)
            yield from _libraries(cut, tally)
            yield from map(files.packed_index, _indexes(cut.config.indexes))
            database = None
            for entries in entries_of(cut, scratch):
                if entries.database != database:
                    database = entries.database
                    tally.enter(database)
                    yield files.packed_database(database)
                yield from entries.records
                tally.count += entries.count
                tally.skip_streams(entries.change_streams)
                for key in entries.with_siblings:
                    tally.fail_in_part(key, ONLY_NEWEST)
                for key in entries.with_hidden_types:
                    tally.fail_in_part(key, ONLY_VISIBLE_TYPE)
                show(completed=entries.partition, said=f"{tally.count} keys")
            if needs_keys and not tally.count:
                raise NoKeysError

        replace_file(path, files.packed_file(records()))
    tally.enter(0)


def _indexes(definitions: IndexDefinitions) -> Iterator[files.Index]:
    additions, aliases = definitions.additions(), definitions.aliases()
    for database, name, _, words in definitions.defined():
        own = tuple([alias for (number, alias), index in aliases.items() if (number, index) == (database, name)])
        yield files.Index(name, widened(name, words, additions.get((database, name), [])), database, own)


def _libraries(cut: ConsistentCut, tally: Tally) -> Iterator[bytes]:
    for name, text in cut.libraries().items():
        if text is None:
            tally.fail_in_part(f"the library {name}".encode(), "none of the nodes had its text")
        else:
            yield files.packed_library(text)
