from __future__ import annotations

import pytest

from respkv.engine.table import COMMANDS
from respkv.node.node import SLACK_S
from tests.support.harness import World


@pytest.mark.slow
def test_nodes_publish_their_size() -> None:
    world = World(3)
    client = world.connect()
    for number in range(100):
        client("SET", f"key:{number:03}", "x" * 93)
    world.run(3.0)
    me = world.addresses[0].node
    for process in world.processes:
        assert [process.node.membership.application_value(me, name) for name in ("keys", "bytes")] == [100, 10_000]


def test_time_is_divided_among_commands() -> None:
    world = World(1)
    client = world.connect()
    client("CONFIG", "RESETSTAT")
    world.run(1.5)
    for _ in range(3):
        client("GET", "a")
    client("STRLEN", "a")
    world.processes[0].node.cron.busy_s = 0.002
    world.run(1.0)
    plain, timed = COMMANDS["GET"].statistics, COMMANDS["STRLEN"].statistics
    assert (plain.microseconds, timed.microseconds) == (1500, 500)
    # The latency of commands that are not timed is their part of the time.
    assert (plain.latencies.count, plain.latencies.sum_us) == (3, 1500)
    assert timed.latencies.count == 1
    world.run(5.0)
    assert plain.microseconds == 1500


def test_node_whose_turns_are_late_sends_no_speculative_requests() -> None:
    world = World(1)
    node = world.processes[0].node
    for lag_ms, is_allowed in ((60, False), (3, True)):
        node.context.facts.loop_lag_ms = lag_ms
        world.run(1.0 + SLACK_S)
        assert node.coordinator.deadlines.speculation_allowed is is_allowed


@pytest.mark.slow
def test_background_work_of_any_node_slows_down_while_clients_of_another_wait() -> None:
    world = World(3)
    client = world.connect()
    resting, working = (process.node for process in world.processes[:2])
    floor = float(resting.settings.handoff_rate_min)

    def rate_after(beats: int, *, works: bool) -> float:
        for _ in range(beats):
            working.background.has_worked = works
            client("GET", "a")
            world.run(1.0)
        return working.background.pace().rate

    assert rate_after(5, works=False) == floor
    assert rate_after(10, works=True) > 1.5 * floor
    resting.context.facts.loop_lag_ms = 10_000
    assert rate_after(10, works=True) == floor
    resting.context.facts.loop_lag_ms = 0
    assert rate_after(10, works=True) > 1.5 * floor
    assert rate_after(3, works=False) == floor


@pytest.mark.slow
def test_background_work_notices_clients_after_the_figures_were_reset() -> None:
    world = World(3)
    client, foreground = world.connect(), world.processes[0].node.background.foreground
    assert client("CONFIG", "RESETSTAT") == b"OK"
    world.run(2.0)
    client("GET", "a")
    client("SET", "a", "1")
    world.run(1.0)
    assert foreground.has_clients


def test_reads_on_the_leader_are_counted_after_a_reset_of_the_statistics() -> None:
    client = World(1).connect()
    client("HSET", "hash", "field", "value")
    client("HGET", "hash", "field")
    client("CONFIG", "RESETSTAT")
    client("HGET", "hash", "field")
    assert b"keyspace_hits:1\r\n" in client("INFO", "stats")


@pytest.mark.slow
def test_the_published_size_does_not_depend_on_which_keys_are_in_memory() -> None:
    """It was the mean of the keys in memory times the number of all keys: 6.8 GiB for 200 MiB."""
    world = World(1, maxmemory="200kb")
    client = world.connect()
    for number in range(1000):
        client("SET", f"key:{number:03}", "x" * 993)
        if number % 50 == 0:
            world.run(0.1)
    client("SET", "a-large", "x" * 49_993)
    for _ in range(5):
        client("STRLEN", "a-large")
        world.run(1.0)
    node = world.nodes[0]
    assert not node.store.residency.resident
    assert node.membership.application_value(node.me, "bytes") == 1_050_000
