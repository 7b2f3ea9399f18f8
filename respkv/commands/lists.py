"""Commands on lists."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from respkv.commands.shared.elements import elements_of, index_range, keeps_few, remove
from respkv.commands.shared.gathering import check_ranks, check_size, is_huge, reach, refusal
from respkv.commands.shared.options import options_in, parse_choice
from respkv.databases import shown
from respkv.datatypes.kinds.lists import LIST_KIND
from respkv.datatypes.types.lists import List
from respkv.engine.context import Request
from respkv.engine.declare import key_command, write_command
from respkv.engine.plans.blocking import parse_timeout
from respkv.engine.plans.cross_partition import move_across
from respkv.engine.plans.pops import block_on_move, parse_pop, pop_across
from respkv.engine.plans.scratch import check_words
from respkv.engine.spec import BOTH, EITHER, WRITE, Command
from respkv.errors import ArgumentCountError, ClientError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import LIST_END
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_at_least, parse_integer, parse_signed
from respkv.resp.writer import EMPTY_ARRAY, OK, ZERO, array, bulk, bulks, integer, null_array
from respkv.storage.section_cache import SEARCH_S_PER_TURN
from respkv.transport.steps import Steps

_END: Final = "<LEFT | RIGHT>"
_MATCH_BYTES: Final = 200
"""The memory that one match of a search takes."""


# --- the ends


@write_command(
    "LPUSH key element ...",
    flags="write denyoom fast",
    group="list",
    access=WRITE,
    event="lpush",
    key_flags="RW insert",
)
@write_command(
    "RPUSH key element ...",
    flags="write denyoom fast",
    group="list",
    access=WRITE,
    event="rpush",
    key_flags="RW insert",
)
def push(db: Keyspace, words: list[bytes]) -> bytes:
    """Puts elements one by one at the head (LPUSH) or tail (RPUSH) of a list, and replies with its length."""
    elements = db.write(words[1], LIST_KIND)
    elements.push(words[2:], left=words[0][:1] in b"Ll")
    return integer(len(elements.cells))


@write_command(
    "LPUSHX key element ...",
    flags="write denyoom fast",
    group="list",
    since="2.2.0",
    access=WRITE,
    event="lpush",
    key_flags="RW insert",
)
@write_command(
    "RPUSHX key element ...",
    flags="write denyoom fast",
    group="list",
    since="2.2.0",
    access=WRITE,
    event="rpush",
    key_flags="RW insert",
)
def pushx(db: Keyspace, words: list[bytes]) -> bytes:
    """Works like LPUSH or RPUSH on an existing list. A missing key stays missing, and the reply is 0."""
    return ZERO if db.read(words[1], LIST_KIND) is None else push(db, words)


@write_command(
    "LPOP key [count:integer]",
    flags="write fast",
    group="list",
    access=BOTH,
    event="lpop",
    key_flags="RW access delete",
    instead="LPOP with a smaller count",
)
@write_command(
    "RPOP key [count:integer]",
    flags="write fast",
    group="list",
    access=BOTH,
    event="rpop",
    key_flags="RW access delete",
    instead="RPOP with a smaller count",
)
def pop(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes one element, or up to count, off the head (LPOP) or tail (RPOP) of a list."""
    left = words[0][:1] in b"Ll"
    if len(words) == 2:
        elements = db.write_existing(words[1], LIST_KIND)
        return db.nil if elements is None else bulk(elements.pop(left=left))
    if len(words) > 3:
        raise ArgumentCountError(words[0])
    count = parse_at_least(0, words[2])
    elements = db.read(words[1], LIST_KIND)
    if elements is None:
        return null_array(db.resp)
    if not count:
        return EMPTY_ARRAY
    _check_end(db, words, elements, count, left=left)
    return bulks(db.write(words[1], LIST_KIND).pop_many(count, left=left))


def _check_end(db: Keyspace, words: list[bytes], elements: List, count: int, *, left: bool) -> None:
    """Refuse the command if this many elements at one end do not fit in memory."""
    start = 0 if left else max(len(elements.cells) - count, 0)
    check_ranks(db, words, elements.cells, start=start, stop=start + count)


