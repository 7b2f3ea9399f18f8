"""XREAD and XREADGROUP, which wait for new entries if they are asked to."""

from __future__ import annotations

import heapq
import math
from collections.abc import Generator, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from respkv.commands.shared.gathering import is_huge
from respkv.commands.shared.options import options_in
from respkv.commands.streams.basic import (
    check_entries,
    check_pending,
    check_some_entries,
    encode_entries,
    parse_id,
    searched_pending,
)
from respkv.databases import shown
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.types.consumer_groups import UNKNOWN, Consumer, Group, Pending
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID, NO_ID, format_id
from respkv.engine.context import Request
from respkv.engine.declare import internal, key_command
from respkv.engine.forwarding import NOT_KNOWN
from respkv.engine.plans.blocking import Blocked, shared_out, take_first, take_once, takes_in_two_steps
from respkv.engine.plans.cross_partition import lead_or_raise, new_token, raise_error
from respkv.engine.spec import READ, Command, KeyPositions
from respkv.errors import ClientError, SyntaxProblemError, as_text
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import AS_CONSUMER, LAST, NOTHING, UNREAD, WITH_KEYS
from respkv.leader.notifications import NO_EVENT
from respkv.leader.wait_list import READ_OPTIONS
from respkv.resp.budget import PART_BYTES, Budget
from respkv.resp.numbers import INTEGER_MAX, parse_integer, parse_milliseconds
from respkv.resp.replies import blobs_in
from respkv.resp.writer import EMPTY_ARRAY, array, bulk, integer, mapping, null_array
from respkv.transport.steps import Lead, Step, Steps
from respkv.versions.records import STREAM

_COUNT_AND_BLOCK: Final = "[COUNT count:integer] [BLOCK milliseconds:integer]"
OLDEST: Final = b"@oldest"
"""An internal command. Only leaders that know CLAIM get it."""
BACKLOG_S: Final = 0.02
"""A consumer that gets entries within this time will probably find more with its next read."""
CLAIM_PAUSE_S: Final = 0.05
"""A client that waits with CLAIM looks at the pending entries at most this often."""
_DELIVERED_TOO_MUCH: Final = (
    "entries were delivered, but the reply is longer than client-output-buffer-limit allows; use COUNT"
)
Streams = list[tuple[bytes, bytes]]
"""(key, ID after which the stream is read, as the client has written it)."""


class Reading:
    """The arguments of XREAD and XREADGROUP."""

    __slots__ = ("block_s", "claim_ms", "consumer", "count", "group", "is_pending", "options", "streams")

    def __init__(self, name: bytes) -> None:
        self.options = [name]
        """The words before STREAMS, without BLOCK."""
        self.count = 0
        """How many entries of each stream are wanted, or 0 for all of them."""
        self.block_s: float | None = None
        """How long to wait for new entries. 0 means forever, and None not at all."""
        self.streams: Streams = []
        self.group: bytes | None = None
        self.consumer = b""
        self.is_pending = True
        """Whether the entries have to be acknowledged."""
        self.claim_ms: int | None = None
        """Pending entries that have been idle for so long are delivered before new ones."""

    def has_repeats(self) -> bool:
        """Return whether a stream is named several times."""
        return len(self.streams) > 1 and len({key for key, _ in self.streams}) < len(self.streams)

    def wants_only_new(self) -> bool:
        """Return whether a consumer asks only for entries that its group has not got yet."""
        return self.group is not None and self.claim_ms is None and all(start == b">" for _, start in self.streams)

    def words(self, streams: Streams) -> list[bytes]:
        """Return the command for some of the streams. It does not wait."""
        return [*self.options, b"STREAMS", *[key for key, _ in streams], *[start for _, start in streams]]


