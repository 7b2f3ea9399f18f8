"""The two steps of a blocking pop in an eventually consistent database. Only nodes send them.

PEEK shows the client's node the elements that the pop would take, and POP removes exactly those. So the node has the
elements before they leave their key, and can repeat either step after a lost reply (see `engine.plans.pops`).

Both have these words: the command, the key, the token of the offer, the end (LEFT, RIGHT, MIN or MAX), and the count,
which is 0 for commands that have none, such as BLPOP.
"""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.commands.shared.gathering import check_ranks, check_scattered
from respkv.databases import shown
from respkv.datatypes.elements.cells import versions_in
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.lists import LIST_KIND
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.engine.declare import internal
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.host import reservations_in
from respkv.leader.internal_names import PEEK, POP, POP_AGAIN
from respkv.leader.notifications import KeyEvents
from respkv.pulse import PULSE
from respkv.resp.writer import NULL_2, ONE, array, bulk, bulks, double
from respkv.transport import codec
from respkv.versions.records import LIST, SORTED_SET

Elements = dict[bytes, bytes]
"""The version of each element, by its name."""
_EVENTS: Final = {b"LEFT": "lpop", b"RIGHT": "rpop", b"MIN": "zpopmin", b"MAX": "zpopmax"}
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = codec.decoder(Elements)


def _is_list(words: list[bytes]) -> bool:
    return words[3] in {b"LEFT", b"RIGHT"}


def _part(db: Keyspace, words: list[bytes]) -> Part | None:
    """Return the elements of the key, or None if it is gone or has another type now."""
    if _is_list(words):
        return db.read(words[1], LIST_KIND) if db.kind(words[1]) == LIST else None
    return db.read(words[1], SORTED_SET_KIND) if db.kind(words[1]) == SORTED_SET else None


def _at_end(db: Keyspace, words: list[bytes], part: Part, *, skipped: int, count: int) -> Elements:
    """Return some elements at the end of a key, in the order in which a pop takes them."""
    size, is_last = len(part.cells), words[3] in {b"RIGHT", b"MAX"}
    start, stop = min(skipped, size), min(skipped + count, size)
    if is_last:
        start, stop = size - stop, size - start
    if words[4] != b"0" and _is_list(words):
        check_ranks(db, [b"BLMPOP"], part.cells, start=start, stop=stop)
    elif words[4] != b"0":
        check_scattered(db, [b"BZMPOP"], part.cells, count)
    found = list(part.cells_in_ranks(start, stop).items())
    return {name: b"".join(versions_in(cell)) for name, cell in (found[::-1] if is_last else found)}


def _describe(db: Keyspace, words: list[bytes], part: Part, *, skipped: int) -> bytes:
    key, count = words[1], int(words[4])
    elements = _at_end(db, words, part, skipped=skipped, count=max(count, 1))
    if not elements:
        return NULL_2
    members = None if _is_list(words) else db.read(key, SORTED_SET_KIND)
    items: list[bytes] = []
    for name in elements:
        PULSE.step()
        if members is None:
            items.append(bulk(part.get(name) or b""))
        else:
            pair = [bulk(name), double(members.score(name) or 0.0, db.resp)]
            items += [array(pair)] if count else pair
    return bulks([key, _encode(elements), array([bulk(shown(key)), *([array(items)] if count else items)])])


@internal(PEEK)
def peek(db: Keyspace, words: list[bytes]) -> bytes:
    """Return the key, its `Elements` for this offer, and the client's reply. Each earlier offer gets one element."""
    part = _part(db, words)
    if part is None:
        return NULL_2
    return _describe(db, words, part, skipped=len(reservations_in(db).reserved.get(words[1], ())))


def _event(words: list[bytes]) -> str:
    return _EVENTS[words[3]]


@internal(POP, event=KeyEvents(_event))
def pop(db: Keyspace, words: list[bytes]) -> bytes:
    """Remove the `Elements` in the last word, and return 1, if they are at the end of the key.

    They are not if an earlier offer was declined. Then reply as PEEK does, or with nil if the offer has ended.
    """
    part, elements = _part(db, words), _decode(words[5])
    if part is None:
        return NULL_2
    if _at_end(db, words, part, skipped=0, count=len(elements)) == elements:
        return _remove(db, words, list(elements))
    return _describe(db, words, part, skipped=0) if reservations_in(db).is_owner(words[1], words[2]) else NULL_2


@internal(POP_AGAIN, event=KeyEvents(_event))
def pop_again(db: Keyspace, words: list[bytes]) -> bytes:
    """Remove those of the `Elements` in the last word that are still there, wherever they are."""
    part, elements = _part(db, words), _decode(words[5])
    if part is None:
        return ONE
    cells = part.cells
    left = [name for name in elements if name in cells and b"".join(versions_in(cells[name])) == elements[name]]
    return _remove(db, words, left) if left else ONE


def _remove(db: Keyspace, words: list[bytes], names: list[bytes]) -> bytes:
    part: Part = db.write(words[1], LIST_KIND) if _is_list(words) else db.write(words[1], SORTED_SET_KIND)
    for name in names:
        PULSE.step()
        part.remove(name)
    return ONE
