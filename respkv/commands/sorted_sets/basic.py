"""Commands on the members of a sorted set. Ranges are in `ranges`, and unions and the like in `algebra`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final

from respkv.commands.shared.elements import (
    bound_for,
    elements_of,
    random_name,
    random_names,
    remove_named,
)
from respkv.commands.shared.gathering import check_named, check_scattered
from respkv.commands.shared.options import leading_flags, parse_mode
from respkv.commands.shared.scan_options import SCAN_OPTIONS, scan_names, scan_reply
from respkv.databases import shown
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.types.sorted_sets import pack_score, score_of
from respkv.engine.declare import key_command, write_command
from respkv.engine.plans.blocking import parse_timeout
from respkv.engine.plans.pops import parse_pop, pop_across
from respkv.engine.spec import BOTH, EITHER, WRITE
from respkv.errors import ArgumentCountError, ClientError, NotAFloatError, SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import format_double, parse_at_least, parse_double
from respkv.resp.writer import EMPTY_ARRAY, ONE, ZERO, array, bulk, bulks, double, integer, null_array
from respkv.versions.records import SORTED_SET

Scored = tuple[float, bytes]
"""A score and its member. Sorted sets have this order."""

_OPTIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))


def scored(found: Sequence[Scored], resp: int, *, is_nested: bool = True) -> bytes:
    """Encode members with their scores. Each pair is an array of its own, but not in RESP2."""
    if resp == 3 and is_nested:
        return array([b"*2\r\n" + bulk(name) + double(score, 3) for score, name in found])
    if resp == 3:
        return b"*%d\r\n" % (2 * len(found)) + b"".join([bulk(name) + double(score, 3) for score, name in found])
    return bulks([word for score, name in found for word in (name, format_double(score))])


def _with_packed_scores(found: Sequence[Scored]) -> Iterator[tuple[bytes, bytes]]:
    for score, name in found:
        yield name, pack_score(score)


def store(db: Keyspace, key: bytes, found: Sequence[Scored]) -> bytes:
    """Replace what a key holds by a sorted set, and return the number of its members."""
    if found:
        db.overwrite(key, SORTED_SET_KIND).put_all(_with_packed_scores(found))
    else:
        db.delete(key)
    return integer(len(found))


# --- writing scores


def named_scores(db: Keyspace, words: list[bytes]) -> list[float | None]:
    """Return the scores of the members that a command names. Its other words may be members, too, but do not change."""
    members = db.read(words[1], SORTED_SET_KIND) if db.kind(words[1]) == SORTED_SET else None
    return [None if members is None else members.score(word) for word in words[2:]]


def _zadd_event(words: list[bytes]) -> str:
    options = takewhile(_OPTIONS.__contains__, [word.upper() for word in words[2:]])
    return "zincr" if b"INCR" in options else "zadd"


@write_command(
    "ZADD key [NX | XX] [GT | LT] [CH] [INCR] (score:double member) ...",
    flags="write denyoom fast",
    group="sorted-set",
    since="1.2.0",
    access=WRITE,
    event=KeyEvents(_zadd_event, state=named_scores),
)
def zadd(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes pairs of score and member. Options limit it to new or existing members, or to one direction."""
    if len(words) == 4:
        try:
            score = parse_double(words[2])
        except NotAFloatError:
            # It may be an option. Then the number of words is wrong.
            return _add(db, words)
        return ONE if db.write(words[1], SORTED_SET_KIND).put_score(words[3], score) else ZERO
    return _add(db, words)


