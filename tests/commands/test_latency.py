from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.metrics import LatencyHistogram, SlowEvents
from tests.support.harness import World


@given(st.lists(st.integers(0, 10**9), min_size=1), st.floats(0, 100))
def test_percentiles_are_accurate_to_an_eighth(values: list[int], percent: float) -> None:
    histogram = LatencyHistogram()
    for value in values:
        histogram.record(value)
    exact = sorted(values)[max(math.ceil(len(values) * percent / 100) - 1, 0)]
    assert max(exact, 1) <= histogram.percentile(percent) <= max(exact * 9 // 8 + 1, 1)


@given(st.lists(st.integers(0, 10**9)))
def test_powers_of_two_are_cumulative(values: list[int]) -> None:
    histogram = LatencyHistogram()
    for value in values:
        histogram.record(value, 2)
    told = histogram.powers_of_two()
    bounds, counts = [bound for bound, _ in told], [count for _, count in told]
    assert all(bound & bound - 1 == 0 for bound in bounds)
    assert bounds == sorted(set(bounds))
    assert counts == sorted(set(counts))
    assert (counts[-1] if told else 0) == histogram.count == 2 * len(values)
    assert histogram.sum_us == 2 * sum(values)


def test_slow_events_keep_the_maximum_of_each_second() -> None:
    events = SlowEvents()
    for unix_s in range(200):
        events.record("command", unix_s=unix_s, milliseconds=50)
        events.record("command", unix_s=unix_s, milliseconds=200 - unix_s)
    samples = events.events["command"].samples
    assert len(samples) == 160
    assert samples[0] == (40, 160)
    assert samples[-1] == (199, 50)
    assert events.events["command"].longest_ms == 200


def test_slow_commands_and_late_turns_are_events() -> None:
    world = World(3, latency_monitor_threshold="100", request_timeout="500")
    client = world.connect()
    for process in world.processes[1:]:
        process.is_alive = False
    # The processes have stopped, and the first node has not noticed yet.
    assert str(client("STRLEN", "a")).startswith("TIMEOUT")
    world.processes[0].node.context.facts.loop_lag_ms = 130
    world.run(1.5)
    latest = {name: worst for name, _, _, worst in client("LATENCY", "LATEST")}
    assert latest[b"command"] >= 500
    assert latest[b"loop-lag"] == 130
    assert not world.processes[0].node.coordinator.deadlines.speculation_allowed
    assert len(client("LATENCY", "HISTORY", "command")) == 1
    assert client("LATENCY", "HISTORY", "nosuch") == []
    assert client("LATENCY", "RESET", "nosuch", "command") == 1
    # The events quorum-timeout and loop-lag.
    assert client("LATENCY", "RESET") == 2
    assert client("LATENCY", "LATEST") == []


def timed_by_first(world):
    """The nodes of one process share the statistics of commands. So the others would add their estimates."""
    for node in world.nodes[1:]:
        node.cron.due = math.inf
    return world


def test_histograms_of_commands() -> None:
    world = timed_by_first(World(3))
    client = world.connect()
    client("CONFIG", "RESETSTAT")
    client("SET", "a", "1")
    client("STRLEN", "a")
    told = client("LATENCY", "HISTOGRAM", "strlen", "set", "nosuch")
    assert told[::2] == [b"set", b"strlen"] or told[::2] == [b"strlen", b"set"]
    assert told[1][:3] == [b"calls", 1, b"histogram_usec"]


@pytest.mark.parametrize("nodes", [1, 3])
def test_histograms_count_each_call_of_their_own_command(nodes: int) -> None:
    world = timed_by_first(World(nodes))
    client = world.connect()
    client("CONFIG", "RESETSTAT")
    lines = ["SET {k}a 1", "MSET {k}b 1 {k}c 2", "GET {k}a", "MGET {k}b {k}c", "INCR {k}n", "SET {k}d 1 EX 9", "PING"]
    client.ask(*lines, "CLIENT ID")
    client.ask("GET {k}a", "GET {k}b", "STRLEN {k}c")
    told = client("LATENCY", "HISTOGRAM", "get", "set", "mget", "mset", "incr", "ping", "client|id")
    calls = {name.decode(): (each[1], each[3][-1]) for name, each in zip(told[::2], told[1::2], strict=True)}
    assert calls == {"get": (3, 3), "set": (2, 2)} | dict.fromkeys(
        ["mget", "mset", "incr", "ping", "client|id"], (1, 1)
    )


class SlowWorld(World):
    """A cluster that can hold messages back."""

    is_slow = False
    late: list[tuple[str, str, bytes]]

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        if self.is_slow:
            self.late.append((source, target, frame))
        else:
            super().deliver(source, target, frame)


def test_plain_commands_that_time_out_are_recorded() -> None:
    world = World(3, latency_monitor_threshold="100", request_timeout="500")
    client, other = world.connect(), world.connect()
    client("CONFIG", "RESETSTAT")
    client("SLOWLOG", "RESET")
    for process in world.processes[1:]:
        process.is_alive = False
    client.begin("GET", "{x}a")
    other.begin("GET", "{x}b")
    client.begin("SET", "{x}c", "long" * 100)
    assert str(client.receive()).startswith("TIMEOUT")
    assert str(client.receive()).startswith("TIMEOUT")
    assert str(other.receive()).startswith("TIMEOUT")
    stats = client("INFO", "commandstats").decode()
    told = {line.partition(":")[0]: line for line in stats.splitlines()}
    assert told["cmdstat_get"].startswith("cmdstat_get:calls=2,")
    assert told["cmdstat_get"].endswith("failed_calls=2")
    assert told["cmdstat_set"].endswith("failed_calls=1")
    assert b"errorstat_TIMEOUT:count=3" in client("INFO", "errorstats")
    ((name, _, last, worst),) = client("LATENCY", "LATEST")
    assert name == b"quorum-timeout"
    assert last == worst == 500
    lines = [entry[3] for entry in client("SLOWLOG", "GET")]
    assert sorted(lines)[:2] == [[b"GET", b"{x}a"], [b"GET", b"{x}b"]]
    assert [line[:2] for line in sorted(lines)[2:]] == [[b"SET", b"{x}c"]]
    assert all(entry[2] >= 500_000 for entry in client("SLOWLOG", "GET"))


def test_a_few_slow_plain_commands_of_each_batch_are_recorded() -> None:
    world = timed_by_first(SlowWorld(3, latency_monitor_threshold="100", speculative_retry="0"))
    client = world.connect()
    client("CONFIG", "RESETSTAT")
    client("SLOWLOG", "RESET")
    client("SET", "{x}", "v")
    client("GET", "{x}")
    assert client("SLOWLOG", "LEN") == 0
    world.is_slow, world.late = True, []
    for number in range(20):
        client.begin("GET", f"{{x}}{number}")
        client.begin("SET", f"{{y}}{number}", number)
    world.run(0.2)
    world.is_slow = False
    for source, target, frame in world.late:
        world.deliver(source, target, frame)
    assert [client.receive() for _ in range(40)] == [None, b"OK"] * 20
    told = [entry[3][0] for entry in client("SLOWLOG", "GET", "-1")]
    assert told.count(b"GET") == told.count(b"SET") == 8
    ((name, _, _, worst),) = client("LATENCY", "LATEST")
    assert name == b"command"
    assert worst >= 200
    for name in ("get", "set"):
        buckets = client("LATENCY", "HISTOGRAM", name)[1][3]
        assert buckets[-2] >= 200_000
        assert (buckets[-1], buckets[-1] - buckets[-3]) == (21, 8)


def test_slow_commands_with_several_keys_are_recorded_once() -> None:
    world = World(3, request_timeout="500")
    client = world.connect()
    client("CONFIG", "RESETSTAT")
    client("SLOWLOG", "RESET")
    for process in world.processes[1:]:
        process.is_alive = False
    assert str(client("MSET", "{x}a", "1", "{x}b", "2")).startswith("TIMEOUT")
    assert str(client("STRLEN", "{x}a")).startswith("TIMEOUT")
    assert [entry[3][0] for entry in client("SLOWLOG", "GET")] == [b"STRLEN", b"MSET"]
    stats = client("INFO", "commandstats").decode()
    assert "cmdstat_set" not in stats
    assert "cmdstat_get" not in stats
