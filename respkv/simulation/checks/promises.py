"""Checks of what clients were told against what the configuration promises.

After a run, the history of requests and replies is checked: what reads returned, the final values, and that every
request was answered in time.

Rule 1: a check demands only what is promised. Clients may rely on the order of two writes if their quorums share a
replica that remembers the first. Otherwise clocks decide, and the checks allow for their skew.
Rule 2: a request that timed out may take effect at any later time. A request that was refused never does.
Rule 3: clients may rely on a write of another region only once it must have arrived (`Request.visible_at`). Between
writes of two regions, clocks decide.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from respkv import formats
from respkv.cluster.ring_paxos import ANSWER_S_MAX
from respkv.cluster.state import FLUSH_LEAD_MS, SAVE_S
from respkv.cluster.upgrades import UNUSED_MARK_S
from respkv.coordinator.restamping import SLOW_S
from respkv.databases import is_linearizable, is_single_leader, prefix_of
from respkv.datatypes.collection import open_record
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.engine.forwarding import PASSED_ON_TIMEOUTS
from respkv.engine.retries import long_gap_s
from respkv.engine.table import find_forwarded
from respkv.leader.takeovers import DISPUTE_MAX_S
from respkv.simulation.checks.copies import held_record, newest_record, value_seen
from respkv.simulation.history import (
    ADDING,
    BEGINNING,
    END,
    NEVER,
    WAITING,
    WHOLE,
    History,
    Outcome,
    Read,
    Register,
    Request,
    Write,
    family_of,
)
from respkv.simulation.world import World
from respkv.versions.records import ABSENT, SORTED_SET, holds_value, siblings_in, value_of

SAME_MOMENT_S = 0.003
"""Clocks show milliseconds, so writes that are closer than this may have either order."""
UNSYNCED_S = 2.5
"""Records that were appended this long before a power cut may not be synced."""
STARTING_S = 5.0
WAITS_FOR_THE_DISK = {b"CONFIG", b"FLUSHALL", b"FLUSHDB", b"REBUILD"}
"""Commands and subcommands that are answered after a file was saved, or two files if a quorum changes."""
CHANGES_THE_RING = {b"LEAVE", b"REBALANCE", b"CANCEL"}
"""What follows RESPKV in commands that are answered after two votes. Nodes wait longer for those, because voters save
them first."""


class Order:
    """Decides which writes of a key clients may take to be later than others."""

    def __init__(self, world: World) -> None:
        scenario = self.scenario = world.scenario
        self.skew_s = world.skew_s()
        self.flushes_at_once = scenario.is_healthy
        """Whether every node must have seen a flush when it was answered. A node that was away learns of it on its
        return."""
        self.flush_slack_s = self.skew_s + FLUSH_LEAD_MS / 1000 + SAME_MOMENT_S
        self.slow_s = world.settings.speculative_retry / 1000 or SLOW_S

    def slack_s(self, first: Request, second: Request) -> float:
        """Return how much later than one write another one has to be, so that it surely wins."""
        overlap = first.region == second.region and self.scenario.within(first.region).writes_overlap
        return 0.0 if overlap else self.skew_s + SAME_MOMENT_S

    def is_before(self, first: Write, second: Write) -> bool:
        """Return whether `first` was done before `second` began, with more time between them than clocks can be apart.

        If clocks are apart, `second` may have met `first` on its way, so its duration counts as well. If it was slow,
        only clocks decide (see `coordinator.restamping`).
        """
        is_flush = first.is_flush or second.is_flush
        slack_s = self.flush_slack_s if is_flush else self.slack_s(first.request, second.request)
        took_s = second.done - second.invoked
        if (
            first.done + max(slack_s, min(took_s, self.skew_s) if took_s < self.slow_s else self.skew_s)
            < second.invoked
        ):
            return True
        return first.is_certain and not slack_s and follows(second.request, first.request)


def check_registers(world: World) -> Iterator[str]:
    """Check reads and final values of keys whose writes replace the whole value."""
    order = Order(world)
    scenario = world.scenario
    for key, register in world.history.registers():
        final = Read(value_seen(world, key), END)
        yield from check_values(key, register, [*register.reads, final])
        if family_of(key) == b"n":
            yield from check_winners(world, key, register)
        if family_of(key) not in b"re":
            continue
        yield from check_expiry(key, register, order)
        if scenario.keeps_all_siblings and register.may_expire:
            # When the newest sibling expires, an older one that its writer had not read becomes visible again.
            continue
        yield from check_deadlines(key, register, order)
        yield from check_monotonic(world, key, register)
        lasting = [write for write in register.writes if write.is_certain and not may_be_lost(world, write.request)]
        is_divided = scenario.keeps_all_siblings and (bool(scenario.regions) or not scenario.reads_overlap)
        for read in [*(read for read in register.reads if is_fresh(world, read.request)), final]:
            hiding = hiding_siblings(lasting, register, read, order) if is_divided else lasting
            yield from check_read(key, register, read, order, lasting=hiding)


def hiding_siblings(lasting: list[Write], register: Register, read: Read, order: Order) -> list[Write]:
    """Return the writes that hide older values from a read, if writers may not have seen those.

    A deletion only removes the siblings that it has read. An older one is then visible again.
    """
    deletions = [
        write
        for write in register.writes
        if write.value is None and not write.is_flush and write.invoked <= read.request.replied
    ]
    return [
        write
        for write in lasting
        if write.is_flush
        or (write.value is not None and (read.value is None or all(order.is_before(each, write) for each in deletions)))
    ]


def is_fresh(world: World, read: Request) -> bool:
    """Return whether a read has to see the acknowledged writes of its region."""
    if read.cut:
        return True
    if world.outcast is not None and any(quorum.r == 1 for quorum in world.scenario.all_quorums):
        # It answers alone, and cannot know that writes to all replicas leave it out.
        index, began, ended = world.outcast
        if read is not END and read.node == index and began <= read.invoked <= ended:
            return False
    return world.scenario.within(read.region).reads_overlap


def is_exact(world: World, request: Request) -> bool:
    """Return whether a request has run after or before each other one of its region on the same key."""
    return world.scenario.within(request.region).counts_exactly


def check_winners(world: World, key: bytes, register: Register) -> Iterator[str]:
    """Check that SET NX succeeds once in a healthy region."""
    winners: defaultdict[str, list[Write]] = defaultdict(list)
    for write in register.writes:
        if write.is_certain and write.value is not None and is_exact(world, write.request):
            winners[write.request.region].append(write)
    yield from [f"{key!r} was won by {' and '.join(map(str, some))}" for some in winners.values() if len(some) > 1]


def check_values(key: bytes, register: Register, reads: list[Read]) -> Iterator[str]:
    """Check that every value that was read had been written to this key, and not by a refused request."""
    by_value = {write.value: write for write in register.writes}
    for value, request in reads:
        write = by_value.get(value)
        if value is None:
            continue
        if value in register.refused:
            yield f"{key!r}: a refused write is visible: {value[:40]!r} read by {request}"
        elif write is None:
            yield f"{key!r}: {value[:40]!r} was never written there: read by {request}"
        elif write.invoked > request.replied or follows(write.request, request):
            yield f"{key!r}: a value was read before it was written: {write} read by {request}"


def follows(later: Request, earlier: Request) -> bool:
    """Return whether a request came after another one on the same connection."""
    return later.connection == earlier.connection and later.order > earlier.order


def check_read(key: bytes, register: Register, read: Read, order: Order, *, lasting: list[Write]) -> Iterator[str]:
    """Check that a read returns nothing that an acknowledged write in `lasting` had superseded before it began."""
    request = read.request
    earlier = [write for write in lasting if is_before(write.request, request)]
    if request is not END and not request.cut and not order.flushes_at_once:
        earlier = [write for write in earlier if not write.is_flush]
    newer = None
    for write in register.writes:
        if (
            write.invoked > request.replied
            or follows(write.request, request)
            or not explains(write, read, register, order)
        ):
            continue
        newer = next((other for other in earlier if other is not write and order.is_before(write, other)), None)
        if newer is None:
            return
    if newer is not None:
        yield f"{key!r}: an acknowledged write is lost: {newer}, but {read.value!r:.40} read by {request}"


def check_monotonic(world: World, key: bytes, register: Register) -> Iterator[str]:
    """Check that a value is not read again after a newer one was read. Values are never written twice.

    A write that timed out may get a later place in the order while nodes still work on it.
    """
    late_s = patience_s(world)
    for write in register.writes:
        reads = [
            read for read in register.reads if read.request.region == write.request.region and not read.request.cut
        ]
        seen = [read for read in reads if read.value == write.value]
        if write.value is None or not seen or not world.scenario.within(write.request.region).reads_are_monotonic:
            continue
        known = write.done
        if not write.is_certain:
            known = max(write.request.replied + late_s, min(read.request.replied for read in seen))
        last = max(seen, key=lambda read: read.request.invoked)
        yield from [
            f"{key!r}: a read is older than one before it: {last.request} after {read.request}"
            for read in reads
            if read.value not in {None, write.value}
            and known < read.request.invoked
            and read.request.replied < last.request.invoked
            and not _loses_only_copy(world, earlier=read.request, later=last.request)
        ]


def _loses_only_copy(world: World, *, earlier: Request, later: Request) -> bool:
    """Return whether the only node of a region got an old or empty directory between two reads."""
    processes = world.processes_in(earlier.region) if world.scenario.regions else []
    return len(processes) == 1 and any(earlier.invoked <= when <= later.replied for when in processes[0].wipes)


def explains(write: Write, read: Read, register: Register, order: Order) -> bool:
    """Return whether a write may be what a read returned."""
    if write.value == read.value:
        return True
    if read.value is not None:
        return False
    latest = read.request.replied + order.skew_s + SAME_MOMENT_S
    if write.ttl_s is not None and latest >= write.invoked + write.ttl_s:
        return True
    return any(
        deadline.ttl_s is not None and latest >= deadline.request.invoked + deadline.ttl_s
        for deadline in register.deadlines
    )


def may_be_lost(world: World, write: Request) -> bool:
    """Return whether power cuts and deleted directories may have destroyed all copies of an acknowledged write."""
    scenario, processes = world.scenario, world.present
    if scenario.lost and write.region == scenario.lost and not write.is_mirrored:
        return True
    if scenario.regions and not scenario.moves:
        scenario, processes = scenario.within(write.region), world.processes_in(write.region)
    count = scenario.least_w
    # With a strict quorum, data is copied back before the next directory is deleted, so only the last deletion counts.
    # Copies on fallbacks, what power cuts lost, and what had not left a region of one node, are never copied back.
    is_copied_back = scenario.is_strict and not scenario.loses_power and not world.scenario.regions
    wipes = world.wipes()[-1:] if is_copied_back else world.wipes()
    gone = {index for when, index in wipes if when >= write.invoked and world.processes[index] in processes}
    if scenario.loses_power:
        # With W=1 a single node may have passed the write on to a node that lost it later. Without syncs no write is
        # ever safe.
        until = NEVER if count == 1 or scenario.directives.get("appendfsync") == "no" else write.replied + UNSYNCED_S
        gone |= {
            process.index for process in processes if any(write.invoked <= when <= until for when in process.power_cuts)
        }
    return len(gone) >= count or _may_die_with_machine(world, write, others_count=len(gone))


def _may_die_with_machine(world: World, write: Request, *, others_count: int) -> bool:
    """Return whether a machine that died for ever may have had the last copy of a write, after others lost theirs.

    At its reply, a write has only the W copies of its own region. A node that joins that region can only raise W.
    """
    scenario = world.scenario
    if scenario.replaced is None or write.is_mirrored or is_linearizable(write.prefix):
        return False
    dead = world.processes[scenario.replaced]
    if not dead.is_lost or dead.region != write.region or dead.lost_at < write.invoked:
        return False
    founders_count = len(world.processes_in(dead.region)) - scenario.newcomers
    return others_count + 1 >= replace(scenario, regions=(), nodes=founders_count).least_w


def check_expiry(key: bytes, register: Register, order: Order) -> Iterator[str]:
    """Check that a value written with a time to live is not read after it, unless the expiry was changed."""
    for write in register.writes:
        if write.ttl_s is None or write.done == NEVER or register.deadlines:
            continue
        end = write.done + write.ttl_s + order.skew_s + SAME_MOMENT_S
        yield from [
            f"{key!r}: an expired value is visible: {write} read by {read.request}"
            for read in register.reads
            if read.value == write.value and read.request.invoked > end
        ]


def check_deadlines(key: bytes, register: Register, order: Order) -> Iterator[str]:
    """Check that a value is not read after an expiry that was set for it, unless that was changed again."""
    by_value = {write.value: write for write in register.writes if write.value is not None}
    for deadline in register.deadlines:
        request = deadline.request
        if deadline.ttl_s is None or request.outcome is not Outcome.DONE:
            continue
        others = [other.request for other in register.deadlines if other is not deadline]
        change = min(
            (other.invoked for other in others if other.replied + order.slack_s(other, request) >= request.invoked),
            default=NEVER,
        )
        end = request.replied + deadline.ttl_s + order.skew_s + SAME_MOMENT_S
        for read in register.reads:
            write = by_value.get(read.value) if read.value is not None else None
            if (
                write is not None
                and read.request.region == write.request.region == request.region
                and order.scenario.within(request.region).reads_overlap
                and write.done + order.slack_s(write.request, request) < request.invoked
                and end < read.request.invoked
                and read.request.replied < change
            ):
                yield f"{key!r}: an expired value is visible: {request} but {read.request}"


def check_counters(world: World) -> Iterator[str]:
    """Check that no increment counts twice and none is lost. On a healthy cluster each one returns another number."""
    for key, additions in [*world.history.additions(b"c"), *world.history.additions(b"m")]:
        most = sum(map(amount_of, additions.done + additions.maybe))
        results = [int(request.reply) for request in additions.done if isinstance(request.reply, int | bytes)]
        final = int(value_seen(world, key) or 0)
        highest = max([final, *(int(value) for _, value in additions.reads), *results])
        if highest > most:
            yield f"{key!r} was {highest}, but only {most} was ever added"
        exact = [request for request in additions.done if is_exact(world, request)]
        done = sum(map(amount_of, exact))
        if final < done or len({(request.region, request.reply) for request in exact}) < len(exact):
            yield f"{key!r} is {final}, but {done} was added and acknowledged, with these results: {results}"
        least = sum(amount_of(request) for request in additions.done if not is_excused(world, request))
        if final < least and not world.scenario.keeps_all_siblings:
            yield f"{key!r} is {final}, but {least} was added and acknowledged, and nothing can have destroyed it"


def check_scores(world: World) -> Iterator[str]:
    """Check that the best score of a member stays, whichever leaders have taken the others."""
    attempts: defaultdict[tuple[bytes, bytes], list[Request]] = defaultdict(list)
    for request in world.history.requests:
        match request.words:
            case [b"ZADD", key, b"GT" | b"LT", _, member] if request.outcome is not Outcome.REFUSED:
                attempts[request.stored(key), member].append(request)
    for (key, member), requests in sorted(attempts.items()):
        record = newest_record(world, key)
        board = open_record(record).parts.get(SORTED_SET) if holds_value(record) else None
        final = board.scores().get(member) if isinstance(board, SortedSet) else None
        if final is not None and final not in {float(request.words[3]) for request in requests}:
            yield f"{key!r}: {member!r} has the score {final}, which was never written, or refused"
        if not formats.BOUNDS.is_in(world.scenario.first_format):
            continue
        # A score that changes nothing is not stored. So the better one that its leader had must last, too.
        if world.scenario.loses_data or any(is_excused(world, request) for request in requests):
            continue
        for request in requests:
            sign = 1 if request.words[2] == b"GT" else -1
            if request.outcome is Outcome.DONE and (final is None or sign * final < sign * float(request.words[3])):
                yield f"{key!r}: {member!r} ends with the score {final}, after {request}"


def transfers(world: World) -> Iterator[tuple[Request, list[bytes], object]]:
    """Yield each script or transaction that moves an amount, its two accounts, and the sum that it has seen."""
    for request in world.history.requests:
        match request.words, request.transaction:
            case [b"EVAL", _, _, *accounts, _], _:
                yield request, accounts, request.reply
            case _, [Request(words=[b"DECRBY", one, _]), Request(words=[b"DECRBY", other, _])]:
                # Transactions are not isolated if their keys keep siblings.
                seen = isinstance(request.reply, list) and not world.scenario.keeps_all_siblings and sum(request.reply)
                yield request, [one, other], seen
            case _:
                pass


def check_transfers(world: World) -> Iterator[str]:
    """Check that a script or a transaction changes both of its accounts or none: the sum stays 0."""
    scenario = world.scenario
    pairs: set[tuple[bytes, ...]] = set()
    for request, accounts, seen in transfers(world):
        pairs.add(tuple(map(request.stored, accounts)))
        if scenario.counts_exactly and request.outcome is Outcome.DONE and seen:
            yield f"a transfer saw half of another one: {accounts} {request}"
    # Replicas are repaired key by key, so losing one meanwhile may separate the two keys.
    if scenario.keeps_all_siblings or scenario.loses_power or scenario.lost or world.wipes():
        return
    for pair in sorted(pairs):
        found = [int(value_seen(world, key) or 0) for key in pair]
        if sum(found) and not world.history.flushes(prefix_of(pair[0])):
            yield f"{pair} are {found}: half of a transfer is missing"


def amount_of(request: Request) -> int:
    return next((int(word) for word in request.words[2:] if word.isdigit()), 1)


def check_beginnings(world: World) -> Iterator[str]:
    """Check that INCR and APPEND see an acknowledged write instead of an empty key, even while hints are held."""
    first: dict[tuple[str, bytes], Request] = {}
    for request in sorted(world.history.requests, key=lambda request: request.replied):
        name, key, *rest = [*request.words, b"", b""]
        if name not in ADDING or key[:1] == b"d" or request.outcome is not Outcome.DONE:
            continue
        if not world.scenario.within(request.region).hints_are_found:
            continue
        earliest = first.setdefault((request.region, request.stored(key)), request)
        own = len(rest[0]) if name == b"APPEND" else int(rest[0] or 1)
        if request.is_calm and request.reply == own and earliest.replied < request.invoked:
            yield f"{key!r}: {request} found nothing, but {earliest}"


def check_appends(world: World) -> Iterator[str]:
    """Check that no piece is there twice or was never appended.

    On a healthy cluster none is missing, and reads are prefixes of the end.
    """
    for key, additions in world.history.additions(b"a"):
        done, maybe = ({request.words[2] for request in requests} for requests in (additions.done, additions.maybe))
        final = value_seen(world, key) or b""
        for request, value in [*additions.reads, ("at the end", final)]:
            pieces = [piece + b"," for piece in value.split(b",")[:-1]]
            if len(set(pieces)) < len(pieces):
                yield f"{key!r}: a piece was appended twice: {value[-80:]!r} {request}"
            if not set(pieces) <= done | maybe:
                yield f"{key!r} has a piece that was never appended, or refused: {value[-80:]!r} {request}"
            if world.scenario.counts_exactly and not final.startswith(value):
                yield f"{key!r}: {request} is no prefix of the end {final[-80:]!r}"
        missing = done - {piece + b"," for piece in final.split(b",")}
        if world.scenario.counts_exactly and missing:
            yield f"{key!r} lacks pieces that were acknowledged: {sorted(missing)[:5]}"


def patience_s(world: World) -> float:
    return 3 * world.settings.request_timeout / 1000 + 0.5


def _timeouts_before_retry(request: Request) -> float:
    """Return how many `request-timeout`s can pass before a read is sent to a second leader, or 0 if it never is."""
    command = find_forwarded(request.words)
    if command is None or command.is_write:
        return 0
    if request.words[0] not in {b"GET", b"MGET"}:
        return PASSED_ON_TIMEOUTS
    # These ask a quorum first. Only a merged value, such as a counter, or the order of a pipeline needs the leader.
    may_be_merged = any(key[:1] not in WHOLE for key in request.words[1:])
    return 1 + PASSED_ON_TIMEOUTS if may_be_merged or is_single_leader(request.prefix) else 0


def check_patience(world: World) -> Iterator[str]:
    """Check that every request was answered in time.

    Time in which the node was paused, or long scripts ran, does not count.
    """
    for request in world.history.requests:
        if request.is_queued or request.replied == NEVER:
            continue
        may_wait = request.words[0] in WAITING or (request.words[0] == b"XREADGROUP" and b"BLOCK" in request.words)
        process = world.processes[request.node]
        # Commands of one transaction that use the same key wait for each other.
        allowed_s = patience_s(world) * (1 + len(request.transaction or ()))
        if may_wait and not world.scenario.is_healthy:
            # The wait is sent again after its first leader has failed, and the next one first collects all waits.
            allowed_s += patience_s(world) + DISPUTE_MAX_S
        elif not world.scenario.is_healthy:
            # A read's wait for the next leader begins when its first attempt has timed out.
            allowed_s += _timeouts_before_retry(request) * world.settings.request_timeout / 1000
        if "slow-disk" in world.scenario.faults and not WAITS_FOR_THE_DISK.isdisjoint(request.words[:2]):
            allowed_s += 2 * SAVE_S
        if request.words[0] == b"RESPKV" and request.words[1] in CHANGES_THE_RING:
            allowed_s += 2 * ANSWER_S_MAX
        if request.words[0] == b"SELECT" and not formats.DATABASES.is_in(world.scenario.first_format):
            # It may wait for another switch of the format, and then for the marks and votes of its own.
            allowed_s += UNUSED_MARK_S + SAVE_S + 2 * ANSWER_S_MAX
        begun = max(request.invoked, request.expected_after)
        if request.is_node_starting or any(0 <= begun - start < STARTING_S for start in process.starts):
            # A node that starts holds each command for up to `request-timeout`: until it has met enough other nodes,
            # however long that takes, and then while it takes over its partitions.
            allowed_s += world.settings.request_timeout / 1000
        waited = request.replied - begun
        if waited > allowed_s:
            # The timeouts of a command start when it leaves the queue.
            delays = [delay_s for when, delay_s in process.queue_delays if begun <= when <= request.replied]
            allowed_s += min(max(delays, default=0.0), long_gap_s(world.settings))
        allowed_s += world.scripts_between(begun, request.replied)
        if waited - process.stopped_between(begun, request.replied) > allowed_s:
            yield f"answered after {waited:.2f} s (bound {allowed_s:.2f} s): {request}"


# --- Keys that keep siblings: a value is there until a write that had seen it replaces it, and is gone afterwards.


@dataclass(slots=True)
class Story:
    """The requests for one key of the family `s`."""

    seen: dict[bytes, frozenset[bytes]] = field(default_factory=dict)
    """The values that came with each context. A client without a context has seen none."""
    writes: dict[bytes, Request] = field(default_factory=dict)
    """The writes by their value, which is unique."""
    reads: list[tuple[Request, list[bytes]]] = field(default_factory=list)

    def replacements(self, value: bytes) -> list[Request]:
        """Return the writes that had seen a value."""
        writes = [write for write in self.writes.values() if write.outcome is not Outcome.REFUSED]
        return [write for write in writes if value in self.seen.get(write.words[3], ())]


def stories(history: History) -> dict[bytes, Story]:
    found: defaultdict[bytes, Story] = defaultdict(Story)
    for request in history.requests:
        match request.words:
            case [b"RESPKV", b"SIBLINGS", key] if isinstance(request.reply, list):
                context, values = request.reply
                found[request.stored(key)].reads.append((request, values))
                found[request.stored(key)].seen.setdefault(context, frozenset(values))
            case [b"RESPKV", b"RESOLVE", key, _, value]:
                found[request.stored(key)].writes[value] = request
            case _:
                pass
    return found


def final_values(world: World, key: bytes) -> set[bytes]:
    # In a format without databases, their keys have no replicas.
    record = max((held_record(process, key) for process in world.primaries(key)), default=ABSENT)
    wall_ms = world.last_wall_ms()
    return {value for sibling in siblings_in(record) if (value := value_of(sibling, wall_ms)) is not None}


def check_siblings(world: World) -> Iterator[str]:
    if not world.scenario.keeps_siblings:
        return
    for key, story in sorted(stories(world.history).items()):
        yield from check_story(world, key, story)
    for key, register in world.history.registers():
        if family_of(key) in b"uo" or (family_of(key) in b"re" and world.scenario.keeps_all_siblings):
            yield from check_last_write(world, key, register)
        if family_of(key) == b"o":
            yield from check_single_writer(world, key, register)


def check_story(world: World, key: bytes, story: Story) -> Iterator[str]:
    """Check what reads returned, and the values at the end."""
    end = (END, sorted(final_values(world, key)))
    for request, values in [*story.reads, end]:
        for value in values:
            write = story.writes.get(value)
            if write is None or write.outcome is Outcome.REFUSED or write.invoked > request.replied:
                yield f"{key!r}: {value[:40]!r} was never written, refused, or not yet written ({write}): {request}"
        if isinstance(request.reply, list) and story.seen[request.reply[0]] != frozenset(values):
            earlier = sorted(story.seen[request.reply[0]])
            yield f"{key!r}: one context came with two sets of values: {earlier} and {request}"
    replacements = {value: story.replacements(value) for value in story.writes}
    for request, values in [*(read for read in story.reads if is_fresh(world, read[0])), end]:
        for value, write in story.writes.items():
            if value in values:
                done = [
                    other
                    for other in replacements[value]
                    if is_done_before(other, request) and not is_excused(world, other)
                ]
                if done:
                    yield f"{key!r}: a replaced value is there: {write} was replaced by {done[0]} before {request}"
                continue
            may_be_gone = any(other.invoked < request.replied for other in replacements[value])
            if is_done_before(write, request) and not may_be_gone and not is_excused(world, write):
                yield f"{key!r}: an acknowledged value is lost that nobody had seen: {write} before {request}"


def is_done_before(write: Request, later: Request) -> bool:
    """Return whether a write was acknowledged before another request was sent, and has reached its region."""
    return write.outcome is Outcome.DONE and write.visible_at(later) < later.invoked


def is_excused(world: World, request: Request, *, by: float = NEVER) -> bool:
    """Return whether an acknowledged write may be gone by some time: by a flush, or because all replicas lost it."""
    slack_s = world.skew_s() + SAME_MOMENT_S + 1.0
    flushes = [flush.request for flush in world.history.flushes(request.prefix)]
    if any(flush.invoked <= by and flush.replied + slack_s >= request.invoked for flush in flushes):
        return True
    return may_be_lost(world, request)


def check_last_write(world: World, key: bytes, register: Register) -> Iterator[str]:
    """Check that an acknowledged value is there at the end if no write of the key was later or concurrent."""
    writes = [write for write in register.writes if write.request is not BEGINNING]
    for write in writes:
        ends = write.ttl_s is not None or register.deadlines
        if write.value is None or not write.is_certain or ends or is_excused(world, write.request):
            continue
        is_last = all(is_before(other.request, write.request) for other in writes if other is not write)
        if is_last and write.value not in final_values(world, key):
            yield f"{key!r}: the last value is lost: {write}"


def is_before(first: Request, second: Request) -> bool:
    """Return whether a request was answered before another one was sent, or came first on its connection."""
    return is_done_before(first, second) or (first.outcome is Outcome.DONE and follows(second, first))


def check_single_writer(world: World, key: bytes, register: Register) -> Iterator[str]:
    """Check that a single writer never creates siblings on a healthy cluster."""
    final = final_values(world, key)
    if len(final) > 1 and world.scenario.is_healthy and all(write.done < NEVER for write in register.writes):
        yield f"{key!r}: a single writer made siblings: {sorted(final)}"
