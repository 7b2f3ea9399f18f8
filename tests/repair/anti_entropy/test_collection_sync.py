"""Two replicas of a large collection become equal, and exchange little more than what they lack."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import reduce
from itertools import islice, pairwise, permutations
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from respkv.background.local_node import LocalNode
from respkv.coordinator import replica
from respkv.coordinator.request_stats import CoordinatorStatistics
from respkv.datatypes import comparison
from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.types.lists import List
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.repair.anti_entropy import collection_sync, spilled_runs
from respkv.repair.anti_entropy.collection_sync import BEGIN, KEPT_S, TAKE, CollectionSyncServer, sync_collection
from respkv.resp.writer import OK
from respkv.storage.freeze import UNITS_PARTITION
from respkv.storage.load_queue import LoadQueue
from respkv.storage.store import Store
from respkv.storage.store_unloading import prepare_unloading, unload_keys
from respkv.transport.steps import Result, Rpc, RpcRequest, Until
from respkv.transport.turn import Turn
from respkv.versions import records
from respkv.versions.records import HASH, LIST, pack_stamp
from tests.support.histories import History, contents
from tests.support.tables import DictTables

KEY = b"k"
NOW_MS = 1 << 40


def _run_to_end(steps: Generator[Any, Any, bytes], on_done: Callable[[bytes], None]) -> None:
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        on_done(stop.value)


class Replica:
    """A node with one key, and the parts that a sync uses."""

    def __init__(self, record: bytes, name: str = "a") -> None:
        self.name = name
        store = Store(ring_size=16)
        if record:
            store.merge_pairs([KEY, record])
        self.store, self.tables = store, DictTables()
        store.elements.cache.connect(self.tables.get_row)
        store.elements.begin_paging()
        turn, load_queue = Turn(), LoadQueue(store)
        turn.wall_ms, turn.record_bytes_max = NOW_MS, 1 << 20
        copies = replica.Replica(
            store=store,
            turn=turn,
            hints=cast("Any", None),
            load_queue=load_queue,
            statistics=CoordinatorStatistics(),
            has_missed_reaping=lambda _: False,
            on_repaired=lambda _: None,
        )
        copies.holds = [True] * 16
        self.bytes_answered = self.longest_answer_bytes = 0
        self.local: Any = SimpleNamespace(
            store=store,
            load_queue=load_queue,
            turn=turn,
            replica=copies,
            operations=SimpleNamespace(start=_run_to_end),
            is_far=lambda _: False,
            pace_for=lambda _: 1,
            syncing=set(),
            long_takes={},
            direct_rows=SimpleNamespace(write_scratch=self.tables.write),
            cluster=SimpleNamespace(actor=b"%d" % id(self)),
            wait_for_room=lambda: iter(()),
            when_loaded=lambda keys, action: LocalNode.when_loaded(self.local, keys, action),
        )
        self.answers = CollectionSyncServer(cast("Any", self.local), may_set_aside=lambda: False)
        handlers = [*self.answers.rpc_handlers(), *copies.rpc_handlers()]
        self.handlers = {handler.name: handler for handler in handlers}

    def serve(self, request: RpcRequest) -> None:
        handler = self.handlers[request.name]
        handler.serve(request, handler.decode(request.argument))

    @property
    def log(self) -> list[bytes]:
        return [word for _, body in self.local.turn.log for word in msgspec.msgpack.decode(body)]

    def contents(self) -> object:
        return contents(self.store.get_whole(KEY))

    def sync_with(self, other: Replica) -> bool:
        """Run a sync. The other node answers at once."""
        *_, result = self.syncing(other)
        return bool(result)

    def syncing(self, other: Replica, *, gives: bool = True) -> Generator[bool | None]:
        """Yield None after each RPC and while the sync waits, and then its result."""
        steps: Generator[Any, Any, bool] = sync_collection(self.local, other.name, KEY, gives=gives)
        found: Any = None
        while True:
            try:
                step = steps.send(found)
            except StopIteration as end:
                yield bool(end.value)
                return
            found = None
            if isinstance(step, Until):
                while not (found := step.condition()):
                    yield None
            elif isinstance(step, Result):
                requests = self.local.load_queue.requests
                while requests:
                    token, cold = requests.pop(0)
                    self.local.load_queue.loaded(token, self.tables.get_many(cold))
            elif isinstance(step, Rpc) and step.name == TAKE.name:
                yield from other.syncing(self, gives=False)
                found = {other.name: OK}
            elif isinstance(step, Rpc):
                answers: list[bytes] = []
                assert isinstance(step.argument, bytes)
                other.serve(RpcRequest(self.name, step.name, step.argument, answers.append, came_at=0.0))
                (answer,) = answers
                other.bytes_answered += len(answer) + len(step.argument)
                other.longest_answer_bytes = max(other.longest_answer_bytes, len(answer))
                found = {other.name: answer if answer.startswith(b"-") else step.decode(answer)}
                yield None


@pytest.mark.slow
@pytest.mark.release_cases
@pytest.mark.parametrize("start", range(0, 240, 40))
def test_both_have_what_either_had(start: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    for seed in range(start, start + 40):
        history = History(random.Random(seed))
        history.play()
        for left, right in (
            history.copies[:2],
            history.copies[1::-1],
            [history.copies[0], b""],
            [b"", history.copies[0]],
        ):
            first, second = Replica(left), Replica(right)
            assert first.sync_with(second)
            assert first.contents() == second.contents() == contents(merge(left, right)), f"seed {seed}"


def sync_in_disorder(history: History) -> list[Replica]:
    """Return replicas after syncs that overlap, end early and meet late writes, and then orderly ones."""
    rng = history.rng
    replicas = [Replica(copy, f"n{number}") for number, copy in enumerate([*history.copies, b""])]
    running: list[Generator[bool | None]] = []
    for _ in range(40):
        one, other = rng.sample(replicas, k=2)
        if rng.random() < 0.2 or not running:
            running.append(one.syncing(other, gives=rng.random() < 0.5))
        elif rng.random() < 0.3 and history.messages:
            one.store.merge_pairs([KEY, rng.choice(history.messages)])
        elif rng.random() < 0.1:
            running.pop(rng.randrange(len(running))).close()
        else:
            with suppress(RpcFailedError):
                next(rng.choice(running), None)
    for sync in running:
        sync.close()
    for one, other in 2 * list(permutations(replicas, 2)):
        # Hash trees find only copies whose identities differ.
        if records.identity(one.store.get(KEY)) != records.identity(other.store.get(KEY)):
            one.sync_with(other)
    return replicas


@pytest.mark.slow
def test_disorderly_syncs_lose_nothing_and_bring_nothing_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr(comparison, "ENTRIES_PER_DELTA", 3)
    for seed in range(200):
        history = History(random.Random(seed))
        history.play()
        whole = contents(reduce(merge, history.copies))
        assert all(each.contents() == whole for each in sync_in_disorder(history)), f"seed {seed}"


@pytest.fixture
def spilling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr(comparison, "ENTRIES_PER_DELTA", 3)
    monkeypatch.setattr(collection_sync, "HELD_BYTES_MAX", 1)
    monkeypatch.setattr(spilled_runs, "ROW_BYTES", 1)
    monkeypatch.setattr(spilled_runs, "RUNS_MERGED_MAX", 2)


@pytest.mark.slow
@pytest.mark.usefixtures("spilling")
def test_differences_that_wait_in_the_tables_give_the_same_elements() -> None:
    scratch_count = 0
    for seed in range(150):
        history = History(random.Random(seed))
        history.play()
        whole = reduce(merge, history.copies)
        replicas = [Replica(record, name=f"n{number}") for number, record in enumerate(history.copies)]
        for first, second in 2 * [*pairwise(replicas), *pairwise(replicas[::-1])]:
            first.sync_with(second)
        records = [each.store.get_whole(KEY) for each in replicas]
        # Removals may have been told by further actors, so the contexts can be larger.
        assert all(cells_of(record) == cells_of(whole) for record in records), f"seed {seed}"
        assert all(contents(record) == contents(records[0]) for record in records), f"seed {seed}"
        for each in replicas:
            scratch_count += len(list(each.tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1)))
            each.tables.write(list(each.store.elements.dropped_rows.waiting_rows()))
            assert not list(each.tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1))
    assert scratch_count > 1000


@pytest.mark.slow
@pytest.mark.usefixtures("spilling")
def test_disorderly_syncs_that_spill_lose_nothing_and_bring_nothing_back() -> None:
    for seed in range(150):
        history = History(random.Random(seed))
        history.play()
        whole, replicas = cells_of(reduce(merge, history.copies)), sync_in_disorder(history)
        assert all(cells_of(each.store.get_whole(KEY)) == whole for each in replicas), f"seed {seed}"


def cells_of(record: bytes) -> object:
    return {kind: dict(part.cells.items()) for kind, part in open_record(record).parts.items()}


@pytest.mark.slow
def test_no_delta_grows_with_the_number_of_removals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collection_sync, "HELD_BYTES_MAX", 100_000)
    collection = large(kind=LIST)
    behind = Replica(collection.pack())
    part = collection.part(LIST, pack_stamp(1 << 51) + b"an actor")
    for name in list(part.cells)[:19_000]:
        part.remove(name)
    ahead = Replica(collection.pack(), name="b")
    assert behind.sync_with(ahead)
    assert behind.contents() == ahead.contents()
    assert cells_of(behind.store.get_whole(KEY)) == cells_of(collection.pack())
    assert max(map(len, behind.log)) < 30_000


def large(*, kind: int = HASH, count: int = 20_000) -> Collection:
    collection = Collection(CausalContext())
    for number in range(count):
        part = collection.part(kind, pack_stamp((1 << 50) + number) + b"an actor")
        if isinstance(part, List):
            part.push([b"element:%012d" % number], left=False)
        else:
            part.put(b"element:%012d" % number, b"value")
    return collection


@pytest.mark.slow
def test_one_element_of_a_large_collection_costs_a_few_kilobytes() -> None:
    collection = large()
    older = collection.pack()
    part = collection.part(HASH, pack_stamp(1 << 51) + b"an actor")
    part.put(b"new", b"value")
    part.remove(b"element:%012d" % 7777)
    first, second = Replica(older), Replica(collection.pack())
    assert first.sync_with(second)
    assert first.contents() == second.contents()
    assert second.bytes_answered < 10_000


def test_a_second_sync_does_not_change_the_copy_that_the_first_one_compares() -> None:
    """The peer gets an element between the two. The first sync must not take it for one that the peer had then."""
    collection = large(count=600)
    older = collection.pack()
    collection.take_deltas()
    collection.part(HASH, pack_stamp(1 << 51) + b"an actor").put(b"on its way", b"value")
    (delta,) = collection.take_deltas()
    collection.part(HASH, pack_stamp(1 << 51) + b"an other").put(b"missed", b"value")
    first, second = Replica(collection.pack()), Replica(older)
    one, other = first.syncing(second), first.syncing(second)
    next(one)
    second.store.merge_pairs([KEY, delta])
    next(other)
    assert [list(one)[-1], list(other)[-1]] == [True, True]
    assert first.contents() == second.contents() == contents(collection.pack())


@pytest.mark.slow_cases
@pytest.mark.parametrize("takes", [True, False])
def test_a_copy_that_gives_way_in_a_sync_misleads_no_third_one(*, takes: bool) -> None:
    """Two copies have removed an element. One of them expires, and must not take the other's removal without it."""
    name, later = b"element:%012d" % 7, 1 << 51
    expired, written, third = (large(count=600) for _ in range(3))
    expired.part(HASH, pack_stamp(later) + b"expiring").remove(name)
    expired.set_expiry(pack_stamp(later + 1) + b"expiring", (later >> 16) + 1)
    written.part(HASH, pack_stamp(later + (1 << 20)) + b"an other").remove(name)
    first, second = Replica(expired.pack()), Replica(written.pack())
    for _ in first.syncing(second) if takes else second.syncing(first):
        seen_by_third = merge(merge(third.pack(), first.store.get_whole(KEY)), written.pack())
        assert name not in open_record(seen_by_third).parts[HASH].cells
    assert first.contents() == second.contents()
    assert open_record(first.store.get_whole(KEY)).count() == 599


