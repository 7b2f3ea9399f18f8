"""Commands on the entries of streams. Those on consumer groups are in `groups`, and XREAD is in `reads`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from respkv.commands.shared.elements import keeps_few
from respkv.commands.shared.gathering import check_ranks, check_size, is_huge, reach, refusal
from respkv.commands.shared.options import options_in, parse_options
from respkv.commands.streams.references import ACKED, DELREF, MODE_SYNTAX, MODES, References
from respkv.datatypes.elements import sections
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.rdb.streams import NODE_ENTRIES
from respkv.datatypes.types.consumer_groups import Group, Pending
from respkv.datatypes.types.entry_ids import (
    FIRST_ID,
    LAST_ID,
    NO_ID,
    PART_MAX,
    format_id,
    id_after,
    id_before,
    new_id,
    pack_id,
    unpack_id,
)
from respkv.datatypes.types.streams import Stream, StreamState
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import EITHER, WRITE
from respkv.errors import ArgumentCountError, ClientError, SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import EMPTY_ARRAY, OK, ZERO, array, bulk, bulks, integer, null_array

_TRIM = "<MAXLEN | MINID> [= | ~] threshold [LIMIT count:integer]"
TRIMMED_MAX: Final = 100 * NODE_ENTRIES
"""An inexact trim removes no more than this, unless LIMIT says otherwise."""
ACKNOWLEDGING: Final = "XPENDING with a count, and XACK, until fewer entries are pending"
FEWER_IDS: Final = "several commands with fewer IDs each"
ID_BYTES_MAX: Final = 127
_INVALID_ID: Final = "Invalid stream ID specified as stream command argument"


def existing_stream(db: Keyspace, key: bytes, text: str = "no such key") -> Stream:
    """Return a stream that has to exist. `text` is the error otherwise."""
    entries = db.read(key, STREAM_KIND)
    if entries is None:
        raise ClientError(text)
    return entries


# --- what fits in memory


def check_entries(
    db: Keyspace, words: list[bytes], stream: Stream, *, first: bytes, last: bytes, count: int, left: bool = True
) -> None:
    """Refuse the command if what `Stream.entries` would return does not fit in memory."""
    if is_huge(db, stream.cells):
        start, stop = stream.ranks(first, last, count=count, left=left)
        check_ranks(db, words, stream.cells, start=start, stop=stop)


def check_some_entries(db: Keyspace, words: list[bytes], stream: Stream, ids: list[bytes], *, count: int = 0) -> None:
    """Refuse the command if the entries with these IDs, or `count` of them, do not fit in memory.

    Each counts with the average length of the entries from the lowest ID to the highest. The average of all cells
    would be too low, because it includes those of groups.
    """
    if len(ids) > 1 and is_huge(db, stream.cells):
        start, stop = stream.ranks(min(ids), max(ids))
        count = min(count or len(ids), len(ids), stop - start)
        if count:
            check_size(db, words, stream.cells.bytes_in_ranks(start, stop) * count // (stop - start), count=count)


def check_pending(db: Keyspace, words: list[bytes], group: Group) -> None:
    """Refuse the command if the pending entries of a group do not fit in memory."""
    if is_huge(db, group.stream.cells):
        start, stop = group.pending_ranks()
        check_ranks(db, words, group.stream.cells, start=start, stop=stop)


def searched_pending(
    db: Keyspace, words: list[bytes], group: Group, *, first: bytes, last: bytes, consumer: bytes | None = None
) -> Iterator[Pending]:
    """Yield pending entries, and refuse the command once it has looked at more than fit in memory."""
    cells, reached = group.stream.cells, last
    if is_huge(db, cells):
        start, stop = group.pending_ranks(first, last)
        size = cells.bytes_in_ranks(start, stop)
        if not db.fits(size, count=stop - start):
            reached = group.stream.id_at(start + (stop - start) * db.limits.gathered_bytes_max // size)
    yield from group.pending(first, reached) if consumer is None else group.pending_of(consumer, first, reached)
    if reached < last:
        raise refusal(words)


# --- IDs


def parse_id(word: bytes, *, sequence: int = 0) -> bytes:
    """Parse an ID. `sequence` stands for a missing second part."""
    milliseconds, dash, rest = word.partition(b"-")
    if len(word) > ID_BYTES_MAX:
        raise ClientError(_INVALID_ID)
    return pack_id(_parse_part(milliseconds), _parse_part(rest) if dash else sequence)


def _parse_part(word: bytes) -> int:
    digits = word.removeprefix(b"+")
    number = int(digits) if digits.isdigit() else PART_MAX + 1
    if number > PART_MAX:
        raise ClientError(_INVALID_ID)
    return number


def parse_range_id(word: bytes, *, is_end: bool = False) -> bytes:
    """Parse the ID at which a range begins or ends. After a bracket it does not belong to the range."""
    if word in {b"-", b"+"}:
        return NO_ID if word == b"-" else LAST_ID
    entry_id = parse_id(word.removeprefix(b"("), sequence=PART_MAX if is_end else 0)
    if not word.startswith(b"("):
        return entry_id
    if entry_id == (NO_ID if is_end else LAST_ID):
        raise ClientError(f"invalid {'end' if is_end else 'start'} ID for the interval")
    return id_before(entry_id) if is_end else id_after(entry_id)


def encode_entries(entries: list[tuple[bytes, bytes]]) -> list[bytes]:
    """Return what clients receive for each entry. Its fields are stored as an encoded array."""
    return [b"*2\r\n%b%b" % (bulk(format_id(entry_id)), fields) for entry_id, fields in entries]


# --- adding and trimming


@dataclass(slots=True)
class Trim:
    """The options of XADD and XTRIM."""

    length_max: int | None = None
    first_id: bytes | None = None
    is_exact: bool = True
    limit: int | None = None
    creates: bool = True
    """Whether XADD creates the key."""
    mode: bytes = b""
    """One of `references.MODES`, if the client has named one."""

    @property
    def has_threshold(self) -> bool:
        return self.length_max is not None or self.first_id is not None

    def check(self) -> None:
        """Raise an error if the options contradict each other."""
        if not self.has_threshold and self.limit:
            raise ClientError("syntax error, LIMIT cannot be used without specifying a trimming strategy")
        if self.limit is not None and self.is_exact:
            raise ClientError("syntax error, LIMIT cannot be used without the special ~ option")

    def count(self, entries: Stream) -> int:
        """Return how many entries are too many. ACKED may remove fewer."""
        if not self.has_threshold:
            return 0
        length = entries.length()
        if self.first_id is not None:
            count = entries.cells.rank(max(self.first_id, FIRST_ID)) - entries.cells.rank(FIRST_ID)
        else:
            count = max(length - (self.length_max or 0), 0)
        if self.is_exact:
            return count
        limit = TRIMMED_MAX if self.limit is None else self.limit
        if count == length and (not limit or count <= limit):
            return count
        count = min(count, limit) if limit else count
        # Like Redis, remove only whole nodes.
        return count - count % NODE_ENTRIES


def _parse_trim(words: list[bytes], *, is_add: bool) -> tuple[Trim, int]:
    """Parse the options behind the key. Returns them, and the place of the first other word."""
    trim, place = Trim(), 2
    while place < len(words):
        name, has_argument = words[place].upper(), place + 1 < len(words)
        if name in {b"MAXLEN", b"MINID"} and has_argument:
            if trim.has_threshold:
                raise ClientError("syntax error, MAXLEN and MINID options at the same time are not compatible")
            place += 1
            if words[place] in {b"~", b"="} and place + 1 < len(words):
                trim.is_exact = words[place] == b"="
                place += 1
            if name == b"MINID":
                trim.first_id = parse_id(words[place])
            else:
                trim.length_max = _parse_positive(words[place], "MAXLEN")
        elif name == b"LIMIT" and has_argument:
            place += 1
            trim.limit = _parse_positive(words[place], "LIMIT")
        elif name == b"NOMKSTREAM" and is_add:
            trim.creates = False
        elif name in MODES and not trim.mode:
            trim.mode = name
        else:
            break
        place += 1
    return trim, place


def _parse_positive(word: bytes, name: str) -> int:
    number = parse_integer(word)
    if number < 0:
        raise ClientError(f"The {name} argument must be >= 0.")
    return number


def _plan_trim(db: Keyspace, words: list[bytes], entries: Stream, trim: Trim) -> bool:
    """Return whether a trim leaves so little that it need not look at the removed entries.

    Otherwise refuse an exact trim whose entries do not fit in memory. Any other one removes fewer then.
    """
    count = trim.count(entries) if entries.cells.is_divided else 0
    if not count or trim.mode == ACKED:
        return False
    may_keep = count > sections.CELLS_MAX and trim.mode != DELREF
    if may_keep and keeps_few(db, words[1], entries.cells, _kept_ranks(entries, count)):
        return True
    if trim.is_exact:
        check_entries(db, words, entries, first=FIRST_ID, last=LAST_ID, count=count)
    return False


def _kept_ranks(entries: Stream, count: int) -> list[tuple[int, int]]:
    """Return the ranks of the cells that stay if the first `count` entries are removed."""
    first = entries.cells.rank(FIRST_ID)
    return [(0, first), (first + count, len(entries.cells))]


def _trim(db: Keyspace, key: bytes, entries: Stream, trim: Trim, *, leaves_little: bool) -> int:
    """Remove entries from the beginning, and return how many were removed."""
    count = trim.count(entries)
    if not count:
        return 0
    if leaves_little:
        entries.note_trimmed(count)
        db.collection(key).keep_only(STREAM_KIND.code, _kept_ranks(entries, count))
        return count
    seen_max = entries.cells.count if trim.is_exact and trim.mode != ACKED else reach(db, entries.cells)
    if trim.mode not in {ACKED, DELREF}:
        count = min(count, seen_max)
        first = entries.note_trimmed(count)
        entries.remove_range(first, first + count)
        return count
    references = References(entries, trim.mode)
    below = LAST_ID + b"\0" if trim.first_id is None else trim.first_id
    ids = list(islice(references.removable(below=below, seen_max=seen_max, is_exact=trim.is_exact), count))
    if ids:
        references.forget(ids)
        entries.remove_entries(ids)
    return len(ids)


@write_command(
    f"XADD key [NOMKSTREAM] {MODE_SYNTAX} [{_TRIM}] <* | id> (field value) ...",
    flags="write denyoom fast",
    group="stream",
    since="5.0.0",
    access=WRITE,
    event="xadd",
    instead="XADD with MAXLEN ~ or MINID ~, which trims in steps",
)
def xadd(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes an entry with a given or generated ID at the end of a stream, which it can trim in the same step."""
    trim, place = _parse_trim(words, is_add=True)
    chosen = words[place] if place < len(words) else b"*"
    entry_id = milliseconds = None
    if chosen.endswith(b"-*"):
        milliseconds, _ = unpack_id(parse_id(chosen[:-1] + b"0"))
    elif chosen != b"*":
        entry_id = parse_id(chosen)
    trim.check()
    fields = words[place + 1 :]
    if not fields or len(fields) % 2:
        raise ArgumentCountError(words[0])
    if entry_id == NO_ID:
        raise ClientError("The ID specified in XADD must be greater than 0-0")
    found = db.read(words[1], STREAM_KIND)
    if found is None and not trim.creates:
        return db.nil
    last_id = NO_ID if found is None else found.last_id()
    if last_id == LAST_ID:
        raise ClientError("The stream has exhausted the last possible ID, unable to add more items")
    if entry_id is None:
        entry_id = _next_id(db, words[1], last_id, milliseconds)
    if entry_id is None or entry_id <= last_id:
        raise ClientError("The ID specified in XADD is equal or smaller than the target stream top item")
    leaves_little = found is not None and trim.has_threshold and _plan_trim(db, words, found, trim)
    entries = db.write(words[1], STREAM_KIND)
    entries.put(entry_id, bulks(fields))
    if _trim(db, words[1], entries, trim, leaves_little=leaves_little) and db.observer is not None:
        db.add_event(("xtrim", words[1]))
    return bulk(format_id(entry_id))


