"""Strict quorums with blocking read repair: no read returns an older value than an earlier read on any node."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.config.quorums import Quorums
from respkv.errors import ClientError
from tests.coordinator.network import Connection, Get, Machine, Network

KEYS = [b"a", b"b"]
KINDS = ["set", "lose", "lose", "lose", "get", "get", "get", "get", "ask", "exchange", "deliver", "wait", "cut", "heal"]
STEPS = st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 2**16 - 1)), min_size=10, max_size=60)


def lose(network: Network, machine: Machine, chosen: int) -> None:
    """Lose the messages on some links of a machine. The links are open again at once."""
    for place, other in enumerate(network.machines.values()):
        if other is not machine and chosen >> place & 1:
            network.cut(machine.name, other.name)
            network.heal(machine.name, other.name)


def play(network: Network, steps: list[tuple[str, int]]) -> list[Get]:
    machines = list(network.machines.values())
    connections = [Connection(machine, number) for number, machine in enumerate(machines)]
    pairs = list(network.links)
    reads: list[Get] = []
    for step, number in steps:
        machine, key = machines[number % len(machines)], KEYS[number // 64 % len(KEYS)]
        match step:
            case "set" | "lose":
                connections[number % len(machines)].set(key)
                machine.end()
                if step == "lose":
                    lose(network, machine, number >> 8)
            case "get" | "ask":
                read = Get(network, key, network.tick())
                try:
                    machine.coordinator.reads.read(read, [key], None)
                except ClientError:
                    continue
                reads.append(read)
                machine.end()
                while step == "get" and not read.replied_at and network.exchange(machine.name):
                    pass
                lose(network, machine, number >> 8)
            case "exchange":
                network.exchange(machine.name)
            case "deliver":
                waiting = [pair for pair in pairs if network.links[pair]]
                if waiting:
                    network.deliver(*waiting[number % len(waiting)])
            case "wait":
                network.pass_time((0.06, 0.4, 1.1)[number % 3])
            case "cut":
                network.cut(*pairs[number % len(pairs)])
            case _:
                network.heal(*pairs[number % len(pairs)])
    network.settle()
    return reads


def regression(reads: list[Get]) -> tuple[Get, Get] | None:
    """Return two reads if the second began after the first had ended, and returned an older value."""
    for first in reads:
        for second in reads:
            if first.record is None or second.record is None or first.key != second.key:
                continue
            if first.replied_at < second.said_at and second.record < first.record:
                return first, second
    return None


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(steps=STEPS, quorum=st.sampled_from([(3, 3, 2, 2), (3, 3, 2, 1), (5, 5, 3, 3), (5, 5, 4, 2), (4, 3, 2, 3)]))
def test_reads_never_go_back(steps: list[tuple[str, int]], quorum: tuple[int, int, int, int]) -> None:
    count, n, r, w = quorum
    network = Network(count, Quorums(n, r, w, 0, 0), sloppy=False)
    reads = play(network, steps)
    assert all(read.replied_at for read in reads)
    for machine in network.machines.values():
        assert len(machine.coordinator.repairs) == machine.coordinator.request_stats.waiting_count == 0
    assert regression(reads) is None


@pytest.mark.parametrize("mode", ["blocking", "async"])
def test_a_write_that_reached_a_minority_and_timed_out(mode: str) -> None:
    """One read finds the value on its only holder. The next one asks the two others, and must find it as well."""
    network = Network(3, Quorums(3, 2, 2, 0, 0), sloppy=False)
    first, second, third = network.machines.values()
    for machine in network.machines.values():
        machine.coordinator.repairs.mode = mode
    Connection(first, 0).set(b"a")
    first.end()
    for left, right in ((first, second), (first, third)):
        network.links[left.name, right.name].clear()
    network.cut(first.name, third.name)
    seen = Get(network, b"a", network.tick())
    first.coordinator.reads.read(seen, [b"a"], None)
    network.exchange(first.name)
    told = seen.record
    # Without blocking, the client is answered first, and the repair is lost with the link.
    assert bool(told) is (mode == "async")
    if mode == "blocking":
        network.exchange(first.name)
        told = seen.record
        assert told
    network.cut(first.name, second.name)
    after = Get(network, b"a", network.tick())
    third.coordinator.reads.read(after, [b"a"], None)
    network.exchange(third.name)
    assert after.record == (told if mode == "blocking" else b"")
