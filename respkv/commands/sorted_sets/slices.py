"""The leader's side of a removal in slices (see `engine.plans.range_removal`). No client can use these commands.

Members travel as their sort keys (`ranking.ranked`), so a slice finds its place whatever was written meanwhile.
"""

from __future__ import annotations

from typing import Final

from respkv.commands.shared.elements import elements_of
from respkv.commands.sorted_sets.ranges import Range
from respkv.datatypes.elements.causal_context import context_of
from respkv.datatypes.elements.cells import anchors_in
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.types.ranking import NAME_AT, Ranking, ranked, scored
from respkv.engine.declare import internal
from respkv.errors import ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import RANGE, SLICE
from respkv.leader.notifications import CLASS_OF
from respkv.resp.writer import bulks
from respkv.versions.records import is_identity

MEMBERS_MAX = 200
"""The most members of a slice. Each may copy a section. It is not `Final`, because the simulator changes it."""
BYTES_MAX: Final = 1 << 20
"""A slice of long members has fewer of them."""


@internal(RANGE)
def fix_range(db: Keyspace, words: list[bytes]) -> bytes:
    """Return the length of a range, its first and its last member, and the key's causal context.

    The key is followed by the name of the client's command, and by its bounds.
    """
    _, key, name, low, high = words
    members = elements_of(db, key, SORTED_SET_KIND)
    start, end = Range(name, [low, high]).ranks(members)
    if start == end:
        return bulks([b"0", b"", b"", b""])
    ranking = members.ranking()
    return bulks(
        [b"%d" % (end - start), _member_at(ranking, start), _member_at(ranking, end - 1), db.collection(key).identity()]
    )


@internal(SLICE)
def remove_slice(db: Keyspace, words: list[bytes]) -> bytes:
    """Remove the first members from `first` to `last`, except those with writes that the context has not seen.

    Return how many were removed, and where the next slice begins. The last slice returns no such member, and publishes
    the keyspace event of the whole removal.
    """
    _, key, first, last, identity, event = words
    if min(len(first), len(last)) < NAME_AT or not is_identity(identity) or event.decode("latin-1") not in CLASS_OF:
        raise ClientError("malformed range")
    if db.kind(key) != SORTED_SET_KIND.code:
        return bulks([b"0", b""])
    members, seen = SORTED_SET_KIND.for_reading(db.collection(key), db.now_ms), context_of(identity)
    assert members is not None
    ranking = members.ranking()
    start, end = ranking.rank(*scored(first)), ranking.rank(*scored(last + b"\0"))
    stop = min(end, start + MEMBERS_MAX)
    while stop - start > 1 and ranking.bytes_in_ranks(start, stop) > BYTES_MAX:
        stop = (start + stop) // 2
    following = _member_at(ranking, stop) if stop < end else b""
    # A fold gives a cell a new version without any write of a client, so the anchors decide.
    names = [name for _, name in ranking.slice(start, stop) if all(map(seen.has_seen, anchors_in(members.cells[name])))]
    is_emptied = len(names) == len(members.cells)
    if names:
        changed = db.write(key, SORTED_SET_KIND)
        for name in names:
            changed.remove(name)
    if db.makes_events and not following:
        db.add_events([(event.decode(), key), ("del", key)] if is_emptied else [(event.decode(), key)])
    return bulks([b"%d" % len(names), following])


def _member_at(ranking: Ranking, rank: int) -> bytes:
    return ranked(*ranking.slice(rank, rank + 1)[0])