def _place_of_streams(words: list[bytes]) -> int:
    """Return where the word STREAMS is, or else the end. A group or a consumer may be called STREAMS, too."""
    place = 1
    while place < len(words):
        name = words[place].upper()
        if name == b"STREAMS":
            return place
        place += 1 + READ_OPTIONS.get(name, 0)
    return len(words)


def _places_of_keys(words: list[bytes]) -> list[int]:
    first = _place_of_streams(words) + 1
    return [first + number for number in range((len(words) - first) // 2)]


def parse_reading(words: list[bytes]) -> Reading:
    reading, is_group = Reading(words[0]), words[0].upper() == b"XREADGROUP"
    place = _place_of_streams(words)
    keys_and_ids = words[place + 1 :]
    for name, arguments in options_in(words[1:place], READ_OPTIONS):
        if name == b"BLOCK":
            reading.block_s = parse_milliseconds(arguments[0])
            continue
        reading.options.append(name)
        reading.options += arguments
        if name == b"COUNT":
            reading.count = max(parse_integer(arguments[0]), 0)
        elif not is_group:
            raise ClientError(f"The {name.decode()} option is only supported by XREADGROUP. You called XREAD instead.")
        elif name == b"GROUP":
            reading.group, reading.consumer = arguments
        elif name == b"CLAIM":
            reading.claim_ms = parse_integer(arguments[0], "min-idle-time is not an integer or out of range")
            if reading.claim_ms < 0:
                raise ClientError("min-idle-time must be a positive integer")
        else:
            reading.is_pending = False
    if not keys_and_ids:
        raise SyntaxProblemError
    if len(keys_and_ids) % 2:
        command, sign = ("xreadgroup", ">") if is_group else ("xread", "$")
        raise ClientError(
            f"Unbalanced '{command}' list of streams: for each stream key an ID or '{sign}' must be specified."
        )
    if is_group and reading.group is None:
        raise ClientError("Missing GROUP option for XREADGROUP")
    half = len(keys_and_ids) // 2
    reading.streams = [(keys_and_ids[number], keys_and_ids[half + number]) for number in range(half)]
    return reading


def read_streams(request: Request, _command: Command) -> Steps:
    """Run XREAD or XREADGROUP. What they read from several leaders is not from the same moment."""
    reading = parse_reading(request.words)
    streams = reading.streams
    client, tracking = request.connection, request.context.tracking
    tracked = tracking.followed(client, [key for key, _ in streams])
    may_wait = reading.block_s is not None and request.may_wait
    if may_wait and reading.group is None:
        # Entries that are added from now on are new, also if the leaders are asked again later.
        new = [key for key, start in streams if start == b"$"]
        replies = yield from lead_or_raise([[LAST, key] for key in new])
        last_ids = dict(zip(new, [blobs_in(reply)[0] for reply in replies], strict=True))
        streams = [(key, last_ids[key] if start == b"$" else start) for key, start in streams]
    is_apart = len({request.context.store.layout.home_of(key) for key, _ in streams}) > 1
    if reading.group is not None and is_apart:
        # If one of the streams cannot be read, the others may not deliver anything.
        checks = yield Lead([[UNREAD, key, reading.group] for key, _ in streams])
        for check, stream in zip(checks, streams, strict=True):
            raise_error(check)
            check_start_in_group(stream[1])
    parts = [[stream] for stream in streams] if is_apart else [streams]
    # A wait begins with a read. Consumers mostly find nothing, so a read before it would double their requests.
    if not may_wait or is_apart or not reading.wants_only_new():
        reply = _joined((yield from _read_parts(request, reading, parts)))
        if reply not in NOTHING or not may_wait:
            return reply
    assert reading.block_s is not None
    blocked = Blocked(request, reading.block_s)
    if reading.claim_ms is not None:
        return (yield from _wait_or_claim(request, blocked, reading, parts))
    reply = yield from _wait_for_new(request, blocked, reading, streams)
    # The invalidation for the new entry may have arrived before the entry.
    tracking.remember(client, tracked)
    return reply


def _wait_or_claim(request: Request, blocked: Blocked, reading: Reading, parts: list[Streams]) -> Steps:
    """Wait for new entries, but read again whenever a pending one may have become idle for long enough."""
    assert reading.group is not None
    assert reading.claim_ms is not None
    # Each XADD runs the waiting command, which must not look through the pending entries every time.
    only_new = parse_reading(reading.words(reading.streams))
    only_new.options += [b"CLAIM", b"%d" % INTEGER_MAX]
    while True:
        replies = yield from lead_or_raise([[OLDEST, key, reading.group] for key in dict(reading.streams)])
        left_ms = reading.claim_ms - max(parse_integer(blobs_in(reply)[0]) for reply in replies)
        until = request.context.turn.now + max(left_ms / 1000, CLAIM_PAUSE_S)
        reply = yield from _wait_for_new(request, blocked, only_new, reading.streams, until=until)
        if reply in NOTHING and not blocked.is_over:
            reply = _joined((yield from _read_parts(request, reading, parts)))
        if reply not in NOTHING:
            return reply
        if blocked.is_over:
            return blocked.last_reply()


def _wait_for_new(
    request: Request, blocked: Blocked, reading: Reading, streams: Streams, *, until: float = math.inf
) -> Steps:
    shares, is_group = shared_out(request, [key for key, _ in streams]), reading.group is not None
    if is_group and (len(shares) > 1 or takes_in_two_steps(request, shares[0])):
        reply = yield from _take_new(request, blocked, reading, shares, until=until)
        if reply != NOT_KNOWN:
            return reply
    waits = []
    for share in shares:
        part = [stream for stream in streams if stream[0] in share]
        whole: dict[bytes, list[bytes]] = {key: [] for key in share} | {part[0][0]: reading.words(part)}
        waits.append(blocked.new_wait(whole, STREAM, new_token(request), needs_keys=is_group))
    return (yield from blocked.find(waits, until=until))[1]


def _take_new(
    request: Request, blocked: Blocked, reading: Reading, shares: list[list[bytes]], *, until: float
) -> Steps:
    """Wait for an offer of a stream with new entries, and read it. If that reply is lost, the consumer gets an error.

    A wait that delivered by itself could not be repeated: its entries would stay pending, and nobody would know.
    """
    group, client, turn = reading.group or b"", request.connection, request.context.turn
    if len(shares) > 1:
        commands = {key: reading.words([(key, start)]) for key, start in reading.streams}
    else:
        commands = {key: [WITH_KEYS, *reading.words(reading.streams)] for key in shares[0]}
        # An offer reserves the whole stream, so consumers that work off a backlog would take turns.
        if client.last_group_read_had_entries:
            (reply,) = yield Lead([reading.words(reading.streams)], request.resp)
            if reply not in NOTHING:
                return bytes(reply)

    def look(key: bytes, _token: bytes) -> list[bytes]:
        return [*([AS_CONSUMER, key, reading.consumer] if len(shares) == 1 else []), UNREAD, key, group]

    began, take = turn.now, partial(take_once, blocked, commands)
    reply = yield from take_first(request, blocked, shares, kind=STREAM, take=take, look=look, until=until)
    client.last_group_read_had_entries = reply not in NOTHING and turn.now < began + BACKLOG_S
    return reply


@internal(AS_CONSUMER)
def as_consumer(db: Keyspace, words: list[bytes]) -> bytes:
    """Do what UNREAD does, which follows the key and the consumer, and note that the consumer was seen."""
    _, key, consumer, _, _, name = words
    find_group_to_read(db, key, name)
    group = Group(db.write(key, STREAM_KIND), name)
    if group.has_new():
        return bulk(key)
    note_consumer(db, key, group, consumer, is_active=False)
    return db.nil


def _read_parts(request: Request, reading: Reading, parts: list[Streams]) -> Generator[Step, Any, list[bytes]]:
    """Return the reply for each part.

    A repeated stream waits for the replies before it, so that leaders stop when the budget ends.
    """
    budget = None
    if len(parts) > 1:
        limits = request.context.limits
        budget = limits.budget() if reading.group is None else limits.budget(_DELIVERED_TOO_MUCH, outcome=None)
    rounds: list[dict[bytes, list[bytes]]] = [{}]
    for part in parts:
        key = part[0][0]
        if key in rounds[-1]:
            rounds.append({})
        rounds[-1][key] = reading.words(part)
    replies: list[bytes] = []
    for commands in rounds:
        replies += yield from lead_or_raise(list(commands.values()), request.resp, budget=budget)
    return replies


def _joined(replies: list[bytes]) -> bytes:
    """Join what was read from several streams."""
    found = [reply for reply in replies if reply not in NOTHING]
    if len(found) < 2:
        return found[0] if found else replies[0]
    # Each is an array or a map with one element.
    return b"%b%d\r\n%b" % (found[0][:1], len(found), b"".join([reply[4:] for reply in found]))


_reading = partial(
    key_command,
    keys=KeyPositions(find_places=_places_of_keys),
    group="stream",
    since="5.0.0",
    across=read_streams,
)


@_reading(
    f"XREAD {_COUNT_AND_BLOCK} STREAMS (key ... id ...)",
    flags="readonly blocking",
    instead="XREAD with a smaller COUNT",
)
def xread(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads what follows a given ID in each of several streams. With BLOCK, it waits if nothing does."""
    reading = parse_reading(words)
    starts = [_start(db, key, word) for key, word in reading.streams]
    found: list[tuple[bytes, bytes]] = []
    budget = db.limits.budget() if reading.has_repeats() else None
    for (key, word), start in zip(reading.streams, starts, strict=True):
        entries = db.read(key, STREAM_KIND)
        if entries is None:
            continue
        if word == b"+":
            new = entries.entries(FIRST_ID, LAST_ID, count=1, left=False)
        else:
            check_entries(db, words, entries, first=start + b"\0", last=LAST_ID, count=reading.count)
            new = entries.entries(start + b"\0", LAST_ID, count=reading.count)
        if new:
            found.append((bulk(shown(key)), array(_encoded(new, budget))))
    return encode_streams(found, db.resp)


def _encoded(entries: list[tuple[bytes, bytes]], budget: Budget | None) -> list[bytes]:
    if budget is not None:
        budget.spend(sum([len(fields) + PART_BYTES for _, fields in entries]))
    return encode_entries(entries)


def _start(db: Keyspace, key: bytes, word: bytes) -> bytes:
    entries = db.read(key, STREAM_KIND)
    if word in {b"$", b"+"}:
        return NO_ID if entries is None else entries.last_id()
    if word == b">":
        raise ClientError(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
        )
    return parse_id(word)


def encode_streams(found: list[tuple[bytes, bytes]], resp: int) -> bytes:
    if not found:
        return null_array(resp)
    return mapping(found, resp) if resp == 3 else array([array(pair) for pair in found])


# --- groups


@_reading(
    f"XREADGROUP GROUP (group consumer) {_COUNT_AND_BLOCK} [CLAIM min-idle-time:integer] [NOACK] "
    "STREAMS (key ... id ...)",
    flags="write blocking",
    access=READ,
    event=NO_EVENT,
    only_takes=True,
    instead="XREADGROUP with a smaller COUNT, or XAUTOCLAIM for pending entries",
)
def xreadgroup(db: Keyspace, words: list[bytes]) -> bytes:
    """Hands a consumer the entries that its group has not had yet (>), or else repeats its pending ones."""
    reading = parse_reading(words)
    name = reading.group or b""
    for key, word in reading.streams:
        group = find_group_to_read(db, key, name)
        check_start_in_group(word)
        if is_huge(db, group.stream.cells):
            _check_reading(db, words, group, reading, start=word)
    if not reading.has_repeats() and len(reading.consumer) <= PART_BYTES:
        return _read_as_group(db, reading, None)
    # Only the delivery tells how many entries there are.
    undo = db.new_undo()
    for key, _ in reading.streams:
        undo.keep(db.partition(key), key)
    try:
        return _read_as_group(db, reading, db.limits.budget())
    except ClientError:
        db.end()
        undo.run()
        raise


def _check_reading(db: Keyspace, words: list[bytes], group: Group, reading: Reading, *, start: bytes) -> None:
    """Refuse XREADGROUP if what it would deliver or look at does not fit in memory."""
    stream = group.stream
    if start != b">":
        # If a stream is named twice, the first reading creates the consumer.
        if group.may_have_pending(reading.consumer) or reading.has_repeats():
            first = parse_id(start) + b"\0"
            mine = searched_pending(db, words, group, first=first, last=LAST_ID, consumer=reading.consumer)
            check_some_entries(db, words, stream, [each.entry_id for each in islice(mine, reading.count or None)])
        return
    if reading.claim_ms is not None and reading.claim_ms <= db.now_ms:
        check_pending(db, words, group)
        idle = [each.entry_id for each in group.pending() if each.delivered_ms <= db.now_ms - reading.claim_ms]
        check_some_entries(db, words, stream, idle, count=reading.count)
    check_entries(db, words, stream, first=group.position().last_id + b"\0", last=LAST_ID, count=reading.count)


def _read_as_group(db: Keyspace, reading: Reading, budget: Budget | None) -> bytes:
    found: list[tuple[bytes, bytes]] = []
    for key, word in reading.streams:
        group = Group(db.write(key, STREAM_KIND), reading.group or b"")
        if word == b">":
            claimed = [] if reading.claim_ms is None else _claim(db, group, reading, reading.claim_ms, budget=budget)
            new = _deliver(db, group, reading, claimed_count=len(claimed), budget=budget)
            note_consumer(db, key, group, reading.consumer, is_active=bool(claimed or (new and reading.is_pending)))
            if claimed or new:
                found.append((bulk(shown(key)), array(claimed + new)))
        else:
            found.append((bulk(shown(key)), _history(db, group, reading, parse_id(word), budget=budget)))
            note_consumer(db, key, group, reading.consumer, is_active=False)
    return encode_streams(found, db.resp)


def _deliver(db: Keyspace, group: Group, reading: Reading, *, claimed_count: int, budget: Budget | None) -> list[bytes]:
    """Deliver new entries. Each pending one keeps a copy of the consumer's name."""
    if 0 < reading.count <= claimed_count:
        return []
    count, copied_bytes = reading.count and reading.count - claimed_count, len(reading.consumer) * reading.is_pending
    if budget is not None and copied_bytes:
        too_many = budget.left_bytes // copied_bytes + 1
        count = min(count or too_many, too_many)
    new = group.deliver(reading.consumer, count=count, now_ms=db.now_ms, is_pending=reading.is_pending)
    if budget is not None:
        budget.spend(len(new) * copied_bytes)
    parts = _encoded(new, budget)
    return parts if reading.claim_ms is None else [_with_past(part, idle_ms=0, deliveries_count=0) for part in parts]


def _claimable(group: Group, delivered_by_ms: int) -> Iterator[Pending]:
    """Yield the pending entries that were last delivered by this time, and that the stream still has."""
    for pending in group.pending() if delivered_by_ms >= 0 else ():
        if pending.delivered_ms <= delivered_by_ms and pending.entry_id in group.stream.cells:
            yield pending


@internal(OLDEST, flags="readonly")
def oldest(db: Keyspace, words: list[bytes]) -> bytes:
    """Return the longest idle time among the pending entries of a group that can still be claimed."""
    group = find_group_to_read(db, words[1], words[2])
    check_pending(db, [b"XREADGROUP"], group)
    times = [pending.delivered_ms for pending in _claimable(group, db.now_ms)]
    return bulk(b"%d" % (db.now_ms - min(times, default=db.now_ms)))


def _claim(db: Keyspace, group: Group, reading: Reading, idle_ms: int, *, budget: Budget | None) -> list[bytes]:
    """Deliver pending entries again, first the one that has been idle longest."""
    idle = list(_claimable(group, db.now_ms - idle_ms))
    parts: list[bytes] = []
    for pending in heapq.nsmallest(reading.count or len(idle), idle, key=lambda each: each.delivered_ms):
        if budget is not None:
            budget.spend(len(reading.consumer))
        (part,) = _encoded(group.stream.entries(pending.entry_id, pending.entry_id), budget)
        count = pending.deliveries_count
        parts.append(_with_past(part, idle_ms=db.now_ms - pending.delivered_ms, deliveries_count=count))
        group.put_pending(Pending(pending.entry_id, reading.consumer, db.now_ms, count + 1))
    return parts


def _with_past(entry: bytes, *, idle_ms: int, deliveries_count: int) -> bytes:
    """Add the two numbers that CLAIM shows to an encoded entry."""
    return b"*4%b%b%b" % (entry.removeprefix(b"*2"), integer(idle_ms), integer(deliveries_count))


def check_start_in_group(word: bytes) -> None:
    """Raise an error if XREADGROUP cannot read a stream after this ID."""
    if word == b">":
        return
    if word in {b"$", b"+"}:
        sign = word.decode()
        raise ClientError(
            f"The {sign} ID is meaningless in the context of XREADGROUP: you want to read the "
            "history of this consumer by specifying a "
            f"proper ID, or use the > ID to get new messages. The {sign} ID would just return an empty result set."
        )
    parse_id(word)


def find_group(db: Keyspace, key: bytes, name: bytes, *, suffix: str = "") -> Group:
    """Return a group that exists. `suffix` ends the text of the error otherwise."""
    entries = db.read(key, STREAM_KIND)
    group = None if entries is None else Group(entries, name)
    if group is None or not group.exists():
        raise ClientError(
            f"No such key '{as_text(shown(key))}' or consumer group '{as_text(name)}'{suffix}", code="NOGROUP"
        )
    return group


def find_group_to_read(db: Keyspace, key: bytes, name: bytes) -> Group:
    return find_group(db, key, name, suffix=" in XREADGROUP with GROUP option")


def note_consumer(db: Keyspace, key: bytes, group: Group, name: bytes, *, is_active: bool) -> None:
    """Note that a consumer has asked for entries, and whether it has got any. It is created if it does not exist."""
    known = group.consumer(name)
    if known is None and db.observer is not None:
        db.add_event(("xgroup-createconsumer", key))
    active_ms = db.now_ms if is_active else UNKNOWN if known is None else known.active_ms
    group.put_consumer(Consumer(name, db.now_ms, active_ms))


def _history(db: Keyspace, group: Group, reading: Reading, after: bytes, *, budget: Budget | None) -> bytes:
    """Return what the consumer has got and not acknowledged, as if it were delivered again."""
    if not group.may_have_pending(reading.consumer):
        return EMPTY_ARRAY
    mine = group.pending_of(reading.consumer, after + b"\0")
    parts: list[bytes] = []
    for pending in list(islice(mine, reading.count or None)):
        entries = group.stream.entries(pending.entry_id, pending.entry_id)
        if budget is not None:
            budget.spend(len(reading.consumer) + PART_BYTES)
        if entries:
            parts += _encoded(entries, budget)
            group.put_pending(pending._replace(delivered_ms=db.now_ms, deliveries_count=pending.deliveries_count + 1))
        else:
            parts.append(array([bulk(format_id(pending.entry_id)), null_array(db.resp)]))
    return array(parts)
