"""Commands on Bloom filters. Their replies and errors are those of the module of Redis."""

from __future__ import annotations

from typing import Any, Final

from respkv.commands.shared.gathering import check_named
from respkv.commands.shared.options import parse_options
from respkv.datatypes.kinds.filters import FILTER_KIND
from respkv.datatypes.rdb.filters import packed_header, read_header
from respkv.datatypes.types.filter_layers import (
    DEFAULT_CAPACITY,
    DEFAULT_ERROR_RATE,
    DEFAULT_EXPANSION,
    DEFAULT_LAYER,
    EXPANSION_MAX,
    TOO_LARGE,
    Layer,
    first_layer,
)
from respkv.datatypes.types.filters import FILTER_PIECE_BYTES, Batch, Filter
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH, WRITE
from respkv.errors import ArgumentCountError, ClientError, MalformedDumpError, error_from
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MAX, parse_double, parse_integer
from respkv.resp.writer import OK, ZERO, array, boolean, bulk, integer, mapping, simple

CHUNK_BYTES_MAX: Final = 256 << 10
"""The largest chunk that BF.SCANDUMP returns. BF.LOADCHUNK writes such a chunk in a few milliseconds."""
_FILTER_BYTES: Final = 32
_LAYER_BYTES: Final = 64
"""The overhead of a filter and of each layer that Redis adds to the `Size` of BF.INFO."""
_NOT_FOUND: Final = "not found"
_BAD_DATA: Final = "received bad data"
_FULL: Final = ClientError("non scaling filter is full")
_AT_LIMIT: Final = ClientError(f"the filter is full: {TOO_LARGE}")


def _bare_error(text: str) -> ClientError:
    """Return one of the errors that Redis sends without ERR."""
    return error_from(b"-" + text.encode())


def _existing(db: Keyspace, key: bytes) -> Filter:
    part = db.read(key, FILTER_KIND)
    if part is None:
        raise ClientError(_NOT_FOUND)
    return part


# --- creating and adding


@write_command(
    "BF.RESERVE key error_rate:double capacity:integer [EXPANSION expansion:integer] [NONSCALING]",
    flags="write denyoom fast",
    group="bf",
    access=WRITE,
    event="bloom.reserve",
)
def bf_reserve(db: Keyspace, words: list[bytes]) -> bytes:
    """Sets up an empty Bloom filter for a given capacity and rate of false positives."""
    if len(words) > 7:
        raise ArgumentCountError(words[0])
    error_rate = parse_double(words[2], "bad error rate")
    if not 0 < error_rate < 1:
        raise ClientError("(0 < error rate range < 1) ")
    capacity = parse_integer(words[3], "bad capacity")
    if capacity <= 0:
        raise ClientError("(capacity should be larger than 0)")
    expansion = _reserved_expansion(words[4:])
    if db.read(words[1], FILTER_KIND) is not None:
        raise ClientError("item exists")
    layer = first_layer(capacity, error_rate, expansion=expansion)
    db.write(words[1], FILTER_KIND).count_items(layer, 0, is_merged=db.rules.merges_writes)
    return OK


def _reserved_expansion(words: list[bytes]) -> int:
    """Parse the options of BF.RESERVE, and return the expansion: 0 for a filter that does not grow.

    Unlike Redis, this refuses unknown words, because a typo would go unnoticed.
    """
    options = parse_options(
        words,
        {b"EXPANSION": lambda word: parse_integer(word, "bad expansion"), b"NONSCALING": None},
        error=lambda word: ClientError("no expansion" if word.upper() == b"EXPANSION" else "syntax error"),
    )
    if len(options) == 2:
        raise _bare_error("Nonscaling filters cannot expand")
    expansion: int = options.get(b"EXPANSION", DEFAULT_EXPANSION)
    if expansion < 1:
        raise ClientError("expansion should be greater or equal to 1")
    if expansion > EXPANSION_MAX:
        raise ClientError("bad expansion")
    return 0 if b"NONSCALING" in options else expansion


