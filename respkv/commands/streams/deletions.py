"""XDELEX and XACKDEL, which delete entries with regard to the consumer groups."""

from __future__ import annotations

from functools import partial
from typing import Final

from respkv.commands.streams.basic import FEWER_IDS, check_some_entries, parse_id
from respkv.commands.streams.references import KEEPREF, MODE_SYNTAX, MODES, References
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.types.consumer_groups import Group
from respkv.datatypes.types.entry_ids import NO_ID
from respkv.datatypes.types.streams import Stream
from respkv.engine.declare import write_command
from respkv.engine.spec import WRITE
from respkv.errors import ClientError, SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import NO_EVENT
from respkv.resp.numbers import parse_at_least
from respkv.resp.writer import array, integer

NOT_FOUND: Final = integer(-1)
DELETED: Final = integer(1)
STILL_NEEDED: Final = integer(2)
_ARGUMENTS: Final = f"{MODE_SYNTAX} IDS (numids:integer id ...)"

_deletion = partial(
    write_command,
    flags="write fast",
    group="stream",
    since="8.2.0",
    access=WRITE,
    event=NO_EVENT,
    only_takes=True,
    instead=FEWER_IDS,
)


def _parse(words: list[bytes]) -> tuple[bytes, list[bytes]]:
    """Return the mode, and the IDs as the client has written them. Either may come first."""
    mode, place = b"", 0
    ids: list[bytes] = []
    while place < len(words):
        name = words[place].upper()
        if name in MODES and not mode:
            mode, place = name, place + 1
        elif name == b"IDS" and place + 1 < len(words):
            start = place + 2
            place = start + parse_at_least(1, words[place + 1], "Number of IDs must be a positive integer")
            if place > len(words):
                raise ClientError("The `numids` parameter must match the number of arguments")
            ids = words[start:place]
        else:
            raise SyntaxProblemError
    return mode or KEEPREF, ids


def _delete(stream: Stream, entry_id: bytes, references: References) -> bytes:
    if references.must_stay(entry_id):
        return STILL_NEEDED
    references.forget([entry_id])
    if entry_id == NO_ID or entry_id not in stream.cells:
        return NOT_FOUND
    stream.remove_entries([entry_id], deleted_id=entry_id)
    return DELETED


def _note_deletion(db: Keyspace, key: bytes, replies: list[bytes]) -> None:
    if db.observer is not None and DELETED in replies:
        db.add_event(("xdel", key))


@_deletion(f"XDELEX key {_ARGUMENTS}", key_flags="RW delete")
def xdelex(db: Keyspace, words: list[bytes]) -> bytes:
    """Deletes entries from a stream, with their references or only if all consumer groups have acknowledged them."""
    found = db.read(words[1], STREAM_KIND)
    mode, names = _parse(words[2:])
    if found is None:
        return array([NOT_FOUND] * len(names))
    ids = [parse_id(name) for name in names]
    check_some_entries(db, words, found, ids)
    stream = db.write(words[1], STREAM_KIND)
    references = References(stream, mode)
    replies = [_delete(stream, entry_id, references) for entry_id in ids]
    _note_deletion(db, words[1], replies)
    return array(replies)


@_deletion(f"XACKDEL key group {_ARGUMENTS}", key_flags="RW update delete")
def xackdel(db: Keyspace, words: list[bytes]) -> bytes:
    """Acknowledges entries for a consumer group, and deletes them from the stream."""
    found = db.read(words[1], STREAM_KIND)
    mode, names = _parse(words[3:])
    if found is None or not Group(found, words[2]).exists():
        return array([NOT_FOUND] * len(names))
    ids = [parse_id(name) for name in names]
    check_some_entries(db, words, found, ids)
    if not any(map(Group(found, words[2]).find_pending, ids)):
        return array([NOT_FOUND] * len(ids))
    stream = db.write(words[1], STREAM_KIND)
    group, references = Group(stream, words[2]), References(stream, mode)
    results = [_delete(stream, entry_id, references) if group.acknowledge(entry_id) else b"" for entry_id in ids]
    _note_deletion(db, words[1], results)
    # An entry that was pending counts as deleted even if it was gone before.
    return array([DELETED if result == NOT_FOUND else result or NOT_FOUND for result in results])
