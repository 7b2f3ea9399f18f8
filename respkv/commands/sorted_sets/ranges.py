"""Ranges of sorted sets: by rank, by score, or by name."""

from __future__ import annotations

import math
from typing import Final

from respkv.commands.shared.elements import elements_of, index_range, keeps_few
from respkv.commands.shared.gathering import check_scattered, check_size, fits_scattered, is_huge
from respkv.commands.shared.options import options_in
from respkv.commands.sorted_sets.basic import Scored, scored, store
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.types.ranking import MEMBER_BYTES
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import READ, WRITE
from respkv.errors import ClientError, SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.limits import SEARCHED_BYTES_MAX
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_bound, parse_integer
from respkv.resp.writer import bulks, integer

_LIMIT = "[LIMIT (offset:integer count:integer)]"
_IN_STEPS: Final = "ZCOUNT or ZLEXCOUNT, and ZREMRANGEBYRANK in steps of 1000 members"
Bound = float | bytes | None
"""The score or the name before which a range begins or ends. None is the end of the sorted set."""

_RANK: Final = b"BYRANK"
_SCORE: Final = b"BYSCORE"
_NAME: Final = b"BYLEX"
_FORMS: Final = {
    b"ZREVRANGE": (_RANK, True),
    b"ZRANGEBYSCORE": (_SCORE, False),
    b"ZREVRANGEBYSCORE": (_SCORE, True),
    b"ZRANGEBYLEX": (_NAME, False),
    b"ZREVRANGEBYLEX": (_NAME, True),
    b"ZCOUNT": (_SCORE, False),
    b"ZLEXCOUNT": (_NAME, False),
    b"ZREMRANGEBYRANK": (_RANK, False),
    b"ZREMRANGEBYSCORE": (_SCORE, False),
    b"ZREMRANGEBYLEX": (_NAME, False),
}
"""What kind of range a command has, and whether it begins at the end. For ZRANGE and ZRANGESTORE, options decide."""
_OPTIONS: Final = {b"LIMIT": 2, b"WITHSCORES": 0, b"REV": 0, _SCORE: 0, _NAME: 0}
WALKED_MAX: Final = 128
"""Ranges by name are unspecified if scores differ. Up to this number of members, Redis walks along them, and programs
rely on what it finds. In larger sets its answer is random."""