def _add(db: Keyspace, key: bytes, items: list[bytes], *, part: Filter | None, first: Layer) -> list[bytes]:
    """Add items to the filter `part`, or create one with the layer `first`.

    Returns a reply for each item, up to the first one that finds the filter full.
    """
    layers = {first: 0} if part is None else part.layers()
    batch = Batch(FILTER_KIND.empty if part is None else part, layers)
    replies: list[bytes] = []
    for item in items:
        is_new = batch.add(item)
        if is_new is None:
            replies.append((_AT_LIMIT if next(reversed(layers)).expansion else _FULL).reply())
            break
        replies.append(boolean(is_new, db.resp))
    if batch.added:
        check_named(db, key, FILTER_KIND.code, batch.changed_bytes // FILTER_PIECE_BYTES)
        batch.write(db.write(key, FILTER_KIND), is_merged=db.rules.merges_writes)
        db.unions.note_written(batch.changed_bytes)
    return replies


@write_command("BF.ADD key item", flags="write denyoom fast", group="bf", access=BOTH, event="bloom.add")
def bf_add(db: Keyspace, words: list[bytes]) -> bytes:
    """Records an item in a Bloom filter, and tells whether it was new. A missing filter gets default sizes."""
    (reply,) = _add(db, words[1], words[2:], part=db.read(words[1], FILTER_KIND), first=DEFAULT_LAYER)
    if reply.startswith(b"-"):
        raise error_from(reply)
    return reply


@write_command("BF.MADD key item ...", flags="write denyoom", group="bf", access=BOTH, event="bloom.add")
def bf_madd(db: Keyspace, words: list[bytes]) -> bytes:
    """Does a BF.ADD for each item, and replies with the list of results."""
    return array(_add(db, words[1], words[2:], part=db.read(words[1], FILTER_KIND), first=DEFAULT_LAYER))


@write_command(
    "BF.INSERT key [CAPACITY capacity:integer] [ERROR error:double] [EXPANSION expansion:integer] [NOCREATE] "
    "[NONSCALING] ITEMS item ...",
    flags="write denyoom",
    group="bf",
    access=BOTH,
    event="bloom.add",
)
def bf_insert(db: Keyspace, words: list[bytes]) -> bytes:
    """Works like BF.MADD, with options that size a missing filter or forbid creating it."""
    options, items = _parse_insert(words)
    capacity, error_rate = options.get(b"CAPACITY", DEFAULT_CAPACITY), options.get(b"ERROR", DEFAULT_ERROR_RATE)
    expansion = options.get(b"EXPANSION", DEFAULT_EXPANSION)
    if capacity < 1 or not 0 < error_rate < 1 or not 0 < expansion <= EXPANSION_MAX:
        raise _bare_error("Bad argument received")
    part = _existing(db, words[1]) if b"NOCREATE" in options else db.read(words[1], FILTER_KIND)
    first = DEFAULT_LAYER
    if part is None:
        first = first_layer(capacity, error_rate, expansion=0 if b"NONSCALING" in options else expansion)
    return array(_add(db, words[1], items, part=part, first=first))


_NUMBERS_OF_INSERT: Final = {b"CAPACITY": "Bad capacity", b"ERROR": "Bad error rate", b"EXPANSION": "Bad expansion"}


def _parse_insert(words: list[bytes]) -> tuple[dict[bytes, Any], list[bytes]]:
    """Return the options and the items."""
    options: dict[bytes, Any] = {}
    place = 2
    while place < len(words) - 1:
        name = words[place].upper()
        place += 1
        if name == b"ITEMS":
            return options, words[place:]
        if name in {b"NOCREATE", b"NONSCALING"}:
            options[name] = None
        elif name in _NUMBERS_OF_INSERT:
            try:
                options[name] = parse_double(words[place]) if name == b"ERROR" else parse_integer(words[place])
            except ClientError:
                raise _bare_error(_NUMBERS_OF_INSERT[name]) from None
            place += 1
        else:
            raise _bare_error("Unknown argument received")
    raise ArgumentCountError(words[0])


# --- reading


def _look_up(db: Keyspace, key: bytes, items: list[bytes]) -> list[bytes]:
    """Return a reply for each item. As in Redis, a key of another type counts as an empty filter."""
    part = db.read(key, FILTER_KIND) if db.kind(key) in {0, FILTER_KIND.code} else None
    batch = None if part is None else Batch(part, part.layers())
    return [boolean(batch is not None and batch.has(item), db.resp) for item in items]


@key_command("BF.EXISTS key item", flags="readonly fast", group="bf")
def bf_exists(db: Keyspace, words: list[bytes]) -> bytes:
    """Replies 0 if a Bloom filter has certainly not seen an item, and 1 if it probably has."""
    return _look_up(db, words[1], words[2:])[0]


@key_command("BF.MEXISTS key item ...", flags="readonly", group="bf")
def bf_mexists(db: Keyspace, words: list[bytes]) -> bytes:
    """Does a BF.EXISTS for each item, and replies with the list of results."""
    return array(_look_up(db, words[1], words[2:]))


@key_command("BF.CARD key", flags="readonly fast", group="bf", since="2.4.4")
def bf_card(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns how many items were new when they were added to a Bloom filter."""
    part = db.read(words[1], FILTER_KIND)
    return ZERO if part is None else integer(sum(part.layers().values()))


@key_command("BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]", flags="readonly fast", group="bf")
def bf_info(db: Keyspace, words: list[bytes]) -> bytes:
    """Shows a Bloom filter's capacity, size, layers, item count and expansion, or one of these."""
    if len(words) > 3:
        raise ArgumentCountError(words[0])
    layers = _existing(db, words[1]).layers()
    expansion = next(reversed(layers)).expansion
    fields = {
        b"CAPACITY": ("Capacity", integer(min(sum(layer.capacity for layer in layers), INTEGER_MAX))),
        b"SIZE": ("Size", integer(_FILTER_BYTES + sum(_LAYER_BYTES + layer.size_bytes for layer in layers))),
        b"FILTERS": ("Number of filters", integer(len(layers))),
        b"ITEMS": ("Number of items inserted", integer(sum(layers.values()))),
        b"EXPANSION": ("Expansion rate", integer(expansion) if expansion else db.nil),
    }
    if len(words) == 2:
        return mapping([(simple(name), value) for name, value in fields.values()], db.resp)
    if words[2].upper() not in fields:
        raise _bare_error("Invalid information value")
    name, value = fields[words[2].upper()]
    return array([value]) if db.resp == 2 else mapping([(simple(name), value)], db.resp)


# --- copying in chunks. A cursor is 1 more than an offset in the bytes of all layers.


def _place_of(part: Filter, offset: int) -> tuple[Layer, int] | None:
    """Return the layer that contains an offset into the bytes of all layers, and the offset within that layer."""
    for layer in part.layers():
        if 0 <= offset < layer.size_bytes:
            return layer, offset
        offset -= layer.size_bytes
    return None


@key_command("BF.SCANDUMP key iterator:integer", flags="readonly", group="bf", needs_leader=True)
def bf_scandump(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns a chunk of a Bloom filter, and the iterator for the next one. The first and the last iterator are 0."""
    part = _existing(db, words[1])
    try:
        cursor = parse_integer(words[2])
    except ClientError:
        raise _bare_error("Second argument must be numeric") from None
    if not cursor:
        return array([integer(1), bulk(packed_header(part.layers()))])
    place = _place_of(part, cursor - 1)
    if place is None:
        return array([ZERO, bulk(b"")])
    layer, start = place
    chunk = part.read_bits(layer, start, min(start + CHUNK_BYTES_MAX, layer.size_bytes))
    return array([integer(cursor + len(chunk)), bulk(chunk)])


@write_command(
    "BF.LOADCHUNK key iterator:integer data", flags="write denyoom", group="bf", access=WRITE, event="restore"
)
def bf_loadchunk(db: Keyspace, words: list[bytes]) -> bytes:
    """Restores a chunk that BF.SCANDUMP has returned. Bits that the filter has already stay set."""
    key, cursor, chunk = words[1], parse_integer(words[2], "Second argument must be numeric"), words[3]
    if cursor == 1 and not db.exists(key):
        try:
            layers = read_header(chunk)
        except MalformedDumpError:
            raise ClientError(_BAD_DATA) from None
        created = db.write(key, FILTER_KIND)
        for layer, count in layers.items():
            created.count_items(layer, count, is_merged=db.rules.merges_writes)
        return OK
    part = _existing(db, key)
    if cursor <= 0 or cursor < len(chunk):
        raise ClientError(_BAD_DATA)
    place = _place_of(part, cursor - len(chunk) - 1)
    if place is None:
        raise ClientError("invalid offset - no link found")
    layer, start = place
    if start + len(chunk) > layer.size_bytes:
        raise ClientError("invalid chunk - Too big for current filter")
    db.write(key, FILTER_KIND).unite_bits(layer, start, chunk)
    return OK
