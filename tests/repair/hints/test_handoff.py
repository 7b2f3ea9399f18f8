"""Hints are delivered in batches, and dropped when their owner has acknowledged the record or a newer one."""

from __future__ import annotations

import math

import pytest

from respkv.config.settings import Settings
from respkv.repair.hints.handoff import (
    ANSWER_S,
    BATCH_BYTES_MAX,
    BATCH_KEYS_MAX,
    REST_AFTER_FAILURE_S,
    REST_BEFORE_UNSENDABLE_S,
)
from respkv.storage import store_flushing
from respkv.storage.log_format import LOG_HINTS, LOG_HINTS_DROPPED, LOG_KEYS_DROPPED
from respkv.transport.bounds import transfer_s
from tests.repair.holder import A, B, C, Holder, string
from tests.support.harness import World


def pause(holder: Holder) -> float:
    """Return how long nothing is due."""
    due = holder.handoff.next_due()
    assert due < math.inf
    return due - holder.turn.now


# --- acknowledgements


@pytest.mark.parametrize("is_replica", [False, True])
def test_an_acknowledgement_drops_the_hint_and_the_copy_of_a_fallback(*, is_replica: bool) -> None:
    holder = Holder(is_replica=is_replica)
    holder.hold(B, k=b"v")
    ((owner, sequence, found),) = holder.tick()
    assert (owner, found) == (B, {b"k": string(b"v")})
    # Other acknowledgements, and those of other nodes, do not count.
    holder.handoff.on_ack(B, [sequence + 1])
    holder.handoff.on_ack(C, [sequence])
    assert holder.hints.count() == 1
    holder.handoff.on_ack(B, [sequence + 1, sequence])
    assert holder.hints.count() == 0
    assert holder.store.get(b"k") == (string(b"v") if is_replica else b"")
    assert holder.log() == [(LOG_KEYS_DROPPED, [b"k"])] * (not is_replica) + [(LOG_HINTS_DROPPED, [B, [b"k"]])]
    assert holder.tick() == []
    assert holder.handoff.next_due() == math.inf
    holder.handoff.on_ack(B, [sequence])
    assert holder.log() == []


def test_a_key_that_is_written_all_the_time_is_delivered_once() -> None:
    """The owner is back and receives the new writes itself."""
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"v")
    answers: list[tuple[float, int]] = []
    sent_count = 0
    for stamp in range(10, 110):
        holder.store.merge_pairs([b"k", string(b"later", stamp=stamp)])
        for _, sequence, _ in holder.tick(0.001):
            sent_count += 1
            answers.append((holder.turn.now + 0.002, sequence))
        while answers and answers[0][0] <= holder.turn.now:
            holder.handoff.on_ack(B, [answers.pop(0)[1]])
    assert sent_count == 1
    assert holder.hints.count() == 0


def test_a_hint_that_was_added_after_a_delivery_is_not_settled_by_it() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"v")
    ((_, first, _),) = holder.tick()
    holder.tick(ANSWER_S + 1.0)
    ((_, second, _),) = holder.tick(REST_AFTER_FAILURE_S)
    # The first acknowledgement comes late. Then the owner misses another write.
    holder.handoff.on_ack(B, [first])
    assert holder.hints.count() == 0
    holder.miss(B, k=b"missed", stamp=9)
    holder.store.merge_pairs([b"k", string(b"taken", stamp=10)])
    holder.handoff.on_ack(B, [second])
    assert holder.hints.count() == 1
    ((_, third, found),) = holder.tick(1.0)
    assert found == {b"k": string(b"taken", stamp=10)}
    # The same for a hint that moves to this owner, because C is no replica any more.
    holder.hold(C, k=b"v")
    holder.replicas = [A, B]
    holder.store.merge_pairs([b"k", string(b"moved", stamp=11)])
    holder.tick()
    assert set(holder.hints.rows) == {B}
    holder.handoff.on_ack(B, [third])
    assert holder.hints.count() == 1


def test_a_hint_whose_write_waits_for_the_disk_is_not_settled_by_an_older_record() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"v")
    holder.unload_all()
    assert holder.tick() == []

    def miss(value: bytes, *, stamp: int) -> None:
        """A coordinator adds the hint at once, and merges the record when the key is loaded."""
        pairs = [b"k", string(value, stamp)]
        holder.hints.add(B, pairs, holder.turn.now)

        def merge() -> None:
            holder.store.merge_pairs(pairs)

        holder.load_queue.when_loaded([b"k"], merge)

    miss(b"missed", stamp=9)
    holder.load(k=string(b"v"))
    ((_, sequence, found),) = holder.sent()
    assert found == {b"k": string(b"v")}
    holder.handoff.on_ack(B, [sequence])
    assert holder.hints.count() == 1
    # The same while the acknowledgement waits for the disk.
    ((_, sequence, found),) = holder.tick(1.0)
    assert found == {b"k": string(b"missed", 9)}
    holder.unload_all()
    holder.handoff.on_ack(B, [sequence])
    miss(b"missed again", stamp=10)
    holder.load(k=string(b"missed", 9))
    assert holder.hints.count() == 1


