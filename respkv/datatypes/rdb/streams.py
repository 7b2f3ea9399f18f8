"""Converts streams to and from the format in which Redis saves them (see `encoding`). Pure.

A saved stream consists of, in this order:

- The number of nodes. For each node: the ID of its first entry, and a listpack.
- The number of entries and the last ID. Since Redis 7 also the first ID, the greatest deleted ID, and the number of
  entries that were ever added.
- The number of groups. For each group: its name and position, its pending entries, and its consumers, each with its
  pending IDs. Since Redis 8.8 also the IDs that XNACK has released.
- Since Redis 8.6, the producers that XADD IDMP remembers. respkv has no such option, so it does not read them.

A listpack begins with the number of its entries, the number of deleted ones, and the field names that entries share.
The entries follow, each with its difference from the first ID. An entry has either its own field names or only values,
and ends with the number of listpack elements that it takes.

The format cannot represent late entries (see `types.consumer_groups`). They are written as pending entries of the
consumer `respkv:late`. So Redis can claim them, and respkv delivers them again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice, repeat
from typing import Final, NamedTuple

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import NO_VERSION
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.rdb.encoding import STEP_BYTES, FileReader, Reader, length, string
from respkv.datatypes.rdb.listpacks import listpack, listpack_elements
from respkv.datatypes.types.consumer_groups import UNKNOWN, Consumer, Group, Pending, groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID, ID_BYTES, LAST_ID, NO_ID, pack_id, unpack_id
from respkv.datatypes.types.streams import LATE_PREFIX, Stream, StreamState
from respkv.errors import MalformedDumpError
from respkv.resp.budget import Budget
from respkv.resp.numbers import INTEGER_MAX
from respkv.resp.replies import blobs_in
from respkv.resp.writer import bulks

NODE_ENTRIES: Final = 100
"""How many entries Redis keeps in one node of a stream."""
HELD_IDS_MAX = 1 << 19
"""How many IDs are buffered while pending entries are grouped by consumer: 8 MB. More IDs take further passes."""
_PENDING_PER_STEP: Final = 4096
_MEMBERS_PER_STEP: Final = 200
_DELETED, _HAS_COMMON_NAMES = 1, 2
_WITH_COUNTERS: Final = 2
_WITH_ACTIVE_TIMES: Final = 3
_WITH_RELEASED: Final = 5
_NOBODY: Final = b""
"""The consumer of entries that XNACK has released. XPENDING of Redis shows this name for them, too."""
_LATE: Final = Consumer(b"respkv:late", 0, 0)
"""The made-up consumer of late entries. Its `seen_ms` of 0 distinguishes it from a real one with this name."""
_MODULUS: Final = 1 << 64
"""Converts negative numbers to unsigned 64 bits. Redis writes -1 if a group's read count is unknown."""


class GroupStart(NamedTuple):
    """The name of a group, and the position from which it continues."""

    group: bytes
    last_id: bytes
    read_count: int