@write_command(
    "BRPOP key ... timeout:double",
    flags="write blocking",
    group="list",
    since="2.0.0",
    across=pop_across,
    access=BOTH,
    event="rpop",
    key_flags="RW access delete",
)
@write_command(
    "BLPOP key ... timeout:double",
    flags="write blocking",
    group="list",
    since="2.0.0",
    across=pop_across,
    access=BOTH,
    event="lpop",
    key_flags="RW access delete",
)
def blpop(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes an element off the head (BLPOP) or tail (BRPOP) of the first nonempty list, or waits for one."""
    parse_timeout(words[-1])
    for key in words[1:-1]:
        elements = db.write_existing(key, LIST_KIND)
        if elements is not None:
            return bulks([shown(key), elements.pop(left=words[0].upper() == b"BLPOP")])
    return null_array(db.resp)


def _pop_event(words: list[bytes]) -> str:
    return "rpop" if parse_pop(words, b"LEFT", b"RIGHT")[1] else "lpop"


@write_command(
    f"BLMPOP timeout:double numkeys:integer key ... {_END} [COUNT count:integer]",
    flags="write blocking",
    group="list",
    since="7.0.0",
    across=pop_across,
    access=BOTH,
    event=KeyEvents(_pop_event),
    key_flags="RW access delete",
    instead="BLMPOP with a smaller count",
)
@write_command(
    f"LMPOP numkeys:integer key ... {_END} [COUNT count:integer]",
    flags="write",
    group="list",
    since="7.0.0",
    across=pop_across,
    access=BOTH,
    event=KeyEvents(_pop_event),
    key_flags="RW access delete",
    instead="LMPOP with a smaller count",
)
def lmpop(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes up to COUNT elements off one end of the first nonempty list. BLMPOP waits if all are empty."""
    names, is_last, count = parse_pop(words, b"LEFT", b"RIGHT")
    for key in names:
        elements = db.read(key, LIST_KIND)
        if elements is not None:
            _check_end(db, words, elements, count, left=not is_last)
            return array([bulk(shown(key)), bulks(db.write(key, LIST_KIND).pop_many(count, left=not is_last))])
    return null_array(db.resp)


def _is_left(word: bytes) -> bool:
    return parse_choice(word, (b"LEFT", b"RIGHT")) == b"LEFT"


def _ends(words: list[bytes]) -> tuple[bool, bool]:
    """Return whether LMOVE and the like take the first element, and whether they put it first.

    The older forms have no choice.
    """
    return (_is_left(words[3]), _is_left(words[4])) if words[0].upper().endswith(b"LMOVE") else (False, True)


def _move_events(words: list[bytes]) -> str:
    from_left, to_left = _ends(words)
    return ("lpop" if from_left else "rpop") + (" lpush" if to_left else " rpush")


def _moving(words: list[bytes]) -> tuple[list[bytes], Callable[[bytes], list[bytes]]]:
    """Return the command that looks for the element, and a function that builds the command to push it."""
    from_left, to_left = _ends(words)
    look = [LIST_END, words[1], b"LEFT" if from_left else b"RIGHT"]
    return look, lambda value: [b"LPUSH" if to_left else b"RPUSH", words[2], value]


def _move_across(request: Request, command: Command) -> Steps:
    check_words(request, command)
    look, give = _moving(request.words)
    move = block_on_move if command.blocks and request.may_wait else move_across
    return move(request, look=look, give=give)


_move = partial(write_command, group="list", across=_move_across)


@_move(
    "BRPOPLPUSH source:key destination:key timeout:double",
    flags="write denyoom blocking",
    since="2.2.0",
    access=(BOTH, WRITE),
    event=KeyEvents(_move_events, is_reversed=True),
    key_flags="RW access delete, RW insert",
)
@_move(
    f"BLMOVE source:key destination:key {_END} {_END} timeout:double",
    flags="write denyoom blocking",
    since="6.2.0",
    access=(BOTH, WRITE),
    event=KeyEvents(_move_events, is_reversed=True),
    key_flags="RW access delete, RW insert",
)
@_move(
    "RPOPLPUSH source:key destination:key",
    flags="write denyoom",
    since="1.2.0",
    access=(BOTH, WRITE),
    event=KeyEvents(_move_events, is_reversed=True),
    key_flags="RW access delete, RW insert",
)
@_move(
    f"LMOVE source:key destination:key {_END} {_END}",
    flags="write denyoom",
    since="6.2.0",
    access=(BOTH, WRITE),
    event=KeyEvents(_move_events, is_reversed=True),
    key_flags="RW access delete, RW insert",
)
def lmove(db: Keyspace, words: list[bytes]) -> bytes:
    """Transfers an element between the ends of two lists, and replies with it. The B forms wait for one."""
    from_left, to_left = _ends(words)
    if words[0][:1] in b"Bb":
        parse_timeout(words[-1])
    if db.read(words[1], LIST_KIND) is None:
        return db.nil
    db.read(words[2], LIST_KIND)  # It may have another type.
    element = db.write(words[1], LIST_KIND).pop(left=from_left)
    db.write(words[2], LIST_KIND).push([element], left=to_left)
    return bulk(element)


# --- indexes


@key_command("LLEN key", flags="readonly fast", group="list", access=EITHER)
def llen(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how many elements a list has, which is 0 for a missing key."""
    return integer(len(elements_of(db, words[1], LIST_KIND).cells))


@key_command(
    "LRANGE key start:integer stop:integer", flags="readonly", group="list", instead="LRANGE with a shorter range"
)
def lrange(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a list from position start through stop. Negative positions count from the tail."""
    first, last = parse_integer(words[2]), parse_integer(words[3])
    elements = elements_of(db, words[1], LIST_KIND)
    start, stop = index_range(first, last, len(elements.cells))
    check_ranks(db, words, elements.cells, start=start, stop=stop)
    return bulks(elements.slice(start, stop))


@key_command("LINDEX key index:integer", flags="readonly", group="list")
def lindex(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads one position of a list, where 0 is the head and -1 the tail. Beyond the ends, the reply is nil."""
    elements = db.read(words[1], LIST_KIND)
    if elements is None:
        return db.nil
    index = parse_integer(words[2])
    size = len(elements.cells)
    return bulk(elements.get(elements.place(index))) if -size <= index < size else db.nil


@write_command("LSET key index:integer element", flags="write denyoom", group="list", access=WRITE, event="lset")
def lset(db: Keyspace, words: list[bytes]) -> bytes:
    """Overwrites one position of a list. A position beyond its ends is an error."""
    elements = db.read(words[1], LIST_KIND)
    if elements is None:
        raise ClientError("no such key")
    index = parse_integer(words[2])
    if not -len(elements.cells) <= index < len(elements.cells):
        raise ClientError("index out of range")
    db.write(words[1], LIST_KIND).put(elements.place(index), words[3])
    return OK


@write_command(
    "LTRIM key start:integer stop:integer",
    flags="write",
    group="list",
    access=WRITE,
    event=KeyEvents("ltrim", even_unchanged=True),
    key_flags="RW delete",
    instead="LTRIM in several steps",
)
def ltrim(db: Keyspace, words: list[bytes]) -> bytes:
    """Keeps only the positions from start through stop of a list. An empty list ceases to exist."""
    first, last = parse_integer(words[2]), parse_integer(words[3])
    cells = elements_of(db, words[1], LIST_KIND).cells
    size = len(cells)
    start, stop = index_range(first, last, size)
    if start == stop:
        db.delete(words[1])
    elif cells.is_divided and keeps_few(db, words[1], cells, [(start, stop)]):
        db.write(words[1], LIST_KIND)
        db.collection(words[1]).keep_only(LIST_KIND.code, [(start, stop)])
    elif stop - start < size:
        if is_huge(db, cells):
            check_size(db, words, cells.size_bytes - cells.bytes_in_ranks(start, stop), count=size - (stop - start))
        elements = db.write(words[1], LIST_KIND)
        elements.remove_range(stop, size)
        elements.remove_range(0, start)
    return OK


# --- values


def _find(
    db: Keyspace,
    words: list[bytes],
    elements: List,
    value: bytes,
    *,
    left: bool,
    matches_max: int,
    elements_max: int = 0,
) -> list[tuple[int, bytes]]:
    """Return what `List.find` does.

    A search of a huge list may always look at as many elements as fit in memory. Beyond those, it is refused once the
    searches of this turn have taken too long, or its matches do not fit.
    """
    if not is_huge(db, elements.cells):
        return elements.find(value, left=left, matches_max=matches_max, elements_max=elements_max)
    cache, reached = db.store.elements.cache, reach(db, elements.cells)
    began = cache.clock()

    def check(searched_count: int, matches_count: int) -> None:
        if searched_count < reached:
            return
        is_late = cache.searched_s + cache.clock() - began > SEARCH_S_PER_TURN
        if is_late or not db.fits(matches_count * _MATCH_BYTES, count=matches_count):
            raise refusal(words)

    try:
        return elements.find(value, left=left, matches_max=matches_max, elements_max=elements_max, check=check)
    finally:
        cache.note_search(cache.clock() - began)


@key_command(
    "LPOS key element [RANK rank:integer] [COUNT num-matches:integer] [MAXLEN len:integer]",
    flags="readonly",
    group="list",
    since="6.0.6",
    instead="LPOS with a smaller MAXLEN or COUNT, or LRANGE",
)
def lpos(db: Keyspace, words: list[bytes]) -> bytes:
    """Searches a list for a value and tells its position, or with COUNT several positions."""
    rank, count, elements_max = 1, -1, 0
    for name, (argument,) in options_in(words[3:], {b"RANK": 1, b"COUNT": 1, b"MAXLEN": 1}):
        if name == b"RANK":
            rank = parse_signed(argument)
            if not rank:
                raise ClientError(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
                    "or use negative to start from the end of the list"
                )
        elif name == b"COUNT":
            count = parse_at_least(0, argument, "COUNT can't be negative")
        else:
            elements_max = parse_at_least(0, argument, "MAXLEN can't be negative")
    skipped = abs(rank) - 1
    matches_max = skipped + abs(count) if count else 0
    elements = elements_of(db, words[1], LIST_KIND)
    found = _find(db, words, elements, words[2], left=rank > 0, matches_max=matches_max, elements_max=elements_max)
    del found[:skipped]
    if count < 0:
        return integer(found[0][0]) if found else db.nil
    return array([integer(index) for index, _ in found])


@write_command(
    "LINSERT key <BEFORE | AFTER> pivot element",
    flags="write denyoom",
    group="list",
    since="2.2.0",
    access=WRITE,
    event="linsert",
    key_flags="RW insert",
    instead="LINSERT with a pivot near the head, or LSET",
)
def linsert(db: Keyspace, words: list[bytes]) -> bytes:
    """Puts a value next to the first occurrence of a pivot, and replies with the list's length, or -1 if none."""
    side = parse_choice(words[2], (b"BEFORE", b"AFTER"))
    elements = db.read(words[1], LIST_KIND)
    if elements is None:
        return ZERO
    found = _find(db, words, elements, words[3], left=True, matches_max=1)
    if not found:
        return integer(-1)
    db.write(words[1], LIST_KIND).insert(found[0][0] + (side == b"AFTER"), words[4])
    return integer(len(elements.cells))


@write_command(
    "LREM key count:integer element",
    flags="write",
    group="list",
    access=WRITE,
    event="lrem",
    key_flags="RW delete",
    instead="LREM with a smaller count or from the nearer end, or LRANGE and LSET",
)
def lrem(db: Keyspace, words: list[bytes]) -> bytes:
    """Drops up to count occurrences of a value from a list: from the tail if negative, and all if 0."""
    count = parse_integer(words[2])
    elements = elements_of(db, words[1], LIST_KIND)
    found = _find(db, words, elements, words[3], left=count >= 0, matches_max=abs(count))
    if found and is_huge(db, elements.cells):
        check_size(db, words, len(found) * len(words[3]), count=len(found))
        # Each removal may copy a section, unless the matches are close together.
        if abs(found[-1][0] - found[0][0]) >= reach(db, elements.cells) and not db.limits.may_scatter(len(found)):
            raise refusal(words)
    return remove(db, words[1], LIST_KIND, [place for _, place in found])