@pytest.mark.slow
@pytest.mark.parametrize("takes", [True, False])
@pytest.mark.parametrize("late", ["the string", "an older string", "an older element"])
def test_what_the_floor_has_removed_stays_removed_if_it_arrives_during_a_sync(late: str, *, takes: bool) -> None:
    written = records.string(b"s", stamp=1 << 49, actor=b"a setter")
    older = Collection(CausalContext())
    older.part(HASH, pack_stamp(1 << 48) + b"an older").put(b"old", b"value")
    arriving = {
        "the string": written,
        "an older string": records.string(b"s", stamp=1 << 48, actor=b"an older"),
        "an older element": older.pack(),
    }
    cleared = open_record(written)
    cleared.clear(pack_stamp((1 << 49) + 1) + b"an actor")
    whole = merge(cleared.pack(), large(count=600).pack())
    for moment in range(1, 9):
        behind, ahead = Replica(b""), Replica(whole)
        sync = behind.syncing(ahead) if takes else ahead.syncing(behind)
        list(islice(sync, moment))
        behind.store.merge_pairs([KEY, arriving[late]])
        list(sync)
        assert behind.sync_with(ahead)
        assert behind.contents() == ahead.contents() == contents(whole), f"after {moment} steps"


@pytest.mark.slow
def test_a_replica_without_the_collection_gets_it_in_pieces() -> None:
    first, second = Replica(b""), Replica(large(kind=LIST).pack())
    assert first.sync_with(second)
    assert first.contents() == second.contents()


