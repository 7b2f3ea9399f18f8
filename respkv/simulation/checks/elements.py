"""Checks of sets, hashes, sorted sets, lists and streams, and of strings that stand for sets (see `history`).

Every element is added at most once, so what was told about it can be compared.

Rule 1: an element that was added and acknowledged is there at the end, unless a request may have removed it.
Rule 2: an element that a request has certainly removed never comes back: removing it proves that its write was seen.
The table of network cuts has one exception: a key that is written after an expiry which its writer did not know stays
as that writer has it.
Rule 3: two elements of a list or a stream have the same order for everybody, always.
Rule 4: what a read has shown is shown by every later read, even if its write was not acknowledged. A read shows no
element that its connection adds behind it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from respkv.databases import database_of, shown
from respkv.datatypes.collection import open_record
from respkv.datatypes.types import hyperloglog
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.streams import Stream
from respkv.datatypes.types.unexpired import Unexpired
from respkv.resp.replies import blobs_in
from respkv.simulation.checks.copies import newest_record, value_seen
from respkv.simulation.checks.promises import (
    SAME_MOMENT_S,
    follows,
    is_done_before,
    is_exact,
    is_excused,
    is_fresh,
    may_be_lost,
)
from respkv.simulation.clients import Reader
from respkv.simulation.history import END, EXPIRING, NEVER, WAITING, History, Outcome, Request, family_of
from respkv.simulation.world import World
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, STREAM, is_visible

FAMILIES: Final = {b"t": SET, b"h": HASH, b"f": HASH, b"z": SORTED_SET, b"l": LIST, b"x": STREAM}
"""Keys by their first letter."""
STRING_FAMILIES: Final = frozenset((b"i", b"j", b"d"))
Names = Callable[[list[bytes]], list[bytes]]
ADDING: Final[dict[bytes, Names]] = {
    b"SADD": lambda words: words,
    b"SADDEX": lambda words: words[-1:],
    b"HSET": lambda words: words[::2],
    b"HSETEX": lambda words: words[-2:-1],
    b"HINCRBY": lambda words: words[:1],
    b"ZADD": lambda words: words[1::2],
    b"RPUSH": lambda words: words,
    b"LPUSH": lambda words: words,
    b"XADD": lambda words: words[1::2],
    b"SETBIT": lambda words: words[:1],
    b"PFADD": lambda words: words,
    b"INCRBY": lambda words: words,
}
"""The names of the elements in the words after the key."""
REMOVING: Final = frozenset((b"SREM", b"HDEL", b"HGETDEL", b"ZREM", b"LREM"))
"""Commands that remove the element that is their last word."""
POPPING: Final = frozenset((b"SPOP", b"ZPOPMIN", b"LPOP", b"RPOP"))
CLEARING: Final = frozenset((b"DEL", b"GETDEL", b"SET", b"XTRIM"))
READING: Final = frozenset((b"SMEMBERS", b"HKEYS", b"HGETALL", b"ZRANGE", b"LRANGE", b"XRANGE"))
GIVING_TTL: Final = frozenset((b"HSETEX", b"HPEXPIRE", b"HGETEX", b"SADDEX", b"SPEXPIRE"))
PERSISTING: Final = frozenset((b"HPERSIST", b"SPERSIST"))


def element_ttl(words: list[bytes]) -> tuple[bytes, float]:
    """Return the field or member whose expiry a command changes, and its time to live in seconds."""
    at = words.index(b"FIELDS" if b"FIELDS" in words else b"MEMBERS")
    return words[at + 2], NEVER if words[0] in PERSISTING else int(words[at - 1]) / 1000


@dataclass(slots=True)
class Removal:
    """A request that has removed elements, or may have."""

    request: Request
    name: bytes | None = None
    """The element, or None if it may have removed any."""
    is_certain: bool = False
    until: float = NEVER
    """The request removes nothing that was added after this time."""
    delay_s: float = 0.0
    """The request removes nothing for this long after it was sent."""


@dataclass(slots=True)
class Story:
    """What clients did with the elements of one key."""

    added: dict[bytes, Request] = field(default_factory=dict)
    removals: list[Removal] = field(default_factory=list)
    reads: list[tuple[Request, list[bytes]]] = field(default_factory=list)

    def note(self, request: Request, *, slack_s: float, is_healthy: bool = False) -> None:
        command, key, *words = request.words
        is_done, reply = request.outcome is Outcome.DONE, request.reply
        if command in GIVING_TTL and request.outcome is not Outcome.REFUSED:
            timed, ttl_s = element_ttl(request.words)
            self.removals.append(Removal(request, timed, delay_s=max(ttl_s - slack_s, 0.0)))
        if command in ADDING:
            self.added |= dict.fromkeys(ADDING[command](words), request)
        elif command == b"GET" or (command == b"GETDEL" and is_done):
            if is_done:
                assert reply is None or isinstance(reply, bytes)
                self._note_string(request, self.names_in(key[:1], reply))
        elif command in READING:
            if isinstance(reply, list):
                names = [fields[0] for _, fields in reply] if command == b"XRANGE" else reply
                self.reads.append((request, names[::2] if command == b"HGETALL" else names))
        elif command in WAITING:
            self._note_wait(request, slack_s=slack_s, is_healthy=is_healthy)
        elif request.outcome is Outcome.REFUSED or (is_done and reply in (0, None, [], [None])):
            pass
        elif command in REMOVING:
            self.removals.append(Removal(request, words[-1], is_certain=is_done))
        elif command in POPPING and is_done:
            name = reply[0] if isinstance(reply, list) else reply
            assert isinstance(name, bytes)
            self.removals.append(Removal(request, name, is_certain=True))
        elif command in POPPING or command in CLEARING:
            self.removals.append(Removal(request, until=request.replied + slack_s))
        elif command in EXPIRING and len(words) == 1:
            self.removals.append(Removal(request, until=request.replied + int(words[0]) * EXPIRING[command] + slack_s))

    def _note_wait(self, request: Request, *, slack_s: float, is_healthy: bool) -> None:
        """Note a blocking pop. After a lost reply it asks again, so during faults it may have removed any element."""
        is_done = request.outcome is Outcome.DONE
        if is_done and isinstance(request.reply, list):
            is_certain = is_healthy or not request.may_be_unconfirmed
            self.removals.append(Removal(request, request.reply[1], is_certain=is_certain))
        if not (is_done and is_healthy):
            self.removals.append(Removal(request, until=request.replied + slack_s))

    def _note_string(self, request: Request, names: list[bytes]) -> None:
        self.reads.append((request, names))
        if request.words[0] == b"GETDEL":
            self.removals += [Removal(request, name, is_certain=True) for name in names]

    def names_in(self, family: bytes, value: bytes | None) -> list[bytes]:
        """Return the elements that a string stands for."""
        if value is None:
            return []
        if family == b"i":
            return [b"%d" % bit for bit in range(8 * len(value)) if value[bit >> 3] & (128 >> (bit & 7))]
        if family == b"d":
            number = int(value)
            powers = [1 << power for power in range(number.bit_length())]
            return [value] if number < 0 else [b"%d" % power for power in powers if number & power]
        registers = hyperloglog.unpacked(value)
        assert registers is not None
        # Another element may have raised the register of one that was refused.
        possible = [name for name, request in self.added.items() if request.outcome is not Outcome.REFUSED]
        return [name for name in possible if hyperloglog.added(registers, [name]) == registers]

    def may_be_removed(self, name: bytes, *, by: float) -> bool:
        """Return whether a request that was sent before a time may have removed an element."""
        added = self.added[name].invoked
        return any(
            each.name in {None, name} and each.request.invoked + each.delay_s < by and added <= each.until
            for each in self.removals
        )

    def may_be_undone(self, removal: Removal) -> bool:
        """Return whether the copy with a removal may have expired.

        A later write across a cut then keeps the old elements.
        """
        return any(
            each.request.words[0] in EXPIRING and removal.request.invoked <= each.until for each in self.removals
        )

    def is_outlived(self, removal: Removal, *, by: float, skew_s: float) -> bool:
        """Return whether the copy with a removal may have expired before another region wrote the key.

        Only writes count that were sent before the time `by`.
        """
        ends = [
            each.request.invoked + int(each.request.words[2]) * EXPIRING[each.request.words[0]]
            for each in self.removals
            if each.request.words[0] in EXPIRING and removal.request.invoked <= each.until
        ]
        return any(
            write.region != removal.request.region
            and write.outcome is not Outcome.REFUSED
            and write.invoked < by
            and (write.replied if write.outcome is Outcome.DONE else NEVER) + skew_s + SAME_MOMENT_S >= min(ends)
            for write in ([*self.added.values(), *(each.request for each in self.removals)] if ends else ())
        )


def stories(history: History, *, slack_s: float, is_healthy: bool = False) -> dict[bytes, Story]:
    found: defaultdict[bytes, Story] = defaultdict(Story)
    for request in history.requests + history.cut_reads:
        if len(request.words) > 1 and request.words[1][:1] in FAMILIES.keys() | STRING_FAMILIES:
            found[request.stored(request.words[1])].note(request, slack_s=slack_s, is_healthy=is_healthy)
    return found


def final_names(world: World, key: bytes) -> list[bytes]:
    """Return the elements that are there once everything is merged, those of lists and streams in their order."""
    record = newest_record(world, key)
    collection = open_record(record)
    kind = SET if world.scenario.is_expiring_set(shown(key)) else FAMILIES[family_of(key)]
    part = collection.parts.get(kind) if is_visible(record, world.last_wall_ms()) else None
    if part is None:
        return []
    if collection.has_deadlines():
        part = Unexpired(collection, collection.kind(), now_ms=world.last_wall_ms())
    if isinstance(part, Stream):
        return [blobs_in(fields)[0] for _, fields in part.entries(FIRST_ID, LAST_ID)]
    return part.slice(0, len(part.cells)) if isinstance(part, List) else sorted(part.cells)


def check_elements(world: World) -> Iterator[str]:
    # Clocks decide between a SET and what was added at the same time.
    found = stories(world.history, slack_s=world.skew_s() + 1.0, is_healthy=world.scenario.is_healthy)
    for key, story in sorted(found.items()):
        family = family_of(key)
        end = (END, final_names(world, key) if family in FAMILIES else story.names_in(family, value_seen(world, key)))
        yield from _check_end(world, key, story, set(end[1]))
        for request, names in [*story.reads, end]:
            unknown = [
                name for name in names if name not in story.added or story.added[name].outcome is Outcome.REFUSED
            ]
            unknown += [
                name
                for name in names
                if name in story.added and story.added[name].invoked > request.replied and family != b"j"
            ]
            if unknown or len(set(names)) < len(names):
                wrong = unknown or names
                yield f"{key!r} has elements that were not added yet, refused, or there twice: {wrong} {request}"
        if family in {b"l", b"x"}:
            yield from _check_order(key, [*story.reads, end])
        yield from _check_pops(world, key, story)
        yield from _check_reads(world, key, story)
        if family in FAMILIES:
            yield from _check_later_reads(world, key, story)


def _check_end(world: World, key: bytes, story: Story, held: set[bytes]) -> Iterator[str]:
    for name, request in story.added.items():
        if (
            name not in held
            and request.outcome is Outcome.DONE
            and not story.may_be_removed(name, by=world.schedule.now)
            and not is_excused(world, request)
        ):
            yield f"{key!r}: an element is lost that nobody has removed: {name!r} of {request}"
    for removal in story.removals:
        if not removal.is_certain or removal.name not in held or may_be_lost(world, removal.request):
            continue
        if story.is_outlived(removal, by=NEVER, skew_s=world.skew_s()):
            continue
        if world.scenario.is_healthy or not story.may_be_undone(removal):
            yield f"{key!r}: a removed element is back: {removal.name!r} after {removal.request}"


def _check_order(key: bytes, reads: list[tuple[Request, list[bytes]]]) -> Iterator[str]:
    """Check that no two elements of a list ever change their places."""
    after: defaultdict[bytes, set[bytes]] = defaultdict(set)
    for request, names in reads:
        for place, name in enumerate(names):
            if not after[name].isdisjoint(names[:place]):
                yield f"{key!r}: elements have changed places: {name!r} was before some of {names[:place]}: {request}"
                return
            after[name].update(names[place + 1 :])


def _check_pops(world: World, key: bytes, story: Story) -> Iterator[str]:
    """Check that each element is removed once in a region. The two sides of a cut may pop the same one."""
    counts = Counter(
        (each.request.region, each.name)
        for each in story.removals
        if each.is_certain and is_exact(world, each.request)
        if not story.is_outlived(each, by=NEVER, skew_s=world.skew_s())
    )
    if twice := [name for (_, name), count in counts.items() if count > 1]:
        yield f"{key!r}: elements were removed twice: {twice}"


def _check_reads(world: World, key: bytes, story: Story) -> Iterator[str]:
    """Check that reads see what was acknowledged before they began."""
    removed = {removal.name: removal for removal in story.removals if removal.is_certain}
    for request, names in story.reads:
        if not is_fresh(world, request):
            continue
        for name, added in story.added.items():
            if name in names:
                if (
                    (removal := removed.get(name))
                    and is_done_before(removal.request, request)
                    and not may_be_lost(world, removal.request)
                    and not story.is_outlived(removal, by=request.replied, skew_s=world.skew_s())
                    and not (request.cut and not world.scenario.is_healthy and story.may_be_undone(removal))
                ):
                    yield f"{key!r}: a removed element was read: {name!r} by {request} after {removal.request}"
            elif (
                is_done_before(added, request)
                and not story.may_be_removed(name, by=request.replied)
                and not is_excused(world, added, by=request.replied)
            ):
                yield f"{key!r}: an acknowledged element was not read: {name!r} by {request} after {added}"


def _check_later_reads(world: World, key: bytes, story: Story) -> Iterator[str]:
    """Check rule 4."""
    shown_by: dict[tuple[str, bytes], Request] = {}
    reads = [(request, set(names)) for request, names in story.reads if not request.cut]
    for request, names in sorted(reads, key=lambda read: read[0].replied):
        for name in sorted(names & story.added.keys()):
            shown_by.setdefault((request.region, name), request)
            if follows(story.added[name], request):
                yield f"{key!r}: a write has overtaken a read of its connection: {story.added[name]}, and {request}"
    for request, names in reads:
        if not world.scenario.within(request.region).reads_are_monotonic or world.scenario.loses_data:
            continue
        for (region, name), earlier in shown_by.items():
            if (
                region == request.region
                and name not in names
                and earlier.replied < request.invoked
                and not story.may_be_removed(name, by=request.replied)
                and not is_excused(world, story.added[name], by=request.replied)
            ):
                yield f"{key!r}: an element was read, and then no more: {name!r} by {earlier}, but not by {request}"


def check_order_of_copies(world: World) -> Iterator[str]:
    """Check that all nodes of a region show the elements of a hash or a set in the leader's order."""
    if not world.scenario.reads_copies or any(quorum.r == 1 for quorum in world.scenario.all_quorums):
        return
    for key in sorted(key for key in stories(world.history, slack_s=0.0) if family_of(key) in {b"h", b"t"}):
        replies: dict[str, object] = {}
        for process in world.gateways() if world.scenario.regions else world.present:
            reader = Reader(world, process)
            reader.select(database_of(key))
            (reply,) = reader.ask([b"HGETALL" if family_of(key) == b"h" else b"SMEMBERS", shown(key)])
            reader.close()
            first = replies.setdefault(process.region, reply)
            if isinstance(reply, list) and isinstance(first, list) and reply != first and set(reply) == set(first):
                yield f"{key!r}: n{process.index} shows another order than an earlier node: {reply}, not {first}"