def test_a_fallback_keeps_its_copy_until_an_owner_has_exactly_this_version() -> None:
    holder = Holder()
    holder.hold(B, k=b"v")
    holder.hold(C, k=b"v")
    (_, to_b, _), (_, to_c, _) = holder.tick()
    # C misses another write, and B takes it.
    holder.miss(C, k=b"missed", stamp=9)
    holder.handoff.on_ack(B, [to_b])
    holder.handoff.on_ack(C, [to_c])
    assert set(holder.hints.rows) == {C}
    ((_, to_c, _),) = holder.tick(1.0)
    # This node was a replica until now, and may be the only one with its last write.
    last = string(b"last", stamp=10)
    holder.store.merge_pairs([b"k", last])
    holder.handoff.on_ack(C, [to_c])
    assert set(holder.hints.rows) == {C}
    ((_, to_c, found),) = holder.tick(1.0)
    assert found == {b"k": last}
    holder.handoff.on_ack(C, [to_c])
    assert holder.store.get(b"k") == b""
    assert holder.hints.count() == 0


def test_records_are_loaded_before_they_are_sent_and_before_their_hints_are_dropped() -> None:
    holder = Holder()
    holder.hold(B, k=b"v", m=b"w", gone=b"x")
    holder.unload_all()
    assert holder.tick() == []
    assert holder.handoff.next_due() == math.inf
    holder.load(k=string(b"v"), m=string(b"w"))
    ((_, sequence, found),) = holder.sent()
    assert set(found) == {b"k", b"m"}
    holder.store.merge_pairs([b"m", string(b"later", stamp=9)])
    holder.unload_all()
    holder.handoff.on_ack(B, [sequence])
    assert holder.hints.count() == 2
    holder.load(k=string(b"v"), m=string(b"later", stamp=9))
    assert list(holder.hints.rows[B]) == [b"m"]


# --- batches and their rate


def test_an_owner_gets_one_batch_at_a_time() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, **{f"k{number}": b"v" for number in range(3 * BATCH_KEYS_MAX)})
    sizes = []
    while holder.hints.count():
        ((_, sequence, found),) = holder.tick(1.0)
        assert holder.tick() == []
        sizes.append(len(found))
        holder.handoff.on_ack(B, [sequence])
    assert sizes[0] < 100
    assert max(sizes) == BATCH_KEYS_MAX
    assert sum(sizes) == 3 * BATCH_KEYS_MAX


def test_a_batch_ends_at_its_byte_limit() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, big=b"x" * (2 * BATCH_BYTES_MAX), **{f"k{number}": b"x" * 100_000 for number in range(40)})
    # After a restart the sizes of the records are unknown.
    holder.hints.rows[B] = dict.fromkeys(holder.hints.rows[B], 70)
    batches = []
    while holder.hints.count():
        ((_, sequence, found),) = holder.tick(10.0)
        batches.append(list(found))
        assert found.keys() == {b"big"} or sum(map(len, found.values())) < BATCH_BYTES_MAX + 200_000
        holder.handoff.on_ack(B, [sequence])
    assert sum(map(len, batches)) == 41


def test_the_next_batch_waits_as_long_as_other_background_work() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, **{f"k{number}": b"v" for number in range(100)})
    holder.pause_s = 0.7
    ((_, sequence, _),) = holder.tick()
    holder.handoff.on_ack(B, [sequence])
    assert pause(holder) == pytest.approx(0.7)
    assert holder.tick(0.6) == []
    assert len(holder.tick(0.2)) == 1


def test_a_long_record_may_take_longer() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"x" * 10_000_000)
    assert len(holder.tick()) == 1
    assert pause(holder) == pytest.approx(ANSWER_S + transfer_s(10_000_000), abs=0.001)


# --- owners that do not answer


@pytest.mark.parametrize("event", ["timeout", "refused", "closed"])
def test_an_owner_that_does_not_take_a_batch_is_left_alone_for_a_while(event: str) -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"v")
    ((_, sequence, _),) = holder.tick()
    assert pause(holder) == pytest.approx(ANSWER_S, abs=0.001)
    match event:
        case "timeout":
            assert holder.tick(ANSWER_S + 1.0) == []
        case "refused":
            holder.handoff.on_refused(B, sequence + 1)
            assert pause(holder) == pytest.approx(ANSWER_S, abs=0.001)
            holder.handoff.on_refused(B, sequence)
        case _:
            holder.handoff.on_peer_closed(B)
    assert pause(holder) == REST_AFTER_FAILURE_S
    assert holder.tick(REST_AFTER_FAILURE_S / 2) == []
    ((_, second, found),) = holder.tick(REST_AFTER_FAILURE_S)
    assert second != sequence
    assert found == {b"k": string(b"v")}