def test_no_answer_has_more_than_one_long_element() -> None:
    collection = Collection(CausalContext())
    for number in range(20):
        collection.part(HASH, pack_stamp((1 << 50) + number) + b"an actor").put(b"%d" % number, bytes(200_000))
    first, second = Replica(b""), Replica(collection.pack())
    assert first.sync_with(second)
    assert first.contents() == second.contents()
    assert second.longest_answer_bytes < 201_000


@pytest.mark.parametrize("removes", [False, True])
def test_a_replica_that_has_missed_the_settling_gets_the_floor_and_keeps_its_removals(*, removes: bool) -> None:
    leader, behind = large(count=300), large(count=300)
    for collection in (leader, behind):
        collection.set_expiry(pack_stamp((1 << 50) + 300) + b"an actor", records.FOREVER)
        collection.part(HASH, pack_stamp((1 << 50) + 301) + b"an actor").put(b"element:%012d" % 299, b"last")
    leader.settle()
    if removes:
        behind.part(HASH, pack_stamp(1 << 51) + b"an other").remove(b"element:%012d" % 299)
    whole = merge(leader.pack(), behind.pack())
    assert open_record(whole).count() == 300 - removes
    for one, other in ((leader, behind), (behind, leader)):
        first, second = Replica(one.pack()), Replica(other.pack())
        assert first.sync_with(second)
        assert first.contents() == second.contents() == contents(whole)


