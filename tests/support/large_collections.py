"""A large collection of every type on real nodes, and what their tables hold of such collections."""

from __future__ import annotations

from random import Random

from respkv.datatypes.collection import open_record
from respkv.datatypes.elements.units import rows_in_page
from respkv.storage.disk.tables import Tables
from respkv.storage.freeze import (
    DROPPED_PARTITION,
    SECTIONS_PARTITION,
    UNITS_PARTITION,
    has_records,
)
from respkv.storage.paged_rows import is_root, page_rows, whole_record
from tools.cluster.harness import wait_until
from tools.cluster.wire import errors_in

COUNT = 600
YEAR_2100_MS = 4_102_444_800_000
KEYS = (b"list", b"hash", b"expiring", b"set", b"zset", b"stream", b"bits", b"filter", b"document")


def run(node, commands):
    with node.connect(timeout_s=60) as wire:
        replies = wire.ask_all(commands)
    assert errors_in(replies) == []
    return replies


def _pairs(numbers, first, second):
    return [word for number in numbers for word in (first(number), second(number))]


def fill(node):
    """Write all of `KEYS`."""
    numbers = range(1, COUNT + 1)
    fields = _pairs(numbers, "f{}".format, str)
    run(
        node,
        [
            ("RPUSH", "list", *numbers),
            ("HSET", "hash", *fields),
            ("HSET", "expiring", *fields),
            ("HPEXPIREAT", "expiring", YEAR_2100_MS, "FIELDS", COUNT // 2, *fields[::4]),
            ("SADD", "set", *numbers),
            ("ZADD", "zset", *_pairs(numbers, lambda number: -number, "m{}".format)),
            *[("XADD", "stream", f"{number}-1", "f", number) for number in numbers],
            ("XGROUP", "CREATE", "stream", "group", 0),
            ("XREADGROUP", "GROUP", "group", "reader", "COUNT", COUNT // 2, "STREAMS", "stream", ">"),
            *[("SETBIT", "bits", number * 32_771, 1) for number in numbers[:300]],
            ("BF.RESERVE", "filter", "0.001", 300_000),
            ("BF.MADD", "filter", *numbers),
            ("JSON.SET", "document", "$", "{}"),
            *[("JSON.SET", "document", f"$.f{number}", number) for number in numbers[-300:]],
        ],
    )


def change(node, number):
    """Add to and remove from each of `KEYS`. Each call needs a higher number, from 1 on."""
    new = COUNT + number
    run(
        node,
        [
            ("RPUSH", "list", new),
            ("LPOP", "list"),
            ("HINCRBY", "hash", "f500", 1),
            ("HDEL", "hash", f"f{number}"),
            ("HPEXPIREAT", "expiring", YEAR_2100_MS - number, "FIELDS", 1, f"f{number}"),
            ("SREM", "set", number),
            ("ZADD", "zset", "-300.5", f"m{new}"),
            ("ZPOPMIN", "zset"),
            ("XADD", "stream", f"{new}-1", "f", new),
            ("XACK", "stream", "group", f"{number}-1"),
            ("SETBIT", "bits", new, 1),
            ("BF.ADD", "filter", new),
            ("JSON.NUMINCRBY", "document", "$.f500", 1),
        ],
    )


def read(node):
    """Return all elements of `KEYS`."""
    names = [f"f{number}" for number in range(1, COUNT + 1)]
    reads = {
        "list": ("LRANGE", "list", 0, -1),
        "hash": ("HMGET", "hash", *names),
        "fields": ("HLEN", "hash"),
        "deadlines": ("HPEXPIRETIME", "expiring", "FIELDS", COUNT, *names),
        "set": ("SORT_RO", "set"),
        "zset": ("ZRANGE", "zset", "-inf", "+inf", "BYSCORE", "WITHSCORES"),
        "stream": ("XRANGE", "stream", "-", "+"),
        "pending": ("XPENDING", "stream", "group"),
        "bits": ("BITCOUNT", "bits"),
        "filter": ("BF.MEXISTS", "filter", *range(2 * COUNT)),
        "document": ("JSON.GET", "document"),
    }
    return dict(zip(reads, run(node, list(reads.values())), strict=True))


def freeze(cluster):
    """Wait until the tables have all earlier writes. Each node must hold all keys, and have a memtable of 1 MB."""
    segments = [path for node in cluster.running for path in node.folder.glob("log/*.seg")]

    def is_frozen():
        run(cluster.running[0], [("SET", "filler", Random(1).randbytes(400_000)), ("DEL", "filler")])
        return not any(path.exists() for path in segments)

    wait_until("the log is replaced", is_frozen, every_s=0.2)


class StoredRows:
    """What the tables of a stopped node have of large collections."""

    def __init__(self, folder):
        tables = Tables(folder / "tables", is_read_only=True)
        rows = list(tables.rows(0, UNITS_PARTITION + 1))
        tables.close()
        self.roots = {key: record for number, key, record in rows if has_records(number) and is_root(record)}
        self.units = {int.from_bytes(key, "big"): content for number, key, content in rows if number == UNITS_PARTITION}
        self.earlier_count = sum(
            number < DROPPED_PARTITION and bool(number & SECTIONS_PARTITION) for number, *_ in rows
        )
        """The sections of formats before 8."""
        self.has_format_8 = any(number >= DROPPED_PARTITION for number, *_ in rows)

    def numbers_of(self, key):
        """Return the numbers of the pages of a root, and of the units that these list."""
        pages = page_rows(self.roots[key])
        return pages, [number for page in pages for number in rows_in_page(self.units[page])]

    def listed(self):
        """Return the numbers of all rows to which the roots refer."""
        return {number for key in self.roots for some in self.numbers_of(key) for number in some}

    def elements_of(self, key):
        """Return how many elements a root has, after reading all."""
        return open_record(whole_record(self.roots[key], lambda _, row: self.units[int.from_bytes(row, "big")])).count()
