"""XINFO: what is known of a stream, its groups and their consumers."""

from __future__ import annotations

from itertools import islice

from respkv.commands.streams.basic import check_entries, check_pending, encode_entries, existing_stream
from respkv.commands.streams.groups import group_of
from respkv.datatypes.rdb.streams import NODE_ENTRIES
from respkv.datatypes.types.consumer_groups import UNKNOWN, Consumer, Group, Pending, groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID, NO_ID, format_id
from respkv.engine.declare import container, key_command
from respkv.engine.table import wrong_subcommand
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import Encoded, array, encode

ENTRIES_SHOWN = 10

container("XINFO", group="stream", since="5.0.0")


def _positions(group: Group) -> dict[str, object]:
    """Return what both forms of XINFO tell about the position of a group."""
    read_count = group.read_count()
    return {
        "last-delivered-id": format_id(group.position().last_id),
        "entries-read": None if read_count == UNKNOWN else read_count,
        "lag": group.lag(),
    }


@key_command(
    "XINFO|STREAM key [FULL [COUNT count:integer]]",
    flags="readonly",
    since="5.0.0",
    instead="XINFO STREAM without FULL, and XRANGE or XPENDING with a count",
)
def stream(db: Keyspace, words: list[bytes]) -> bytes:
    """Shows a stream's length, IDs, and first and last entry. FULL lists entries, groups and consumers."""
    entries = existing_stream(db, words[2])
    options = [word.upper() for word in words[3:5]]
    if len(words) not in {3, 4, 6} or options not in [[], [b"FULL"], [b"FULL", b"COUNT"]]:
        raise wrong_subcommand(words)
    count = parse_integer(words[5]) if len(words) == 6 else ENTRIES_SHOWN
    count = ENTRIES_SHOWN if count < 0 else count
    state, length = entries.state(), entries.length()
    ends = [entries.entries(FIRST_ID, LAST_ID, count=1, left=left) for left in (True, False)]
    nodes_count = -(-length // NODE_ENTRIES)
    fields: dict[str, object] = {
        "length": length,
        "radix-tree-keys": nodes_count,
        "radix-tree-nodes": nodes_count + 1,
        "last-generated-id": format_id(entries.last_id()),
        "max-deleted-entry-id": format_id(state.deleted_id),
        "entries-added": entries.added_count(),
        "recorded-first-entry-id": format_id(ends[0][0][0] if length else NO_ID),
    }
    groups = groups_of(entries)
    if options:
        check_entries(db, words, entries, first=FIRST_ID, last=LAST_ID, count=count)
        for group in groups:
            check_pending(db, words, group)
        fields["entries"] = Encoded(array(encode_entries(entries.entries(FIRST_ID, LAST_ID, count=count))))
        fields["groups"] = [_describe_fully(group, count or None) for group in groups]
    else:
        fields["groups"] = len(groups)
        fields["first-entry"], fields["last-entry"] = (Encoded(encode_entries(end)[0]) if end else None for end in ends)
    return encode(fields, db.resp)


def _describe_fully(group: Group, count: int | None) -> dict[str, object]:
    """Return a group's part of XINFO STREAM FULL, with `count` pending entries, or all of them if it is None."""
    shown = islice(group.pending(), count)
    by_consumer: dict[bytes, list[Pending]] = {}
    for each in group.pending():
        by_consumer.setdefault(each.consumer, []).append(each)
    return {
        "name": group.name,
        **_positions(group),
        "pel-count": group.pending_count(),
        "pending": [
            [format_id(each.entry_id), each.consumer, each.delivered_ms, each.deliveries_count] for each in shown
        ],
        "consumers": [_describe_consumer(each, by_consumer.get(each.name, []), count) for each in group.consumers()],
    }


def _describe_consumer(consumer: Consumer, pending: list[Pending], count: int | None) -> dict[str, object]:
    return {
        "name": consumer.name,
        "seen-time": consumer.seen_ms,
        "active-time": consumer.active_ms,
        "pel-count": len(pending),
        "pending": [[format_id(each.entry_id), each.delivered_ms, each.deliveries_count] for each in pending[:count]],
    }


@key_command("XINFO|GROUPS key", flags="readonly", since="5.0.0")
def groups(db: Keyspace, words: list[bytes]) -> bytes:
    """Shows for each group of a stream its position, its lag, and its counts of consumers and pending entries."""
    described = [
        {"name": group.name, "consumers": len(group.consumers()), "pending": group.pending_count(), **_positions(group)}
        for group in groups_of(existing_stream(db, words[2]))
    ]
    return encode(described, db.resp)


@key_command("RESPKV|LATE key group", flags="readonly")
def respkv_late(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the IDs of the entries that a consumer group has gone beyond, and still has to get."""
    group = group_of(existing_stream(db, words[2]), words)
    late_ids = group.late_ids(db.collection(words[2]).context)
    return encode([format_id(each) for each in late_ids if group.find_pending(each) is None], db.resp)


@key_command(
    "XINFO|CONSUMERS key group", flags="readonly", since="5.0.0", instead="XINFO GROUPS, or XPENDING with a count"
)
def consumers(db: Keyspace, words: list[bytes]) -> bytes:
    """Shows for each consumer of a group how many entries it has pending, and how long it has been idle."""
    group = group_of(existing_stream(db, words[2]), words)
    check_pending(db, words, group)
    counts = group.pending_counts()
    described = [
        {
            "name": consumer.name,
            "pending": counts.get(consumer.name, 0),
            "idle": max(db.now_ms - consumer.seen_ms, 0),
            "inactive": UNKNOWN if consumer.active_ms == UNKNOWN else db.now_ms - consumer.active_ms,
        }
        for consumer in group.consumers()
    ]
    return encode(described, db.resp)