def test_an_expiry_reaches_a_replica_that_has_missed_the_collapse() -> None:
    collection = large(count=300)
    collection.set_expiry(pack_stamp(1 << 51) + b"an actor", 1 << 41)
    older = collection.pack()
    collection.collapse(frozenset())
    for first, second in ((Replica(older), Replica(collection.pack())), (Replica(collection.pack()), Replica(b""))):
        assert first.sync_with(second)
        assert first.contents() == second.contents() == contents(collection.pack())


@pytest.mark.parametrize("begins", [True, False])
def test_an_expired_string_does_not_come_back_from_the_log(begins: bool) -> None:  # noqa: FBT001
    string = records.string(b"old", stamp=5 << 16, actor=b"a" * 8, expire_at_ms=7)
    expired = Replica(string)
    expired.store.expire_keys([KEY], NOW_MS)
    hash_ = open_record(expired.store.get(KEY))
    hash_.clear(pack_stamp(8 << 16) + b"b" * 8)
    hash_.part(HASH, pack_stamp(9 << 16) + b"b" * 8).put(b"name", b"new")
    owner = Replica(hash_.pack())
    assert expired.sync_with(owner) if begins else owner.sync_with(expired)
    restarted = Replica(string)
    restarted.store.merge_pairs(expired.log)
    assert restarted.contents() == expired.contents() == owner.contents()


def test_a_node_that_has_given_its_copy_away_keeps_nothing() -> None:
    """It adopted the floor of the other copy, as a tombstone that nobody removed.

    Other tests did not change the ring meanwhile.
    """
    collection = large(count=1000)
    collection.raise_floor(pack_stamp(1) + b"an actor")
    first = Replica(b"")
    first.local.replica.holds = [False] * 16
    first.sync_with(Replica(collection.pack()))
    assert first.store.get(KEY) == b""