class Range:
    """The first and the last member that a command asks for, and its options."""

    def __init__(self, name: bytes, words: list[bytes]) -> None:
        by, self._is_reversed = _FORMS.get(name.upper(), (b"", False))
        self.is_scored = False
        self._offset = 0
        self._limit = -1
        self._by = (self._take_options(name, words[2:], by=by) if len(words) > 2 else by) or _RANK
        if self._by == _RANK and self._limit != -1:
            raise ClientError("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
        if self._by == _NAME and self.is_scored:
            raise ClientError("syntax error, WITHSCORES not supported in combination with BYLEX")
        self._first = self._last = 0
        self._start: Bound = None
        self._end: Bound = None
        low, high = words[:2]
        if self._by == _RANK:
            self._offset = 0
            self._first, self._last = parse_integer(low), parse_integer(high)
            return
        if self._is_reversed:
            low, high = high, low
        bound = _score_bound if self._by == _SCORE else _name_bound
        self._start, self._end = bound(low, is_end=False), bound(high, is_end=True)

    def _take_options(self, name: bytes, words: list[bytes], *, by: bytes) -> bytes:
        """Return the kind of the range, which an option may choose if `by` is empty."""
        has_choice = not by
        for option, arguments in options_in(words, _OPTIONS):
            if option == b"WITHSCORES" and name.upper() != b"ZRANGESTORE":
                self.is_scored = True
            elif option == b"LIMIT":
                self._offset, self._limit = map(parse_integer, arguments)
            elif option == b"REV" and has_choice and not self._is_reversed:
                self._is_reversed = True
            elif option in {_SCORE, _NAME} and not by:
                by = option
            else:
                raise SyntaxProblemError
        return by

    def span(self, members: SortedSet) -> tuple[int, int]:
        """Return the ranks where the range begins and ends, after the offset of LIMIT.

        The end may lie before the beginning.
        """
        size = len(members.cells)
        if self._by == _RANK:
            start, end = index_range(self._first, self._last, size)
        elif self._by == _NAME and size <= WALKED_MAX and _has_unequal_scores(members):
            start, end = self._walk([name for _, name in members.ranking().slice(0, size)])
        else:
            start, end = _rank_of(members, self._start), _rank_of(members, self._end)
            return (start, end - self._offset) if self._is_reversed else (start + self._offset, end)
        return (size - end, size - start) if self._is_reversed else (start, end)

    def _walk(self, names: list[bytes]) -> tuple[int, int]:
        """Return after how many steps in its direction a range by name begins and ends, if the names are unsorted."""
        low, high = self._start, self._end
        entered = [isinstance(low, bytes) and name >= low for name in names]
        inside = [not isinstance(high, bytes) or name < high for name in names]
        if not (entered[-1] and inside[0]):
            return 0, 0
        if self._is_reversed:
            entered, inside = inside[::-1], entered[::-1]
        first = entered.index(True)
        if not inside[first]:
            return 0, 0
        start = end = first + self._offset
        while end < len(names) and inside[end]:
            end += 1
        return start, end

    def ranks(self, members: SortedSet) -> tuple[int, int]:
        """Return `span` with the count of LIMIT."""
        if self._offset < 0:
            return 0, 0
        start, end = self.span(members)
        if self._limit >= 0 and self._is_reversed:
            start = max(start, end - self._limit)
        elif self._limit >= 0:
            end = min(end, start + self._limit)
        return (start, end) if start < end else (0, 0)

    def of(self, db: Keyspace, words: list[bytes], members: SortedSet) -> list[Scored]:
        """Return the members. Raises RefusalError if they do not fit in memory."""
        start, end = self.ranks(members)
        if start == end:
            return []
        if is_huge(db, members.cells):
            size = members.ranking().bytes_in_ranks(start, end) + (end - start) * MEMBER_BYTES
            check_size(db, words, size, count=end - start)
        found: list[Scored] = members.ranking().slice(start, end)
        if self._is_reversed:
            found.reverse()
        return found


def _score_bound(word: bytes, *, is_end: bool) -> Bound:
    """Parse a score, which is part of the range unless a bracket stands before it."""
    is_exclusive = word.startswith(b"(")
    score = parse_bound(word[is_exclusive:])
    if score is None:
        raise ClientError("min or max is not a float")
    if is_exclusive == is_end:
        return score
    return None if score == math.inf else math.nextafter(score, math.inf)


def _name_bound(word: bytes, *, is_end: bool) -> Bound:
    """Parse `[name`, `(name`, `-` or `+`."""
    if word == b"-":
        return b""
    if word == b"+":
        return None
    if word[:1] not in {b"[", b"("}:
        raise ClientError("min or max not valid string range item")
    return word[1:] if (word[:1] == b"(") == is_end else word[1:] + b"\0"


def _has_unequal_scores(members: SortedSet) -> bool:
    size = len(members.cells)
    return size > 1 and members.ranking().slice(0, 1)[0][0] != members.ranking().slice(size - 1, size)[0][0]


def _rank_of(members: SortedSet, bound: Bound) -> int:
    """Return how many members stand before a bound."""
    if bound is None or not members:
        return len(members.cells)
    ranking = members.ranking()
    if isinstance(bound, bytes):
        # All members have the same score, or the result is undefined.
        return ranking.rank(ranking.slice(0, 1)[0][0], bound)
    return ranking.rank(bound)


@key_command(
    f"ZREVRANGEBYLEX key max min {_LIMIT}",
    flags="readonly",
    group="sorted-set",
    since="2.8.9",
    instead="ZREVRANGEBYLEX with a smaller LIMIT",
)
@key_command(
    f"ZRANGEBYLEX key min max {_LIMIT}",
    flags="readonly",
    group="sorted-set",
    since="2.8.9",
    instead="ZRANGEBYLEX with a smaller LIMIT",
)
@key_command(
    f"ZREVRANGEBYSCORE key max:double min:double [WITHSCORES] {_LIMIT}",
    flags="readonly",
    group="sorted-set",
    since="2.2.0",
    instead="ZREVRANGEBYSCORE with a smaller LIMIT",
)
@key_command(
    f"ZRANGEBYSCORE key min:double max:double [WITHSCORES] {_LIMIT}",
    flags="readonly",
    group="sorted-set",
    since="1.0.5",
    instead="ZRANGEBYSCORE with a smaller LIMIT",
)
@key_command(
    "ZREVRANGE key start:integer stop:integer [WITHSCORES]",
    flags="readonly",
    group="sorted-set",
    since="1.2.0",
    instead="ZREVRANGE with a shorter range, or ZSCAN",
)
@key_command(
    f"ZRANGE key start stop [BYSCORE | BYLEX] [REV] {_LIMIT} [WITHSCORES]",
    flags="readonly",
    group="sorted-set",
    since="1.2.0",
    instead="ZRANGE with a shorter range or a smaller LIMIT, or ZSCAN",
)
def zrange(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a sorted set between two ranks, scores or names, in ascending order or reversed (REV)."""
    asked = Range(words[0], words[2:])
    found = asked.of(db, words, elements_of(db, words[1], SORTED_SET_KIND))
    return scored(found, db.resp) if asked.is_scored else bulks([name for _, name in found])


@write_command(
    f"ZRANGESTORE dst:key src:key min max [BYSCORE | BYLEX] [REV] {_LIMIT}",
    flags="write denyoom",
    group="sorted-set",
    since="6.2.0",
    access=(WRITE, READ),
    event=KeyEvents("zrangestore", only_del=True),
    key_flags="OW update, RO access",
    instead="ZRANGE with short ranges, and ZADD",
)
def zrangestore(db: Keyspace, words: list[bytes]) -> bytes:
    """Replaces the destination with what ZRANGE would read, scores included, and replies with its size."""
    return store(db, words[1], Range(words[0], words[3:]).of(db, words, elements_of(db, words[2], SORTED_SET_KIND)))


@key_command("ZLEXCOUNT key min max", flags="readonly fast", group="sorted-set", since="2.8.9")
@key_command("ZCOUNT key min:double max:double", flags="readonly fast", group="sorted-set", since="2.0.0")
def zcount(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how much of a sorted set lies between two scores (ZCOUNT) or two names (ZLEXCOUNT)."""
    start, end = Range(words[0], words[2:]).span(elements_of(db, words[1], SORTED_SET_KIND))
    return integer(max(end - start, 0))


@write_command(
    "ZREMRANGEBYLEX key min max",
    flags="write",
    group="sorted-set",
    since="2.8.9",
    access=WRITE,
    event="zremrangebylex",
    key_flags="RW delete",
    instead=_IN_STEPS,
    has_slices=True,
)
@write_command(
    "ZREMRANGEBYSCORE key min:double max:double",
    flags="write",
    group="sorted-set",
    since="1.2.0",
    access=WRITE,
    event="zremrangebyscore",
    key_flags="RW delete",
    instead=_IN_STEPS,
    has_slices=True,
)
@write_command(
    "ZREMRANGEBYRANK key start:integer stop:integer",
    flags="write",
    group="sorted-set",
    since="2.0.0",
    access=WRITE,
    event="zremrangebyrank",
    key_flags="RW delete",
    instead=_IN_STEPS,
    has_slices=True,
)
def zremrange(db: Keyspace, words: list[bytes]) -> bytes:
    """Drops what lies between two ranks, scores or names. A large removal may run in slices, not atomically."""
    asked = Range(words[0], words[2:])
    members = elements_of(db, words[1], SORTED_SET_KIND)
    start, end = asked.ranks(members)
    if _keep_rest(db, words[1], members, start=start, end=end):
        return integer(end - start)
    check_scattered(db, words, members.cells, end - start)
    if start < end:
        db.write(words[1], SORTED_SET_KIND).remove_ranks(start, end)
    return integer(end - start)


def _keep_rest(db: Keyspace, key: bytes, members: SortedSet, *, start: int, end: int) -> bool:
    """Remove a range by replacing the set with its other members, if these are few. Returns whether it did."""
    kept = [(0, start), (end, len(members.cells))]
    if not members.cells.is_divided or not keeps_few(db, key, members.ranking(), kept):
        return False
    if not _may_omit_receipts(db, key, members, removed_count=end - start):
        return False
    db.write(key, SORTED_SET_KIND)
    db.keep_only(key, SORTED_SET_KIND.code, kept)
    return True


def _may_omit_receipts(db: Keyspace, key: bytes, members: SortedSet, *, removed_count: int) -> bool:
    """Return whether members may be removed without receipts for their increments (see `keyspace.resets`).

    They may if no receipt is needed. If they are too many to remove one by one, it is enough that no other leader is
    expected, as for DEL of a large key.
    """
    collection, actor = db.collection(key), db.local_actor.actor
    if not db.rules.merges_writes:
        return True
    if not fits_scattered(db, members.cells, removed_count):
        if not db.rules.resets.expects_other_leaders():
            return True
        if members.cells.size_bytes > SEARCHED_BYTES_MAX and collection.parts_with_other_totals(actor):
            return False
    return not collection.needs_receipts(actor)