def _next_id(db: Keyspace, key: bytes, last_id: bytes, milliseconds: int | None) -> bytes | None:
    """Return a new ID with these milliseconds, or with the current time.

    If the clock was set back, the time of the last ID is used.
    """
    replica = db.replica(key)
    if milliseconds is not None:
        return new_id(last_id, milliseconds, replica=replica)
    last_milliseconds, _ = unpack_id(last_id)
    entry_id = new_id(last_id, max(db.now_ms, last_milliseconds), replica=replica)
    return entry_id or new_id(last_id, last_milliseconds + 1, replica=replica)


@write_command(
    f"XTRIM key ({_TRIM} {MODE_SYNTAX})",
    flags="write",
    group="stream",
    since="5.0.0",
    access=WRITE,
    event=KeyEvents("xtrim", unless_reply=ZERO),
    key_flags="RW delete",
    instead="XTRIM with ~, and repeat it",
)
def xtrim(db: Keyspace, words: list[bytes]) -> bytes:
    """Drops a stream's oldest entries, down to a length (MAXLEN) or up to an ID (MINID), and counts them."""
    trim, place = _parse_trim(words, is_add=False)
    if place < len(words):
        raise SyntaxProblemError
    if not trim.has_threshold and not trim.limit:
        raise ClientError("syntax error, XTRIM must be called with a trimming strategy")
    trim.check()
    entries = db.read(words[1], STREAM_KIND)
    if entries is None or not trim.count(entries):
        return ZERO
    leaves_little = _plan_trim(db, words, entries, trim)
    return integer(_trim(db, words[1], db.write(words[1], STREAM_KIND), trim, leaves_little=leaves_little))