def test_a_node_that_lacks_data_takes_no_part() -> None:
    first, second = Replica(b""), Replica(large(count=1000).pack())
    second.local.replica.rebuilding = True
    with pytest.raises(RpcFailedError):
        first.sync_with(second)


@pytest.mark.parametrize(("kind", "length"), [(-HASH, 16), (0, 16), (HASH, 15), (HASH, 32)])
def test_a_malformed_list_of_removals_is_refused(kind: int, length: int) -> None:
    """A negative type raised KeyError, and a version of any length was accepted."""
    record = large(count=3).pack()
    first, second = Replica(record), Replica(record)
    seen = msgspec.msgpack.encode((records.identity(record), [(kind, b"name", bytes(length))], [HASH]))
    second.handlers["large"] = BEGIN.served_by(lambda request, _: request.answer(seen))
    with pytest.raises(PeerProtocolError):
        first.sync_with(second)


def test_a_copy_is_released_when_nobody_asks_for_it_any_more() -> None:
    replica, found = Replica(large(count=1000).pack()), list[bytes]()
    replica.serve(RpcRequest("a", "large", msgspec.msgpack.encode((KEY, False)), found.append, came_at=0.0))
    for now in (1.0, KEPT_S + 1.0):
        assert replica.answers.next_due() < math.inf
        replica.local.turn.now = now
        replica.answers.tick()
    assert replica.answers.next_due() == math.inf
    replica.serve(RpcRequest("a", "large-ranges", msgspec.msgpack.encode((KEY, [])), found.append, came_at=0.0))
    assert found[1].startswith(b"-ERR it has forgotten")


@pytest.mark.slow
def test_old_elements_stay_if_only_one_replica_knows_that_the_expiry_was_removed() -> None:
    collection = large(count=2000)
    collection.set_expiry(pack_stamp((1 << 50) + 2000) + b"an actor", 1 << 35)
    first = Replica(collection.pack())
    collection.set_expiry(pack_stamp((1 << 50) + 2001) + b"an actor", records.FOREVER)
    for number in range(5000):
        collection.part(HASH, pack_stamp((1 << 52) + number) + b"an actor").put(b"later:%012d" % number, b"value")
    # Without the expiry, the elements that were written before this change would seem to come from a leader that did
    # not know of any.
    collection.set_expiry(pack_stamp(1 << 53) + b"an actor", 1 << 41)
    second = Replica(collection.pack())
    assert first.sync_with(second)
    assert first.contents() == second.contents() == contents(collection.pack())


def test_a_small_copy_that_leaves_memory_during_a_sync_is_loaded_before_it_takes_a_delta() -> None:
    """Otherwise the delta is merged into nothing, and the elements in the tables are lost."""
    mine, theirs = large(count=3).pack(), Collection(CausalContext())
    theirs.part(HASH, pack_stamp(1 << 51) + b"an other").put(b"missed", b"value")
    first, second = Replica(mine), Replica(theirs.pack())
    store = first.store
    for batch in store.freeze(()).batches():
        first.tables.write(batch)
    store.written_out()
    store.residency.bound(1)
    assert prepare_unloading(store, 16)
    sync = first.syncing(second, gives=False)
    # The two RPCs are BEGIN and DIVIDE. The copy is read between them, and changed after them.
    list(islice(sync, 2))
    assert unload_keys(store, store.partition(KEY), [KEY], keep=()) == 1
    list(sync)
    assert first.contents() == contents(merge(mine, theirs.pack()))


def test_a_tombstone_removes_elements_from_a_copy_that_has_seen_all_writes_of_its_actor() -> None:
    """Each known actor is up to date there, so the delta with the removal needs a further one."""
    behind = Collection(CausalContext())
    behind.part(HASH, pack_stamp(119) + b"an actor").put(b"older", b"value")
    behind.part(HASH, pack_stamp(124) + b"an actor").put(b"later", b"value")
    # The deltas of an earlier sync have told this, but that sync broke off before the floor was adopted.
    behind.context.intervals[b"a delete"] = [0, 123]
    deletion = records.tombstone(stamp=123, actor=b"a delete")
    first, second = Replica(behind.pack()), Replica(deletion)
    assert first.sync_with(second)
    assert list(open_record(first.store.get_whole(KEY)).parts[HASH].cells) == [b"later"]
    assert first.contents() == second.contents()