def _add(db: Keyspace, words: list[bytes]) -> bytes:
    flags = leading_flags(words[2:], _OPTIONS)
    start, options = 2 + len(flags), frozenset(flags)
    if start == len(words) or (len(words) - start) % 2:
        raise SyntaxProblemError
    if options >= {b"NX", b"XX"}:
        raise ClientError("XX and NX options at the same time are not compatible")
    if len(options & {b"GT", b"LT", b"NX"}) > 1:
        raise ClientError("GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options:
        if len(words) - start > 2:
            raise ClientError("INCR option supports a single increment-element pair")
        return _increase(db, words[1], words[start + 1], parse_double(words[start]), options)
    scores = [parse_double(word) for word in words[start::2]]
    check_named(db, words[1], SORTED_SET, len(scores))
    members = elements_of(db, words[1], SORTED_SET_KIND)
    is_open, bound = False, b""
    added = changed = 0
    for score, name in zip(scores, words[start + 1 :: 2], strict=True):
        before = members.score(name)
        if not _may_change(options, before=before, score=score):
            continue
        if not is_open:
            members, is_open, bound = db.write(words[1], SORTED_SET_KIND), True, bound_for(db, options)
        members.put_bound(name, score, bound)
        added += before is None
        changed += before != score
    return integer(changed if b"CH" in options else added)


def _may_change(options: frozenset[bytes], *, before: float | None, score: float) -> bool:
    if before is None:
        return b"XX" not in options
    if b"NX" in options or (b"GT" in options and score <= before):
        return False
    return b"LT" not in options or score < before


@write_command(
    "ZINCRBY key increment:integer member",
    flags="write denyoom fast",
    group="sorted-set",
    since="1.2.0",
    access=BOTH,
    event=KeyEvents("zincr", state=named_scores),
)
def zincrby(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds an amount to a member's score, which is 0 for a new member, and replies with the sum."""
    if words[2].upper() in _OPTIONS:
        raise SyntaxProblemError
    return _increase(db, words[1], words[3], parse_double(words[2]), frozenset())


def _increase(db: Keyspace, key: bytes, name: bytes, amount: float, options: frozenset[bytes]) -> bytes:  # noqa: PLR0917
    before = elements_of(db, key, SORTED_SET_KIND).score(name)
    score = amount if before is None else before + amount
    if score != score and b"NX" not in options:  # noqa: PLR0124 - this is how to find NaN
        raise ClientError("resulting score is not a number (NaN)")
    if not _may_change(options, before=before, score=score):
        return db.nil
    if not db.rules.merges_writes:
        db.write(key, SORTED_SET_KIND).put_score(name, score)
        return double(score + 0.0, db.resp)
    return double(db.write(key, SORTED_SET_KIND).increase(name, amount), db.resp)


@write_command(
    "ZREM key member ...",
    flags="write fast",
    group="sorted-set",
    since="1.2.0",
    access=WRITE,
    event="zrem",
    key_flags="RW delete",
)
def zrem(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes the named members out of a sorted set, and counts those that were in it."""
    return remove_named(db, words, SORTED_SET_KIND)


# --- reading scores and ranks


@key_command("ZSCORE key member", flags="readonly fast", group="sorted-set", since="1.2.0")
def zscore(db: Keyspace, words: list[bytes]) -> bytes:
    """Looks up one member's score. The reply is nil if the sorted set lacks that member."""
    score = elements_of(db, words[1], SORTED_SET_KIND).score(words[2])
    return db.nil if score is None else double(score, db.resp)


@key_command("ZMSCORE key member ...", flags="readonly fast", group="sorted-set", since="6.2.0")
def zmscore(db: Keyspace, words: list[bytes]) -> bytes:
    """Looks up a score for each named member, with nil for those that the sorted set lacks."""
    members = elements_of(db, words[1], SORTED_SET_KIND)
    scores = [members.score(name) for name in words[2:]]
    return array([db.nil if score is None else double(score, db.resp) for score in scores])


@key_command("ZCARD key", flags="readonly fast", group="sorted-set", since="1.2.0", access=EITHER)
def zcard(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells the size of a sorted set, which is 0 for a missing key."""
    return integer(len(elements_of(db, words[1], SORTED_SET_KIND).cells))


@key_command("ZREVRANK key member [WITHSCORE]", flags="readonly fast", group="sorted-set", since="2.0.0")
@key_command("ZRANK key member [WITHSCORE]", flags="readonly fast", group="sorted-set", since="2.0.0")
def zrank(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how many members come before this one: from the lowest score, or with ZREVRANK from the highest."""
    if len(words) > 4:
        raise ArgumentCountError(words[0])
    parse_mode(words[3:], (b"WITHSCORE",))
    members = elements_of(db, words[1], SORTED_SET_KIND)
    score = members.score(words[2])
    if score is None:
        return null_array(db.resp) if len(words) == 4 else db.nil
    rank = members.ranking().rank(score, words[2])
    reply = integer(len(members.cells) - 1 - rank if words[0].upper() == b"ZREVRANK" else rank)
    return array([reply, double(score, db.resp)]) if len(words) == 4 else reply


# --- removing the first or the last members


@write_command(
    "ZPOPMAX key [count:integer]",
    flags="write fast",
    group="sorted-set",
    since="5.0.0",
    access=BOTH,
    event="zpopmax",
    key_flags="RW access delete",
    instead="ZPOPMAX with a smaller count",
)
@write_command(
    "ZPOPMIN key [count:integer]",
    flags="write fast",
    group="sorted-set",
    since="5.0.0",
    access=BOTH,
    event="zpopmin",
    key_flags="RW access delete",
    instead="ZPOPMIN with a smaller count",
)
def zpopmin(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes members out at the low (ZPOPMIN) or high (ZPOPMAX) end, and replies with them and their scores."""
    if len(words) > 3:
        raise SyntaxProblemError
    count = parse_at_least(0, words[2]) if len(words) == 3 else 1
    if not count:
        db.read(words[1], SORTED_SET_KIND)  # It raises an error if the type is wrong.
        return EMPTY_ARRAY
    if count > 1 and not db.fits_whole(words[1]):
        check_scattered(db, words, elements_of(db, words[1], SORTED_SET_KIND).cells, count)
    members, is_last = db.write_existing(words[1], SORTED_SET_KIND), words[0].upper() == b"ZPOPMAX"
    return (
        EMPTY_ARRAY
        if members is None
        else scored(members.pop(count, is_last=is_last), db.resp, is_nested=len(words) == 3)
    )


@write_command(
    "BZPOPMAX key ... timeout:double",
    flags="write blocking fast",
    group="sorted-set",
    since="5.0.0",
    across=pop_across,
    access=BOTH,
    event="zpopmax",
    key_flags="RW access delete",
)
@write_command(
    "BZPOPMIN key ... timeout:double",
    flags="write blocking fast",
    group="sorted-set",
    since="5.0.0",
    across=pop_across,
    access=BOTH,
    event="zpopmin",
    key_flags="RW access delete",
)
def bzpopmin(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes one member from the low (MIN) or high (MAX) end of the first nonempty sorted set, or waits for one."""
    parse_timeout(words[-1])
    for key in words[1:-1]:
        members = db.write_existing(key, SORTED_SET_KIND)
        if members is not None:
            ((score, name),) = members.pop(1, is_last=words[0].upper() == b"BZPOPMAX")
            return array([bulk(shown(key)), bulk(name), double(score, db.resp)])
    return null_array(db.resp)


def _pop_event(words: list[bytes]) -> str:
    return "zpopmax" if parse_pop(words, b"MIN", b"MAX")[1] else "zpopmin"


@write_command(
    "BZMPOP timeout:double numkeys:integer key ... <MIN | MAX> [COUNT count:integer]",
    flags="write blocking",
    group="sorted-set",
    since="7.0.0",
    across=pop_across,
    access=BOTH,
    event=KeyEvents(_pop_event),
    key_flags="RW access delete",
    instead="BZMPOP with a smaller count",
)
@write_command(
    "ZMPOP numkeys:integer key ... <MIN | MAX> [COUNT count:integer]",
    flags="write",
    group="sorted-set",
    since="7.0.0",
    across=pop_across,
    access=BOTH,
    event=KeyEvents(_pop_event),
    key_flags="RW access delete",
    instead="ZMPOP with a smaller count",
)
def zmpop(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes up to COUNT members from one end of the first nonempty sorted set. BZMPOP waits if all are empty."""
    names, is_last, count = parse_pop(words, b"MIN", b"MAX")
    for key in names:
        members = db.read(key, SORTED_SET_KIND)
        if members is not None:
            check_scattered(db, words, members.cells, count)
            found = db.write(key, SORTED_SET_KIND).pop(count, is_last=is_last)
            return array(
                [bulk(shown(key)), array([array([bulk(name), double(score, db.resp)]) for score, name in found])]
            )
    return null_array(db.resp)


# --- random members, and all of them


@key_command(
    "ZRANDMEMBER key [count:integer [WITHSCORES]]",
    flags="readonly",
    group="sorted-set",
    needs_leader=True,
    since="6.2.0",
    instead="ZRANDMEMBER with a smaller count",
)
def zrandmember(db: Keyspace, words: list[bytes]) -> bytes:
    """Samples a sorted set without changing it. With a negative count, a member can come several times."""
    if len(words) == 2:
        return random_name(db, words[1], SORTED_SET_KIND)
    members, names = random_names(db, words, SORTED_SET_KIND, option=b"WITHSCORES")
    return bulks(names) if len(words) == 3 else scored(_with_scores(members, names), db.resp)


@key_command(
    f"ZSCAN key cursor:integer {SCAN_OPTIONS} [NOSCORES]",
    flags="readonly",
    group="sorted-set",
    needs_leader=True,
    since="2.8.0",
)
def zscan(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a sorted set page by page, as pairs of member and score. The cursor is 0 after the last page."""
    members, cursor, names, wants_names = scan_names(db, words, SORTED_SET_KIND)
    # Redis returns a small sorted set in the order of its scores.
    page = sorted(_with_scores(members, names))
    if wants_names:
        return scan_reply(cursor, [name for _, name in page])
    return scan_reply(cursor, [word for score, name in page for word in (name, format_double(score))])


def _with_scores(members: Part, names: list[bytes]) -> list[tuple[float, bytes]]:
    return [(score_of(members.counted(name, members.cells[name])), name) for name in names]