@write_command(
    "XDEL key id ...",
    flags="write fast",
    group="stream",
    since="5.0.0",
    access=WRITE,
    event="xdel",
    key_flags="RW delete",
    instead=FEWER_IDS,
)
def xdel(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes the entries with these IDs out of a stream, and counts those that it had."""
    entries = db.read(words[1], STREAM_KIND)
    if entries is None:
        return ZERO
    named = list(dict.fromkeys(map(parse_id, words[2:])))
    check_some_entries(db, words, entries, named)
    ids = [entry_id for entry_id in named if entry_id != NO_ID and entry_id in entries.cells]
    if ids:
        db.write(words[1], STREAM_KIND).remove_entries(ids, deleted_id=max(ids))
    return integer(len(ids))


@write_command(
    "XSETID key last-id [ENTRIESADDED entries-added:integer] [MAXDELETEDID max-deleted-id]",
    flags="write denyoom fast",
    group="stream",
    since="5.0.0",
    access=WRITE,
    event="xsetid",
)
def xsetid(db: Keyspace, words: list[bytes]) -> bytes:
    """Overrides the last ID of a stream, and optionally its count of additions and its highest deleted ID."""
    last_id, added_count, deleted_id = parse_id(words[2]), None, NO_ID
    for name, (argument,) in options_in(words[3:], {b"ENTRIESADDED": 1, b"MAXDELETEDID": 1}):
        if name == b"ENTRIESADDED":
            added_count = parse_integer(argument)
            if added_count < 0:
                raise ClientError("entries_added must be positive")
        else:
            deleted_id = parse_id(argument)
            if last_id < deleted_id:
                raise ClientError("The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    entries = existing_stream(db, words[1])
    state, length = entries.state(), entries.length()
    if last_id < state.deleted_id:
        raise ClientError("The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if length and last_id < entries.cells.last():
        raise ClientError("The ID specified in XSETID is smaller than the target stream top item")
    if added_count is None:
        added_count = length + state.removed_count
    elif length > added_count:
        raise ClientError("The entries_added specified in XSETID is smaller than the target stream length")
    state = StreamState(last_id, state.deleted_id if deleted_id == NO_ID else deleted_id, added_count - length)
    db.write(words[1], STREAM_KIND).set_state(state)
    return OK


# --- reading


@key_command("XLEN key", flags="readonly fast", group="stream", since="5.0.0", access=EITHER)
def xlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how many entries a stream holds now, which is 0 for a missing key."""
    entries = db.read(words[1], STREAM_KIND)
    return ZERO if entries is None else integer(entries.length())


@key_command(
    "XREVRANGE key end start [COUNT count:integer]",
    flags="readonly",
    group="stream",
    since="5.0.0",
    instead="XREVRANGE with a smaller COUNT",
)
@key_command(
    "XRANGE key start end [COUNT count:integer]",
    flags="readonly",
    group="stream",
    since="5.0.0",
    instead="XRANGE with a smaller COUNT",
)
def xrange(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads the entries between two IDs: the oldest first, or with XREVRANGE the newest first."""
    left = words[0].upper() == b"XRANGE"
    start, end = words[2:4] if left else words[3:1:-1]
    first, last = parse_range_id(start), parse_range_id(end, is_end=True)
    count = parse_options(words[4:], {b"COUNT": parse_integer}).get(b"COUNT")
    entries = db.read(words[1], STREAM_KIND)
    if entries is None:
        return EMPTY_ARRAY
    if count is not None and count <= 0:
        return null_array(db.resp)
    check_entries(db, words, entries, first=first, last=last, count=count or 0, left=left)
    return array(encode_entries(entries.entries(first, last, count=count or 0, left=left)))
