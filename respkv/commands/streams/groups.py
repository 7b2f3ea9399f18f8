"""XGROUP, and the commands on entries that consumers have got and not acknowledged."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Final

from respkv.commands.shared.options import Parsers, parse_options
from respkv.commands.streams.basic import (
    ACKNOWLEDGING,
    FEWER_IDS,
    check_pending,
    check_some_entries,
    encode_entries,
    existing_stream,
    parse_id,
    parse_range_id,
    searched_pending,
)
from respkv.commands.streams.reads import find_group, note_consumer
from respkv.databases import shown
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.types.consumer_groups import UNKNOWN, Consumer, Group, Pending
from respkv.datatypes.types.entry_ids import LAST_ID, NO_ID, format_id
from respkv.datatypes.types.streams import Stream
from respkv.engine.declare import container, key_command, write_command
from respkv.engine.spec import WRITE
from respkv.engine.table import wrong_subcommand
from respkv.errors import ClientError, SyntaxProblemError, as_text
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import NO_EVENT
from respkv.resp.numbers import INTEGER_MAX, parse_integer
from respkv.resp.writer import EMPTY_ARRAY, OK, ONE, ZERO, array, bulk, integer, null_array

LOOKED_AT: Final = 10
"""XAUTOCLAIM looks at up to this many pending entries for each one that it may return."""
COUNT_MAX: Final = INTEGER_MAX // 16
"""The highest COUNT of XAUTOCLAIM, as in Redis."""
_CLAIM_OPTIONS: Final[Parsers] = {b"FORCE": None, b"JUSTID": None, b"LASTID": parse_id} | {
    name.encode(): partial(parse_integer, text=f"Invalid {name} option argument for XCLAIM")
    for name in ("IDLE", "TIME", "RETRYCOUNT")
}
_NO_KEY: Final = (
    "The XGROUP subcommand requires the key to exist. "
    "Note that for CREATE you may want to use the MKSTREAM option to create an "
    "empty stream automatically."
)

container("XGROUP", group="stream", since="5.0.0")


# --- groups


def _parse_read_count(word: bytes) -> int:
    """Parse the number of entries that count as delivered."""
    read_count = parse_integer(word)
    if read_count < UNKNOWN:
        raise ClientError("value for ENTRIESREAD must be positive or -1")
    return read_count


def group_of(entries: Stream, words: list[bytes]) -> Group:
    group = Group(entries, words[3])
    if not group.exists():
        name, key = (as_text(word) for word in (words[3], shown(words[2])))
        raise ClientError(f"No such consumer group '{name}' for key name '{key}'", code="NOGROUP")
    return group


@write_command(
    "XGROUP|CREATE key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read:integer]",
    flags="write denyoom",
    since="5.0.0",
    access=WRITE,
    event="xgroup-create",
    key_flags="RW insert",
)
def create(db: Keyspace, words: list[bytes]) -> bytes:
    """Sets up a group that will read a stream after the given ID. $ stands for the current end."""
    options = parse_options(
        words[5:], {b"ENTRIESREAD": _parse_read_count, b"MKSTREAM": None}, error=lambda _: wrong_subcommand(words)
    )
    found = db.read(words[2], STREAM_KIND) if b"MKSTREAM" in options else existing_stream(db, words[2], _NO_KEY)
    newest = NO_ID if found is None else found.last_id()
    last_id = newest if words[4] == b"$" else parse_id(words[4])
    if found is not None and Group(found, words[3]).exists():
        raise ClientError("Consumer Group name already exists", code="BUSYGROUP")
    entries = db.write(words[2], STREAM_KIND)
    if found is None:
        # The stream stays when the group is destroyed.
        entries.set_state(entries.state())
    Group(entries, words[3]).start(last_id, options.get(b"ENTRIESREAD", UNKNOWN))
    return OK


@write_command(
    "XGROUP|SETID key group <id | $> [ENTRIESREAD entries-read:integer]",
    flags="write",
    since="5.0.0",
    access=WRITE,
    event="xgroup-setid",
)
def setid(db: Keyspace, words: list[bytes]) -> bytes:
    """Rewinds or advances a group, so that XREADGROUP continues after the given ID."""
    options = parse_options(words[5:], {b"ENTRIESREAD": _parse_read_count}, error=lambda _: wrong_subcommand(words))
    entries = existing_stream(db, words[2], _NO_KEY)
    group_of(entries, words)
    last_id = (
        entries.last_id()
        if words[4] == b"$"
        else parse_range_id(words[4])
        if words[4] in {b"-", b"+"}
        else parse_id(words[4])
    )
    Group(db.write(words[2], STREAM_KIND), words[3]).start(last_id, options.get(b"ENTRIESREAD", UNKNOWN))
    return OK


@write_command(
    "XGROUP|DESTROY key group",
    flags="write",
    since="5.0.0",
    access=WRITE,
    event="xgroup-destroy",
    key_flags="RW delete",
    instead=ACKNOWLEDGING,
)
def destroy(db: Keyspace, words: list[bytes]) -> bytes:
    """Drops a group with its consumers and its record of pending entries. The stream keeps its entries."""
    group = Group(existing_stream(db, words[2], _NO_KEY), words[3])
    if not group.exists():
        return ZERO
    check_pending(db, words, group)
    Group(db.write(words[2], STREAM_KIND), words[3]).destroy()
    return ONE


@write_command(
    "XGROUP|CREATECONSUMER key group consumer",
    flags="write denyoom",
    since="6.2.0",
    access=WRITE,
    event="xgroup-createconsumer",
    key_flags="RW insert",
)
def createconsumer(db: Keyspace, words: list[bytes]) -> bytes:
    """Registers a name in a group ahead of its first read. The reply is 0 if the group knows it already."""
    if group_of(existing_stream(db, words[2], _NO_KEY), words).consumer(words[4]) is not None:
        return ZERO
    Group(db.write(words[2], STREAM_KIND), words[3]).put_consumer(Consumer(words[4], db.now_ms, UNKNOWN))
    return ONE


@write_command(
    "XGROUP|DELCONSUMER key group consumer",
    flags="write",
    since="5.0.0",
    access=WRITE,
    event="xgroup-delconsumer",
    key_flags="RW delete",
    instead=ACKNOWLEDGING,
)
def delconsumer(db: Keyspace, words: list[bytes]) -> bytes:
    """Drops a consumer, and counts the entries that were pending for it. They are not delivered again."""
    group = group_of(existing_stream(db, words[2], _NO_KEY), words)
    if group.consumer(words[4]) is None:
        return ZERO
    check_pending(db, words, group)
    return integer(Group(db.write(words[2], STREAM_KIND), words[3]).remove_consumer(words[4]))


# --- pending entries


@write_command(
    "XACK key group id ...",
    flags="write fast",
    group="stream",
    since="5.0.0",
    access=WRITE,
    event=NO_EVENT,
    only_takes=True,
)
def xack(db: Keyspace, words: list[bytes]) -> bytes:
    """Marks entries as done for a group, and counts those that were pending."""
    entries = db.read(words[1], STREAM_KIND)
    if entries is None or not Group(entries, words[2]).exists():
        return ZERO
    ids = [parse_id(word) for word in words[3:]]
    if not any(map(Group(entries, words[2]).is_pending, ids)):
        return ZERO
    group = Group(db.write(words[1], STREAM_KIND), words[2])
    return integer(sum(map(group.acknowledge, ids)))


@key_command(
    "XPENDING key group [[IDLE min-idle-time:integer] start end count:integer [consumer]]",
    flags="readonly",
    group="stream",
    since="5.0.0",
    instead="XPENDING with a shorter range or a smaller count",
)
def xpending(db: Keyspace, words: list[bytes]) -> bytes:
    """Shows what a group has delivered without an XACK yet: as totals, or entry by entry for a range of IDs."""
    if len(words) == 3:
        group = find_group(db, words[1], words[2])
        check_pending(db, words, group)
        return _summary(db, group)
    if not 6 <= len(words) <= 9:
        raise SyntaxProblemError
    idle_ms, place = 0, 3
    if words[3].upper() == b"IDLE":
        idle_ms, place = parse_integer(words[4]), 5
        if len(words) < 8:
            raise SyntaxProblemError
    count = max(parse_integer(words[place + 2]), 0)
    first, last = parse_range_id(words[place]), parse_range_id(words[place + 1], is_end=True)
    group = find_group(db, words[1], words[2])
    consumer = words[place + 3] if place + 3 < len(words) else None
    if consumer is not None and not group.may_have_pending(consumer):
        return EMPTY_ARRAY
    found = (
        pending
        for pending in searched_pending(db, words, group, first=first, last=last, consumer=consumer)
        if not idle_ms or db.now_ms - pending.delivered_ms >= idle_ms
    )
    return array([_describe(pending, db.now_ms) for pending in islice(found, count)])


def _describe(pending: Pending, now_ms: int) -> bytes:
    idle_ms = max(now_ms - pending.delivered_ms, 0)
    return array(
        [bulk(format_id(pending.entry_id)), bulk(pending.consumer), integer(idle_ms), integer(pending.deliveries_count)]
    )


def _summary(db: Keyspace, group: Group) -> bytes:
    start, stop = group.pending_ranks()
    if start == stop:
        return array([ZERO, db.nil, db.nil, null_array(db.resp)])
    counts = group.pending_counts()
    consumers = [array([bulk(name), bulk(b"%d" % counts[name])]) for name in sorted(counts)]
    ends = [bulk(format_id(group.stream.id_at(rank))) for rank in (start, stop - 1)]
    return array([integer(stop - start), *ends, array(consumers)])


def _parse_idle(word: bytes, command: str) -> int:
    return max(parse_integer(word, f"Invalid min-idle-time argument for {command}"), 0)


@write_command(
    "XCLAIM key group consumer min-idle-time id ... [IDLE ms:integer] [TIME unix-time-milliseconds:unix-time] "
    "[RETRYCOUNT count:integer] [FORCE] [JUSTID] [LASTID lastid]",
    flags="write fast",
    group="stream",
    since="5.0.0",
    access=WRITE,
    event=NO_EVENT,
    instead=FEWER_IDS,
)
def xclaim(db: Keyspace, words: list[bytes]) -> bytes:
    """Hands the named pending entries to a consumer, if they have been idle for long enough."""
    stream = find_group(db, words[1], words[2]).stream
    idle_ms = _parse_idle(words[4], "XCLAIM")
    ids: list[bytes] = []
    for word in words[5:]:
        try:
            ids.append(parse_id(word))
        except ClientError:
            # The options begin here.
            break
    options = parse_options(
        words[5 + len(ids) :],
        _CLAIM_OPTIONS,
        error=lambda word: ClientError(f"Unrecognized XCLAIM option '{as_text(word)}'"),
    )
    wants_ids, retries_count = b"JUSTID" in options, options.get(b"RETRYCOUNT", -1)
    times = [
        db.now_ms - number if name == b"IDLE" else number
        for name, number in options.items()
        if name in {b"IDLE", b"TIME"}
    ]
    delivered_ms = times[-1] if times and 0 <= times[-1] <= db.now_ms else db.now_ms
    check_some_entries(db, words, stream, ids)
    # Each pending entry keeps a copy of the consumer's name, and the reply has an entry as often as its ID is given.
    budget = db.limits.budget()
    budget.spend(len(ids) * len(words[3]))
    if not wants_ids and len(set(ids)) < len(ids):
        budget.look_up([entry_id for entry_id in ids if entry_id != NO_ID], stream.get)
    group = Group(db.write(words[1], STREAM_KIND), words[2])
    group.skip_to(options.get(b"LASTID", NO_ID))
    replies: list[bytes] = []
    for entry_id in ids:
        pending = group.find_pending(entry_id)
        entries = group.stream.entries(entry_id, entry_id)
        if not entries:
            _forget_deleted(db, group, entry_id)
        elif pending is None and b"FORCE" not in options:
            continue
        elif pending is None or not idle_ms or db.now_ms - pending.delivered_ms >= idle_ms:
            count = (pending.deliveries_count if pending else 1) + (not wants_ids)
            group.put_pending(Pending(entry_id, words[3], delivered_ms, count if retries_count < 0 else retries_count))
            replies += [bulk(format_id(entry_id))] if wants_ids else encode_entries(entries)
    note_consumer(db, words[1], group, words[3], is_active=bool(replies))
    return array(replies)


def _forget_deleted(db: Keyspace, group: Group, entry_id: bytes) -> bool:
    """Remove a pending entry that the stream lacks, unless it may yet arrive. Says if it did."""
    return not (db.rules.merges_writes and group.may_arrive(entry_id)) and group.acknowledge(entry_id)


def _parse_count(word: bytes) -> int:
    count = parse_integer(word, "COUNT must be > 0")
    if not 0 < count <= COUNT_MAX:
        raise ClientError("COUNT must be > 0")
    return count


@write_command(
    "XAUTOCLAIM key group consumer min-idle-time start [COUNT count:integer] [JUSTID]",
    flags="write fast",
    group="stream",
    since="6.2.0",
    access=WRITE,
    event=NO_EVENT,
    key_flags="RW delete",
    instead="XAUTOCLAIM with a smaller COUNT",
)
def xautoclaim(db: Keyspace, words: list[bytes]) -> bytes:
    """Scans a group's pending entries from a cursor, and hands those that are idle long enough to a consumer."""
    idle_ms, start = _parse_idle(words[4], "XAUTOCLAIM"), parse_range_id(words[5])
    options = parse_options(words[6:], {b"COUNT": _parse_count, b"JUSTID": None})
    count, wants_ids = options.get(b"COUNT", 100), b"JUSTID" in options
    found = find_group(db, words[1], words[2])
    candidates = list(islice(searched_pending(db, words, found, first=start, last=LAST_ID), LOOKED_AT * count + 1))
    check_some_entries(db, words, found.stream, [pending.entry_id for pending in candidates], count=count)
    db.limits.budget().spend(min(count, len(candidates)) * len(words[3]))
    group = Group(db.write(words[1], STREAM_KIND), words[2])
    replies: list[bytes] = []
    deleted: list[bytes] = []
    next_id = NO_ID
    for number, pending in enumerate(candidates):
        if number == LOOKED_AT * count or len(replies) + len(deleted) == count:
            next_id = pending.entry_id
            break
        entries = group.stream.entries(pending.entry_id, pending.entry_id)
        if not entries:
            if _forget_deleted(db, group, pending.entry_id):
                deleted.append(bulk(format_id(pending.entry_id)))
        elif not idle_ms or db.now_ms - pending.delivered_ms >= idle_ms:
            group.put_pending(
                Pending(pending.entry_id, words[3], db.now_ms, pending.deliveries_count + (not wants_ids))
            )
            replies += [bulk(format_id(pending.entry_id))] if wants_ids else encode_entries(entries)
    note_consumer(db, words[1], group, words[3], is_active=bool(replies))
    return array([bulk(format_id(next_id)), array(replies), array(deleted)])