def test_the_pauses_grow_until_an_answer_comes() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"v")

    def sent_within(seconds: float) -> list[int]:
        return [sequence for _ in range(int(seconds * 10)) for _, sequence, _ in holder.tick(0.1)]

    sequences = sent_within(600.0)
    assert 6 < len(sequences) < 15
    assert 1 <= len(sent_within(120.0)) <= 2
    holder.hold(B, m=b"w")
    holder.handoff.on_ack(B, [sequences[-1]])
    ((_, sequence, found),) = holder.tick(200.0) or holder.tick(1.0) or holder.tick(200.0)
    assert found == {b"m": string(b"w")}
    holder.handoff.on_ack(B, [sequence])
    holder.hold(B, k=b"v")
    assert len(sent_within(9.0)) >= 2


def test_refusals_neither_lengthen_the_pause_nor_hold_up_other_hints() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, **{f"k{number}": b"v" for number in range(2000)})
    offered: set[bytes] = set()
    for _ in range(10):
        ((_, sequence, found),) = holder.tick(REST_AFTER_FAILURE_S)
        holder.handoff.on_refused(B, sequence)
        offered.update(found)
    assert len(offered) == 2000


def test_an_owner_that_returns_after_many_timeouts_gets_its_hints_at_once() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"v")
    while pause(holder) < 30.0:
        holder.tick(1.0)
    for usable in (frozenset(), frozenset((B,))):
        holder.handoff.use_members(usable=usable, set_aside=frozenset())
    assert holder.tick(1.0) or holder.tick(1.0)


def test_nothing_is_sent_to_a_node_that_is_away_or_has_a_long_queue() -> None:
    holder = Holder()
    holder.handoff.usable = frozenset()
    holder.hold(B, k=b"v")
    assert holder.tick() == []
    assert holder.handoff.next_due() == math.inf
    holder.handoff.usable = frozenset((B,))
    assert pause(holder) == 0.0
    holder.turn.backlog[B] = 10_000_000
    assert holder.tick() == []
    assert pause(holder) == REST_AFTER_FAILURE_S
    del holder.turn.backlog[B]
    assert len(holder.tick(REST_AFTER_FAILURE_S)) == 1


@pytest.mark.parametrize("ending", ["answer", "silence", "close", "another key"])
def test_a_long_write_that_became_a_hint_is_not_sent_again_while_it_may_be_on_its_way(ending: str) -> None:
    holder = Holder(is_replica=True)
    value = b"x" * 4_000_000
    holder.hold(B, k=value)
    if ending == "another key":
        holder.handoff.expect(B, 77, [b"m", string(value)])
        assert len(holder.tick()) == 1
        return
    holder.handoff.expect(B, 77, [b"k", string(value)])
    holder.turn.backlog[B] = 1_000_000
    assert [holder.tick(1.0) for _ in range(60)] == [[]] * 60
    del holder.turn.backlog[B]
    match ending:
        case "answer":
            holder.handoff.on_ack(B, [77])
            assert holder.hints.count() == 0
        case "silence":
            assert holder.tick(ANSWER_S) == []
            assert len(holder.tick(REST_AFTER_FAILURE_S)) == 1
        case _:
            holder.handoff.on_peer_closed(B)
            assert len(holder.tick(REST_AFTER_FAILURE_S)) == 1


def test_a_long_write_does_not_settle_the_hint_of_a_later_write() -> None:
    holder = Holder(is_replica=True)
    holder.miss(B, k=b"later", stamp=9)
    holder.hold(B, k=b"long")
    holder.handoff.expect(B, 77, [b"k", string(b"long")])
    holder.handoff.on_ack(B, [77])
    assert holder.hints.count() == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_answered", [True, False])
def test_other_hints_wait_only_a_few_seconds_for_a_long_write(is_answered: bool) -> None:  # noqa: FBT001
    """They waited for as long as the write would have taken at `handoff-rate-min`: a minute for 64 MB."""
    holder = Holder(is_replica=True)
    value = b"x" * 64_000_000
    holder.hold(B, other=b"v", k=value)
    holder.handoff.expect(B, 77, [b"k", string(value)])
    if is_answered:
        holder.turn.now += 3.0
        holder.handoff.on_ack(B, [77])
    else:
        holder.tick(ANSWER_S + transfer_s(len(value)) + 0.1)
        holder.turn.now += REST_AFTER_FAILURE_S
    ((_, _, found),) = holder.tick()
    assert b"other" in found


