"""Bring a large collection to the same state on two replicas, by sending only what they lack of each other. Pure.

Replica A has found that its copy is not the same as that of replica B:

    large          a key, and whether B may lack data      ->  what B has seen of it
    large-ranges   ranges in which the copies may differ   ->  digests of their parts, or the cells of ranges with only a few
    keep           the deltas that B lacks (see `copying`)
    large-equal    what A has seen                             B raises its floor, now that it has everything below

`datatypes.comparison` finds the differences. B keeps its copy as it was at the first call until nobody has asked for a while.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from functools import partial
from typing import Annotated, Any, Final

import msgspec

from respkv.coordinator.calls import is_error
from respkv.coordinator.replica import check_pairs, check_records
from respkv.datatypes.cells import Cell
from respkv.datatypes.collection import open_record
from respkv.datatypes.comparison import Comparison, Snapshot
from respkv.datatypes.parts import ORDER
from respkv.errors import PeerProtocolError
from respkv.ids import NodeId
from respkv.repair.local_node import LocalNode
from respkv.transport import border
from respkv.transport.steps import Ask, Call, Rest, Steps

ANSWER_S: Final = 5.0
KEPT_S: Final = 30.0
"""How long B keeps a copy that nobody asks for."""
RANGES_PER_CALL: Final = 64
ANSWER_BYTES: Final = 128 << 10
CELLS_LISTED: Final = 16
"""Ranges with so few cells are sent as they are ..."""
CELLS_LISTED_TO_EMPTY: Final = 256
"""... or with so many, if A has none."""
_encode: Final = msgspec.msgpack.Encoder().encode
_NOTHING: Final = _encode(({}, []))


class Seen(msgspec.Struct, array_like=True):
    """What B has seen of a collection."""

    identity: bytes
    gone: list[tuple[Annotated[int, msgspec.Meta(gt=0)], bytes, Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]]]
    """(type, name, version) of what was removed early."""
    kinds: list[int]


class Range(msgspec.Struct, array_like=True):
    """The cells of one type from one place up to another, which is not included. An empty end stands for the last one."""

    kind: int
    start: bytes
    end: bytes
    cells_max: int


class Division(msgspec.Struct, array_like=True):
    """A range that was divided, or its cells."""

    starts: list[bytes]
    digests: list[int]
    cells: dict[bytes, bytes | list[list[bytes]]]


_decode_begin = border.reader(tuple[bytes, bool])
_decode_seen = border.reader(Seen)
_decode_divisions = border.reader(list[Division])
_decode_ranges = border.reader(tuple[bytes, list[Range]])
_decode_end = border.reader(tuple[bytes, bytes])


class AlignmentFailedError(Exception):
    """The other node does not answer, or cannot take part."""


def align(
    local: LocalNode, peer: NodeId, key: bytes, *, gives: bool = True, may_lack_data: bool = False, until: float = math.inf
) -> Generator[Any, Any, bool]:
    """Take over what a peer has of a large collection, and give it what it lacks. Returns whether both have the same now.

    Without `gives`, this node only takes. A peer that is being rebuilt refuses, unless it `may_lack_data`. Raises AlignmentFailedError if
    this node could not even take everything by the time `until`. What it has taken by then stays, so the next attempt has less to do.
    """
    ask = partial(_ask, local, peer, until)
    theirs: Seen = yield from ask("large", _encode((key, may_lack_data)), _decode_seen)
    check_records([theirs.identity], wall_ms=local.turn.wall_ms)
    other = open_record(theirs.identity + _encode(({}, theirs.gone)))
    mine = yield from local.when_loaded([key], partial(_snapshot, local, key))
    for _ in mine.prepare():
        yield Rest(local.turn.now)
    comparison = Comparison(mine, other, theirs.kinds)
    kinds = [kind for kind in ORDER if kind in theirs.kinds or kind in mine.kinds()]
    ranges = [_range(mine, kind, b"", b"") for kind in kinds]
    while ranges:
        asked = ranges[:RANGES_PER_CALL]
        divisions: list[Division] = yield from ask("large-ranges", _encode((key, asked)), _decode_divisions)
        if not 0 < len(divisions) <= len(asked):
            raise PeerProtocolError("other ranges than it was asked for")
        ranges = ranges[len(divisions) :]
        for each, division in zip(asked, divisions, strict=False):
            if division.starts:
                ranges = _unequal_parts(mine, each, division) + ranges
                yield Rest(local.turn.now)
                continue
            if any(isinstance(cell, list) and len(cell) != 2 for cell in division.cells.values()):
                raise PeerProtocolError("a malformed cell")
            for _ in comparison.add(each.kind, each.start, each.end, division.cells):
                yield Rest(local.turn.now)
    for delta in comparison.incoming():
        check_pairs([key, delta], wall_ms=local.turn.wall_ms)
        # A copy that is still small may leave memory meanwhile.
        if not (yield from local.when_loaded([key], partial(_take_in, local, key, delta))):
            break
        yield Rest(local.turn.now)
    yield from local.when_loaded([key], partial(_raise_floor, local, key, other.context.floor))
    if gives:
        try:
            for delta in comparison.outgoing():
                yield from ask("keep", _encode([key, delta]))
            # The peer may drop some deltas of a node that does not count (rule 4 of `leftovers`). Then it must not adopt this floor.
            if not local.replica.rebuilding:
                yield from ask("large-equal", _encode((key, mine.identity)))
        except AlignmentFailedError:
            return False
    return gives


def align_all(local: LocalNode, unequal: dict[bytes, set[NodeId]], *, is_urgent: bool) -> Steps:
    """Align keys with some replicas. Returns an error if one of them did not send what it has, or did not take what it lacks.

    If it `is_urgent`, because clients wait, only the former counts, and that within `request-timeout`.
    """
    until = local.turn.now + local.coordinator.request_timeout_s if is_urgent else math.inf
    for key, peers in unequal.items():
        replicas = local.table.primaries(local.store.partition(key))
        for peer in sorted(peers):
            try:
                # Stand-ins keep only what they were sent for others.
                if not (yield from align(local, peer, key, gives=peer in replicas, until=until)) and not is_urgent:
                    return b"-ERR it did not take everything\r\n"
            except (AlignmentFailedError, PeerProtocolError) as error:
                return b"-ERR %b\r\n" % str(error).encode()
    return b""


def _ask(  # noqa: PLR0917
    local: LocalNode, peer: NodeId, until: float, name: str, argument: bytes, decode: Callable[[bytes], Any] = bytes
) -> Generator[Ask, Any, Any]:
    timeout_s = min(ANSWER_S, until - local.turn.now)
    if timeout_s <= 0:
        raise AlignmentFailedError("it takes too long")
    answers = yield Ask([peer], name, argument, timeout_s, decode)
    answer = answers[peer]
    if answer is None or is_error(answer):
        raise AlignmentFailedError("no answer" if answer is None else answer[1:].decode("utf-8", "replace").strip())
    return answer


def _range(mine: Snapshot, kind: int, start: bytes, end: bytes) -> Range:
    has_cells = any(mine.digests(kind, [start], end))
    return Range(kind, start, end, CELLS_LISTED if has_cells else CELLS_LISTED_TO_EMPTY)


def _unequal_parts(mine: Snapshot, asked: Range, division: Division) -> list[Range]:
    """Return the parts of a range in which the other node has something else."""
    starts = division.starts
    is_inside = starts[0] == asked.start and (not asked.end or starts[-1] < asked.end)
    if len(starts) < 2 or len(starts) != len(division.digests) or not is_inside or sorted(set(starts)) != starts:
        raise PeerProtocolError("an impossible division of a range")
    ends = [*starts[1:], asked.end]
    digests = mine.digests(asked.kind, starts, asked.end)
    return [
        Range(asked.kind, start, end, CELLS_LISTED if digest else CELLS_LISTED_TO_EMPTY)
        for start, end, digest, other in zip(starts, ends, digests, division.digests, strict=True)
        if digest != other
    ]


def _snapshot(local: LocalNode, key: bytes) -> Snapshot:
    return Snapshot(local.store.open(local.store.partition(key), key))


def _take_in(local: LocalNode, key: bytes, delta: bytes) -> bool:
    """Merge and log a delta, unless this node gives its copy away."""
    partition = local.store.partition(key)
    if not local.replica.holds[partition]:
        return False
    local.store.merge(partition, key, delta)
    local.log_writes([key, delta])
    return True


def _raise_floor(local: LocalNode, key: bytes, floor: bytes) -> None:
    """Adopt the floor of a copy whose elements this node has. It need not be logged: without it, the copies are compared again."""
    store, partition = local.store, local.store.partition(key)
    if not local.replica.holds[partition]:
        return
    collection = store.open(partition, key)
    if collection.context.floor < floor:
        collection.raise_floor(floor)
        store.update(partition, key, collection)


class AlignmentCalls:
    """Answers other nodes that compare large collections with this one's."""

    def __init__(self, local: LocalNode, *, may_set_aside: Callable[[], bool]) -> None:
        """`may_set_aside` tells whether this node may have to set aside its own data."""
        self._local = local
        self._may_set_aside = may_set_aside
        self._snapshots: dict[tuple[NodeId, bytes], tuple[Snapshot, float]] = {}
        """(node, key) -> the copy as that node has found it, and when it asked last."""
        self._look_at = 0.0

    def table(self) -> dict[str, Callable[[Call], None]]:
        return {"large": self._begin, "large-ranges": self._divide, "large-equal": self._end}

    def next_due(self) -> float:
        return self._look_at if self._snapshots else math.inf

    def tick(self) -> None:
        """Release copies for which nobody asks any more. They take up memory once the collection has changed."""
        now = self._local.turn.now
        self._look_at = now + KEPT_S
        self._snapshots = {place: kept for place, kept in self._snapshots.items() if kept[1] + KEPT_S > now}

    def _begin(self, call: Call) -> None:
        local = self._local
        key, may_lack_data = _decode_begin(call.argument)
        if self._may_set_aside() or call.source in local.replica.distrusted or (local.replica.rebuilding and not may_lack_data):
            call.answer(b"-ERR it lacks data\r\n")
        else:
            local.parking.when_loaded([key], partial(self._keep, call, key))

    def _keep(self, call: Call, key: bytes) -> None:
        local = self._local
        snapshot = _snapshot(local, key)
        self._snapshots[call.source, key] = snapshot, local.turn.now
        local.operations.start(self._prepare(snapshot), on_done=call.answer)

    def _prepare(self, snapshot: Snapshot) -> Steps:
        for _ in snapshot.prepare():
            yield Rest(self._local.turn.now)
        return _encode(Seen(snapshot.identity, snapshot.gone, snapshot.kinds()))

    def _divide(self, call: Call) -> None:
        key, ranges = _decode_ranges(call.argument)
        kept = self._snapshots.get((call.source, key))
        if kept is None:
            call.answer(b"-ERR it has forgotten what was compared\r\n")
            return
        self._snapshots[call.source, key] = kept[0], self._local.turn.now
        self._local.operations.start(self._divisions(kept[0], ranges), on_done=call.answer)

    def _divisions(self, snapshot: Snapshot, ranges: list[Range]) -> Steps:
        divisions: list[Division] = []
        size = 0
        for each in ranges:
            starts, cells = snapshot.divide(each.kind, each.start, each.end, cells_max=min(each.cells_max, CELLS_LISTED_TO_EMPTY))
            divisions.append(Division(starts, snapshot.digests(each.kind, starts, each.end) if starts else [], cells))
            size += 20 * len(starts) + sum([len(name) + _size(cell) for name, cell in cells.items()])
            if size >= ANSWER_BYTES:
                break
            yield Rest(self._local.turn.now)
        return _encode(divisions)

    def _end(self, call: Call) -> None:
        key, identity = _decode_end(call.argument)
        check_records([identity], wall_ms=self._local.turn.wall_ms)
        if self._snapshots.pop((call.source, key), None) is None:
            call.answer(b"-ERR it has forgotten what was compared\r\n")
            return
        floor = open_record(identity + _NOTHING).context.floor
        self._local.parking.when_loaded([key], partial(_raise_floor, self._local, key, floor))
        call.answer(b"+OK\r\n")


def _size(cell: Cell) -> int:
    return len(cell) if isinstance(cell, bytes) else sum(len(entry) for entries in cell for entry in entries)
