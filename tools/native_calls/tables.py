"""The paths through rocksdict."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from respkv.errors import DamageError, StorageError
from respkv.storage.disk.tables import Tables, TablesOptions
from respkv.storage.row_keys import row_key
from respkv.versions.records import ABSENT, STAMP_BYTES
from tools.native_calls.paths import CallPath, calling, in_turn, raising, returning

_KEYS = [b"key:%d" % number for number in range(2000)]
_RECORD = random.Random(1).randbytes(100)
_SMALL_MEMORY = TablesOptions(write_buffer_bytes=64 << 10, block_cache_bytes=16 << 10)
"""The cache keeps the index blocks of deleted files until it is full, so a large one would look like a leak."""


def rocksdict_paths(folder: Path) -> Iterator[CallPath]:
    with closing(_filled(folder / "read")) as tables:
        yield from _cached_reads(tables)
        yield from _reads(tables)
    yield raising("get_many, closed tables", StorageError, tables.get_many, [(1, b"key")])
    with closing(_damaged(folder / "damaged")) as tables:
        yield from _damaged_reads(tables)
    with closing(Tables(folder / "written", _SMALL_MEMORY)) as tables:
        yield from _writes(tables)
        yield raising("open, tables in use", StorageError, Tables, folder / "written")._replace(calls_max=2000)
    with closing(Tables(folder / "read", is_read_only=True)) as tables:
        yield raising("write, read-only tables", StorageError, tables.write, [(1, b"key", _RECORD)])
    yield CallPath("open and close", lambda: Tables(folder / "read").close(), calls_max=1000)


def _filled(directory: Path) -> Tables:
    """Return tables whose rows are in one file, and not in the cache."""
    tables = Tables(directory)
    rng = random.Random(1)
    assert tables.write([(1, key, rng.randbytes(100)) for key in _KEYS])
    assert tables.write([(1, b"flushed", _RECORD), (1, b"deleted", None)])
    tables.write_out()
    return tables


def _damaged(directory: Path) -> Tables:
    _filled(directory).close()
    (path,) = directory.glob("*.sst")
    with path.open("r+b") as file:
        file.seek(100)
        file.write(b"\xff\x00" * 8)
    return Tables(directory)


def _cached_reads(tables: Tables) -> Iterator[CallPath]:
    get = partial(tables.get_cached, 1)
    absent = [b"absent:%d" % number for number in range(5000)]
    false_positive = next(key for key in absent if get(key) is None)
    yield in_turn("get_cached, absent row", get, [key for key in absent if get(key) == ABSENT])
    yield returning("get_cached, row that is not cached", None, get, b"flushed")
    yield returning("get_cached, false positive that is not cached", None, get, false_positive)
    tables.get_many([(1, key) for key in (b"flushed", b"deleted", false_positive)])
    yield returning("get_cached, cached row", _RECORD, get, b"flushed")
    yield returning("get_cached, cached false positive", ABSENT, get, false_positive)
    yield returning("get_cached, cached deletion", ABSENT, get, b"deleted")
    assert tables.write([(1, b"buffered", _RECORD), (1, _KEYS[0], None)])
    yield returning("get_cached, row in the write buffer", _RECORD, get, b"buffered")
    yield returning("get_cached, deletion in the write buffer", ABSENT, get, _KEYS[0])


def _reads(tables: Tables) -> Iterator[CallPath]:
    yield returning("get_many, rows", [_RECORD, _RECORD], tables.get_many, [(1, b"flushed"), (1, b"buffered")])
    yield returning("get_many, absent and deleted rows", [None, None], tables.get_many, [(1, b"no"), (1, b"deleted")])
    yield returning("get_raw, row", _RECORD, tables.get_raw, row_key(1, b"flushed"))
    yield returning("get_raw, absent row", None, tables.watermark)
    yield calling("scan, one page", partial(tables.scan, 1, first_hash=0, rows_max=2))
    yield returning("scan, empty partition", ([], None), partial(tables.scan, 2, first_hash=0, rows_max=2))
    yield calling("scan, backwards and abandoned", lambda: next(tables.raw_rows(1, backwards=True)))
    yield calling("delete_below", partial(tables.delete_below, bytes(STAMP_BYTES), range(1, 2), rows_max=2))
    yield calling("statistics", tables.statistics)
    yield calling("file_counts", tables.file_counts)
    yield calling("is_buffer_empty", tables.is_buffer_empty)


def _damaged_reads(tables: Tables) -> Iterator[CallPath]:
    key = min(_KEYS, key=partial(row_key, 1))
    yield returning("get_cached, damaged block", None, tables.get_cached, 1, key)
    yield raising("get_many, damaged block", DamageError, tables.get_many, [(1, key), (1, key), (1, b"flushed")])
    yield raising("get_raw, damaged block", DamageError, tables.get_raw, row_key(1, key))
    yield raising("scan, damaged block", DamageError, partial(tables.scan, 1, first_hash=0, rows_max=2))


def _writes(tables: Tables) -> Iterator[CallPath]:
    def write_and_flush() -> None:
        tables.write([(1, b"key", _RECORD)])
        tables.write_out()

    def write_and_purge() -> None:
        tables.write([(3, b"key", _RECORD)])
        tables.delete_ranges(b"\xff" * STAMP_BYTES, range(3, 4))
        tables.write_out()

    # The buffer is so small that RocksDB flushes and compacts all the time, and refuses some of the writes.
    yield in_turn("write, with stalls", lambda key: tables.write([(1, key, _RECORD), (2, key, None)]), _KEYS)
    # Each open file takes memory, so a compaction before each sample keeps the number of files the same.
    yield CallPath("write_out", write_and_flush, collect=tables.compact, calls_max=5000)
    yield CallPath("delete_ranges", write_and_purge, collect=tables.compact, calls_max=5000)
    yield CallPath("compact", tables.compact, calls_max=1000)
    yield calling("write_out, nothing to flush", tables.write_out)