def test_a_late_answer_counts_while_the_record_is_loaded_again() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, k=b"x" * 1000)
    ((_, sequence, _),) = holder.tick()
    holder.unload_all()
    holder.tick(ANSWER_S + 1.0)
    holder.turn.now += REST_AFTER_FAILURE_S
    holder.handoff.on_ack(B, [sequence])
    assert holder.tick() == []
    # The record is too long now, because `proto-max-bulk-len` was lowered.
    holder.turn.frame_bytes_max = 100
    holder.load(k=string(b"x" * 1000))
    assert holder.hints.count() == 0


# --- hints that are not sent


def test_the_log_names_no_key_if_user_data_is_hidden() -> None:
    holder, settings = Holder(is_replica=True), Settings()
    settings.update({"hide-user-data-from-log": "yes"})
    holder.turn.apply_settings(settings)
    holder.hold(B, private=b"x" * 1000)
    holder.turn.record_bytes_max = 100
    holder.tick()
    ((_, text),) = holder.turn.events
    assert text.startswith(f"cannot send a key to {B[:8]}")


def test_a_record_that_does_not_fit_into_a_frame_is_reported_and_does_not_delay_others() -> None:
    holder = Holder(is_replica=True)
    holder.hold(B, long=b"x" * 1000, short=b"v")
    holder.turn.record_bytes_max = 100
    ((_, sequence, found),) = holder.tick()
    assert found.keys() == {b"short"}
    holder.handoff.on_ack(B, [sequence])
    assert holder.tick(1.0) == []
    assert pause(holder) == REST_BEFORE_UNSENDABLE_S
    assert [f"cannot send b'long' to {B[:8]}" in text for _, text in holder.turn.events] == [True, True]
    holder.turn.record_bytes_max = 10_000
    assert len(holder.tick(REST_BEFORE_UNSENDABLE_S)) == 1


def test_hints_of_flushed_records_are_dropped_in_few_turns() -> None:
    holder = Holder()
    holder.hold(B, **{f"k{number}": b"v" for number in range(2000)})
    store_flushing.raise_flush_stamps(holder.store, {0: (7).to_bytes(8)}, highest=(7).to_bytes(8))
    for _ in range(10):
        assert holder.tick() == []
    assert holder.hints.count() == 0
    assert holder.hints.statistics.dropped["forgotten"] == 2000


def test_hints_for_a_former_replica_move_to_the_replicas_in_batches() -> None:
    holder = Holder()
    holder.hold(B, **{f"k{number}": b"x" * 100_000 for number in range(40)})
    holder.handoff.usable = frozenset((B,))
    # After a restart the sizes of the records are unknown.
    holder.hints.rows[B] = dict.fromkeys(holder.hints.rows[B], 70)
    holder.replicas = [C]
    while B in holder.hints.rows:
        assert holder.tick() == []
        assert sum(len(body) for _, body in holder.turn.log) < BATCH_BYTES_MAX + 200_000
        assert {kind for kind, _ in holder.log()} == {LOG_HINTS, LOG_HINTS_DROPPED}
    assert len(holder.hints.rows[C]) == holder.hints.statistics.dropped["moved"] == 40
    holder.handoff.usable = frozenset((C,))
    while holder.hints.rows:
        ((_, sequence, _),) = holder.tick(1.0)
        holder.handoff.on_ack(C, [sequence])
    assert holder.store.get(b"k1") == b""


def test_hints_move_if_their_owner_will_be_rebuilt_and_the_replicas_may_get_some() -> None:
    holder = Holder()
    holder.hold(B, one=b"1")
    holder.handoff.usable = frozenset((C,))
    holder.tick()
    assert set(holder.hints.rows) == {B}
    holder.handoff.set_aside = frozenset((B,))
    holder.hints.close({C})
    holder.tick()
    assert set(holder.hints.rows) == {B}
    holder.hints.close(set())
    # The limit does not apply to hints that replace others.
    holder.hints.limit(1)
    holder.tick(REST_AFTER_FAILURE_S)
    assert set(holder.hints.rows) == {C}


@pytest.mark.slow
def test_a_collection_is_sent_while_a_command_changes_it() -> None:
    world = World(3, read_quorum="1", write_quorum="1")
    (leader,) = [index for index, node in enumerate(world.nodes) if node.executor.leader_of(b"k") == node.me]
    client, node, owner = world.connect(leader), world.nodes[leader], world.processes[leader - 1]
    client.ask("HSET k a 1")
    node.hints.add(owner.address.node, [b"k", node.store.get_whole(b"k")], world.now)
    client.ask("HSET k b 2")
    world.run(1)
    assert node.hints.count() == 0
    assert owner.turned_away == [], "it has refused what it was sent"