def packed_stream(stream: Stream, known: CausalContext) -> Iterator[bytes]:
    """Yield a serialized stream in chunks. It has format version 2, which Redis 7.0 and later can read."""
    count, state = stream.length(), stream.state()
    yield length(-(-count // NODE_ENTRIES))
    first_id, start = NO_ID, FIRST_ID
    for _ in range(0, count, NODE_ENTRIES):
        entries = stream.entries(start, LAST_ID, count=NODE_ENTRIES)
        first_id, start = entries[0][0] if first_id == NO_ID else first_id, entries[-1][0] + b"\0"
        yield _pack_node(entries)
    groups = groups_of(stream)
    ids = b"".join(map(_pack_numbers, (stream.last_id(), first_id, state.deleted_id)))
    yield length(count) + ids + length(count + state.removed_count) + length(len(groups))
    for group in groups:
        yield from _pack_group(group, known)


def _pack_numbers(entry_id: bytes) -> bytes:
    return b"".join(map(length, unpack_id(entry_id)))


def _pack_node(entries: list[tuple[bytes, bytes]]) -> bytes:
    first_id = entries[0][0]
    first_milliseconds, first_sequence = unpack_id(first_id)
    words: list[bytes | int] = [len(entries), 0, 0, 0]
    for entry_id, fields in entries:
        milliseconds, sequence = unpack_id(entry_id)
        names_and_values = blobs_in(fields)
        count = len(names_and_values) // 2
        numbers = (0, _signed(milliseconds - first_milliseconds), _signed(sequence - first_sequence), count)
        words += (*numbers, *names_and_values, 2 * count + len(numbers))
    return string(first_id) + string(listpack(words))


def _signed(difference: int) -> int:
    """Wrap a difference to a signed 64-bit integer, as Redis does."""
    return difference if 0 <= difference <= INTEGER_MAX else (difference + _MODULUS // 2) % _MODULUS - _MODULUS // 2


def _pack_group(group: Group, known: CausalContext) -> Iterator[bytes]:
    late = [as_late(entry_id) for entry_id in group.late_ids(known) if group.find_pending(entry_id) is None]
    yield string(group.name) + _pack_numbers(group.position().last_id) + length(group.read_count() % _MODULUS)
    yield length(group.pending_count() + len(late))
    counts: Counter[bytes] = Counter()
    for some in _in_steps(iter(merge(group.pending(), late))):
        counts.update([each.consumer for each in some])
        yield b"".join([each.entry_id + _pack_time(each.delivered_ms) + length(each.deliveries_count) for each in some])
    consumers = group.consumers() + ([_LATE] if late and group.consumer(_LATE.name) is None else [])
    yield length(len(consumers))
    for batch in _batches_of(consumers, counts):
        yield from _pack_consumers(batch, counts, merge(group.pending(), late))


def _in_steps(pending: Iterator[Pending]) -> Iterator[list[Pending]]:
    while some := list(islice(pending, _PENDING_PER_STEP)):
        yield some


def _batches_of(consumers: list[Consumer], counts: Counter[bytes]) -> Iterator[list[Consumer]]:
    """Split consumers into batches of at most `HELD_IDS_MAX` pending entries, not counting each first consumer's."""
    start = held_count = 0
    for index in range(1, len(consumers)):
        held_count += counts[consumers[index].name]
        if held_count > HELD_IDS_MAX:
            yield consumers[start:index]
            start, held_count = index, 0
    if consumers:
        yield consumers[start:]


def _pack_consumers(batch: list[Consumer], counts: Counter[bytes], pending: Iterable[Pending]) -> Iterator[bytes]:
    """Yield consumers with their IDs, in one pass over the pending entries. Only the first one is not buffered."""
    packed = {
        each.name: bytearray(string(each.name) + _pack_time(each.seen_ms) + length(counts[each.name])) for each in batch
    }
    first = packed[batch[0].name]
    for each in pending:
        if each.consumer in packed:
            packed[each.consumer] += each.entry_id
            if len(first) >= STEP_BYTES:
                yield bytes(first)
                first.clear()
    yield from map(bytes, packed.values())


def _pack_time(milliseconds: int) -> bytes:
    return milliseconds.to_bytes(8, "little", signed=True)


def _detached() -> Stream:
    stream = Stream(Cells(is_ordered=True))
    stream.version, stream.context = NO_VERSION, CausalContext()
    return stream


def read_stream(reader: Reader, version: int) -> Stream:
    """Decode a stream that belongs to no key, for the caller to copy into a key."""
    stream = _detached()
    for _ in range(reader.length()):
        for entry_id, fields in _entries_in(reader.string(), reader.elements(listpack_elements), reader.budget):
            stream.put(entry_id, fields)
    stream.set_state(_read_state(reader, version, count=len(stream), newest_id=stream.last_id()))
    for _ in range(reader.length()):
        _read_group(reader, stream, version)
    return stream


def _read_state(reader: Reader, version: int, *, count: int, newest_id: bytes) -> StreamState:
    """Read what follows the entries, given their number and the last ID among them."""
    saved_count, last_id = reader.length(), _read_id(reader)
    if saved_count != count or newest_id > last_id:
        raise MalformedDumpError
    deleted_id, added_count = NO_ID, count
    if version >= _WITH_COUNTERS:
        _read_id(reader)
        deleted_id, added_count = _read_id(reader), reader.length()
    return StreamState(last_id, deleted_id, max(added_count - count, 0))


def _read_id(reader: Reader) -> bytes:
    return pack_id(reader.length(), reader.length())


def _entries_in(first_id: bytes, words: list[bytes], budget: Budget) -> Iterator[tuple[bytes, bytes]]:
    """Yield (ID, fields) of the entries in a node. Damaged words may also raise IndexError or ValueError."""
    first_milliseconds, first_sequence = unpack_id(first_id)
    at = _end_of_words(words, 3, int(words[2]))
    names = words[3:at]
    names_bytes = sum(map(len, names))
    at += 1  # A zero ends the names.
    while at < len(words):
        flags, milliseconds, sequence = int(words[at]), int(words[at + 1]), int(words[at + 2])
        if flags & _HAS_COMMON_NAMES:
            budget.spend(names_bytes)
            end = _end_of_words(words, at + 3, len(names))
            fields = [each for pair in zip(names, words[at + 3 : end], strict=True) for each in pair]
        else:
            end = _end_of_words(words, at + 4, 2 * int(words[at + 3]))
            fields = words[at + 4 : end]
        if not fields:
            raise MalformedDumpError
        at = end + 1  # The last element is only needed to read backwards.
        if not flags & _DELETED:
            yield (
                pack_id((first_milliseconds + milliseconds) % _MODULUS, (first_sequence + sequence) % _MODULUS),
                bulks(fields),
            )


def _end_of_words(words: list[bytes], start: int, count: int) -> int:
    """Return the index after `count` words from `start`, checking that another word follows. `count` is untrusted."""
    if count < 0 or start + count >= len(words):
        raise MalformedDumpError
    return start + count


def _read_group(reader: Reader, stream: Stream, version: int) -> None:
    start = _read_start(reader, version)
    group = Group(stream, start.group)
    group.start(start.last_id, start.read_count)
    pending: dict[bytes, tuple[int, int]] = {}
    for _ in range(reader.length()):
        entry_id = reader.take(ID_BYTES)
        pending[entry_id] = _read_time(reader), reader.length()
    for _ in range(reader.length()):
        consumer = _read_consumer(reader, version)
        if _is_late(consumer):
            for _ in range(reader.length()):
                group.put_late(reader.take(ID_BYTES))
            continue
        group.put_consumer(consumer)
        for _ in range(reader.length()):
            entry_id = reader.take(ID_BYTES)
            group.put_pending(Pending(entry_id, reader.budget.keep(consumer.name), *pending[entry_id]))
    for _ in range(reader.length() if version >= _WITH_RELEASED else 0):
        entry_id = reader.take(ID_BYTES)
        if group.consumer(_NOBODY) is None:
            group.put_consumer(Consumer(_NOBODY, 0, UNKNOWN))
        group.put_pending(Pending(entry_id, _NOBODY, *pending[entry_id]))


def _read_start(reader: Reader, version: int) -> GroupStart:
    name, last_id = reader.string(), _read_id(reader)
    read_count = reader.length() if version >= _WITH_COUNTERS else UNKNOWN
    return GroupStart(name, last_id, read_count if read_count <= INTEGER_MAX else UNKNOWN)


def _read_consumer(reader: Reader, version: int) -> Consumer:
    name, seen_ms = reader.string(), _read_time(reader)
    return Consumer(name, seen_ms, _read_time(reader) if version >= _WITH_ACTIVE_TIMES else seen_ms)


def _is_late(consumer: Consumer) -> bool:
    return (consumer.name, consumer.seen_ms) == (_LATE.name, _LATE.seen_ms)


def _read_time(reader: Reader) -> int:
    return int.from_bytes(reader.take(8), "little", signed=True)


# --- a stream of any length, as the cells that a restore writes


def read_cells(reader: FileReader, version: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the cells of what `read_stream` would return. All IDs have to be in order, as Redis saves them."""
    count, newest_id = 0, NO_ID
    for _ in range(reader.length()):
        for entry_id, fields in _entries_in(reader.string(), reader.elements(listpack_elements), reader.budget):
            if entry_id <= newest_id:
                raise MalformedDumpError
            count, newest_id = count + 1, entry_id
            yield entry_id, fields
    state = _read_state(reader, version, count=count, newest_id=newest_id)
    starts: list[GroupStart] = []
    for _ in range(reader.length()):
        starts.append(_read_start(reader, version))
        yield from cells_of_group(starts[-1].group, _read_members(reader, version))
    yield from last_cells(state, starts, entries_count=count)


def _read_members(reader: FileReader, version: int) -> Iterator[Consumer | Pending]:
    """Yield the consumers and the pending entries of a group.

    The owner of a pending entry is found by merging the lists of IDs of all consumers, each with a reader of its own.
    """
    listed, owned = reader.fork(), list[Iterator[tuple[bytes, bytes]]]()
    for _ in range(reader.length()):
        reader.skip(ID_BYTES + 8)
        reader.length()
    has_nobody = False
    for _ in range(reader.length()):
        consumer, count = _read_consumer(reader, version), reader.length()
        owned.append(zip(map(reader.fork().take, repeat(ID_BYTES, count)), repeat(consumer.name)))
        reader.skip(count * ID_BYTES)
        has_nobody |= consumer.name == _NOBODY
        if not _is_late(consumer):
            yield consumer
    released_count = reader.length() if version >= _WITH_RELEASED else 0
    reader.skip(released_count * ID_BYTES)
    if released_count and not has_nobody:
        yield Consumer(_NOBODY, 0, UNKNOWN)
    owners = merge(*owned)
    owner, previous_id = next(owners, None), b""
    for _ in range(listed.length()):
        entry = Pending(listed.take(ID_BYTES), _NOBODY, _read_time(listed), listed.length())
        if entry.entry_id <= previous_id:
            raise MalformedDumpError
        previous_id = entry.entry_id
        if owner is not None and owner[0] == entry.entry_id:
            yield entry._replace(consumer=owner[1])
            owner = next(owners, None)
        elif released_count:
            yield entry
    if owner is not None:
        raise MalformedDumpError


def without_entries(cells: Iterable[tuple[bytes, ...]]) -> tuple[Stream, StreamState]:
    """Return a stream that has the groups of these cells, and to which XADD can add their entries.

    The second result is the state that the stream needs afterwards, but its `removed_count` counts all entries.
    """
    stream, count, newest_id = _detached(), 0, NO_ID
    late: list[bytes] = []
    for name, value in cells:
        if name >= FIRST_ID:
            count, newest_id = count + 1, max(newest_id, name)
        elif name.startswith(LATE_PREFIX):
            late.append(name)
        else:
            stream.put(name, value)
    # Write late marks as pending entries now, because a dump leaves out a mark whose entry is missing.
    for group in groups_of(stream):
        for entry_id in group.marked_among(late):
            group.put_consumer(_LATE)
            group.put_pending(as_late(entry_id))
    state = stream.state()
    state = StreamState(max(state.last_id, newest_id), state.deleted_id, state.removed_count + count)
    stream.set_state(StreamState(removed_count=state.removed_count))
    return stream, state


def as_late(entry_id: bytes) -> Pending:
    """Return the pending entry that represents a late entry in a payload."""
    return Pending(entry_id, _LATE.name, 0, 0)


def cells_of_group(name: bytes, members: Iterator[Consumer | Pending]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the cells of the consumers and the pending entries of a group."""
    while some := list(islice(members, _MEMBERS_PER_STEP)):
        group = Group(_detached(), name)
        for member in some:
            if isinstance(member, Consumer):
                if not _is_late(member):
                    group.put_consumer(member)
            elif member[1:] == (_LATE.name, 0, 0):
                group.put_late(member.entry_id)
            else:
                group.put_pending(member)
        yield from group.stream.values().items()


def last_cells(state: StreamState, starts: list[GroupStart], *, entries_count: int) -> Iterable[tuple[bytes, bytes]]:
    """Return the cell with the stream's state, then the cells that create the groups. They must be written last."""
    stream = _detached()
    # `Group.start` caps the read count at the number of added entries. This stream has none, so count them as removed.
    stream.set_state(state._replace(removed_count=state.removed_count + entries_count))
    for start in starts:
        Group(stream, start.group).start(start.last_id, start.read_count)
    stream.set_state(state)
    return sorted(stream.values().items())
