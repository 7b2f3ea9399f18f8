"""Copies that are left over are handed over before they are deleted."""

from __future__ import annotations

import msgspec
import pytest

from respkv.background.pace import SLOWEST_STEP_RATE
from respkv.cluster.published import CLEANUP, PACE
from respkv.node import turns
from respkv.repair.rebalancing.cleanup import DROP_COST_BYTES
from respkv.transport.steps import Pause, Rpc
from tests.support.harness import World


def test_everything_is_sent_although_some_keys_vanish_meanwhile() -> None:
    world = World()
    world.connect().ask("HSET stays name value", "HSET vanishes name value")
    node = world.nodes[0]
    rows = [(key, node.store.get(key)) for key in (b"stays", b"vanishes")]
    steps = node.cleanup._hand_over("b" * 40, rows)
    asked = next(steps)
    node.store.forget(node.store.partition(b"vanishes"), b"vanishes")
    answer = {"b" * 40: [0, 1]}
    while not isinstance(asked, Rpc) or asked.name != "keep":
        asked = steps.send(answer if isinstance(asked, Rpc) else True)
    assert isinstance(asked.argument, bytes)
    assert msgspec.msgpack.decode(asked.argument)[0] == b"stays"


@pytest.mark.parametrize(("took_s", "period_s"), [(0.001, 0.004), (1.0, 4 * 100 * DROP_COST_BYTES / SLOWEST_STEP_RATE)])
def test_deleting_small_copies_leaves_three_quarters_of_the_time_to_clients(took_s: float, period_s: float) -> None:
    """The wait for the holder is no work. A step that seems very slow has waited, too, so its pause is limited."""
    node = World().nodes[0]
    node.membership.publish(PACE, node.settings.handoff_rate_min)
    rows, turn = [(b"key:%d" % number, b"") for number in range(100)], node.local.turn

    def measure_period_s() -> float:
        began = turn.now = turn.now + 10.0
        steps = node.cleanup._drop("b" * 40, rows)
        step = next(steps)
        while not isinstance(step, Pause):
            began = turn.now = turn.now + 0.02 * isinstance(step, Rpc)
            step = steps.send({"b" * 40: []} if isinstance(step, Rpc) else None)
        turn.now += took_s
        next(steps, None)
        return node.background._shared_at - began

    periods_s = [measure_period_s() for _ in range(50)]
    assert sum(periods_s) / 50 == pytest.approx(period_s, rel=0.15)
    # Otherwise all nodes would work at the same moments.
    assert len(set(periods_s)) == len(periods_s)


def test_records_that_another_node_hands_over_end_a_wait() -> None:
    other, world = World(), World()
    other.connect().ask("RPUSH jobs one")
    client = world.connect()
    client.process.arrivals.append((turns.CLIENT_DATA, client.client_id, b"BLPOP jobs 0\r\n"))
    world.run(0.1)
    world.nodes[0].replica.keep([b"jobs", other.nodes[0].store.get_whole(b"jobs")], lambda: None)
    world.arrive(0)
    world.run(0.1)
    assert bytes(client.output) == b"*2\r\n$4\r\njobs\r\n$3\r\none\r\n"


@pytest.mark.slow
def test_a_record_that_fits_no_frame_is_kept_and_holds_up_no_other() -> None:
    world = World(2, replication_factor="1")
    keys = [key for key in (b"k%d" % number for number in range(400)) if world.leader_of(key) == 1]
    node, holder = world.nodes
    long, client = keys[0], (other := World()).connect()
    for key in keys:
        client.ask(f"SET {key.decode()} {'v' * (5000 if key == long else 1)}")
        node.store.merge_pairs([key, other.nodes[0].store.get(key)])
    node.cleanup._local.turn.record_bytes_max = 4000
    node.cleanup._clean_epoch = -1
    world.run(5.0)
    assert [key for key in keys if node.store.get(key)] == [long]
    assert [key for key in keys if not holder.store.get(key)] == [long]
    assert node.membership.application_value(node.me, CLEANUP) == f"{node.cluster.ring.epoch}.1"
    node.cleanup._local.turn.record_bytes_max = 10_000
    assert world.run_until(lambda: holder.store.get(long) and not node.store.get(long))
