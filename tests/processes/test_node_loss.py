"""Nodes die or pause while clients write, with sloppy and with strict quorums."""

from __future__ import annotations

import signal
import time

import pytest

from tests.processes.load import Client, Clients, Load, ports_from
from tools.cluster.harness import Cluster, NodeProcess, wait_until
from tools.cluster.wire import Wire, errors_in, is_error, packed

pytestmark = pytest.mark.cluster

COUNTER = b"counter"
KEYS = [b"key:%d" % index for index in range(400)]
REQUEST_TIMEOUT_S = 1.0
SLACK_S = 1.0
"""Five nodes, the writers and pytest share two cores."""
PAUSE_S = 6.0
"""Long enough for a silent node to be declared down."""


def hints_held(cluster: Cluster) -> int:
    return sum(int(node.info("hints")["respkv_hints_held"]) for node in cluster.running)


@pytest.mark.slow
def test_with_a_sloppy_quorum_no_write_fails_while_two_nodes_are_down(cluster: Cluster) -> None:
    *living, first, second = cluster.nodes
    with Load(living, name="sloppy") as load:
        load.wait_more(500)
        first.kill()
        started = time.monotonic()
        cluster.wait_seen_down(first)
        # It takes about a second. The rest is for busy machines.
        assert time.monotonic() - started < 4
        second.kill()
        load.wait_more(1000)
        cluster.wait_seen_down(first, second)
        load.wait_more(1000)
        held = hints_held(cluster)
        assert held > 0
        assert sum(int(node.info("hints")["respkv_hints_stored"]) for node in living) >= held
        first.start()
        second.start()
        cluster.wait_ready()
        wait_until("hints drain under load", lambda: hints_held(cluster) == 0)
        load.wait_more(200)
        load.stop()
    assert set(load.outcomes()) == {"acknowledged"}, load.outcomes()
    cluster.wait_replicated()
    load.check_replicas(cluster)
    # Fallbacks drop their copies after the owners have received them.
    keys = living[0].ask("KEYS", "*")
    for node in cluster.nodes:
        own = sum(node in cluster.preference_list(key)[:3] for key in keys)
        wait_until(f"{node.name} holds only its own keys", lambda node=node, own=own: copies_count(node) == own)


def copies_count(node: NodeProcess) -> int:
    return next(int(each["keys"]) for each in node.status()["nodes"] if each["id"] == node.id)


@pytest.mark.slow
def test_no_acknowledged_write_is_lost_when_its_coordinator_dies(cluster: Cluster) -> None:
    victim = cluster[3]
    with Load(cluster.nodes, writers_count=5, name="coordinator") as load:
        load.wait_more(500)
        victim.kill()
        load.wait_more(1000)
        victim.start()
        cluster.wait_ready()
        load.wait_more(300)
        load.stop()
    assert set(load.outcomes()) == {"acknowledged", "lost"}, load.outcomes()
    assert load.outcomes()["lost"] <= 5
    cluster.wait_replicated()
    load.check_replicas(cluster)


class Counting(Client):
    """A client that increments a counter which others use too."""

    def act(self, wire: Wire) -> None:
        self.count(wire.ask("INCR", COUNTER))


def test_no_acknowledged_increment_is_lost_when_the_leader_of_its_key_dies(cluster: Cluster) -> None:
    assert cluster[0].ask("SET", COUNTER, 0) == b"OK"
    leader = cluster.preference_list(COUNTER)[0]
    with Clients([Counting(f"counting{index}", ports_from(cluster.nodes, index)) for index in range(50)]) as clients:
        clients.wait_more(500)
        leader.kill()
        clients.wait_more(500)
        leader.start()
        cluster.wait_ready()
        clients.wait_more(500)
        clients.stop()
    outcomes = clients.outcomes()
    unknown = outcomes["lost"] + outcomes["TIMEOUT"]
    # A client may lose one command with the node that it is connected to, and the next one with the leader.
    assert unknown <= 2 * 50, outcomes
    for node in cluster.nodes:
        assert outcomes["acknowledged"] <= int(node.ask("GET", COUNTER)) <= outcomes["acknowledged"] + unknown, outcomes


@pytest.mark.slow
def test_a_strict_quorum_refuses_only_keys_with_too_few_primaries(cluster: Cluster) -> None:
    assert cluster[0].ask("CONFIG", "SET", "sloppy-quorum", "no", "write-quorum", "all") == b"OK"
    with cluster[0].connect() as wire:
        assert set(wire.ask_all([("SET", key, "before") for key in KEYS])) == {b"OK"}
    gone = [cluster[3], cluster[4]]
    for node in gone:
        node.kill()
    cluster.wait_seen_down(*gone)
    concerned = {key for key in KEYS if any(node in cluster.preference_list(key)[:3] for node in gone)}
    assert 0 < len(concerned) < len(KEYS)
    for node in cluster.running:
        with node.connect() as wire:
            replies = dict(zip(KEYS, wire.ask_all([("SET", key, f"via {node.name}") for key in KEYS]), strict=True))
            assert {key for key, reply in replies.items() if is_error(reply, "NOQUORUM")} == concerned
            assert {key for key, reply in replies.items() if reply == b"OK"} == set(KEYS) - concerned
            # Refused writes have had no effect. Reads need two of three primaries.
            values = dict(zip(KEYS, wire.ask_all([("GET", key) for key in KEYS]), strict=True))
            for key in KEYS:
                live = sum(each.is_running for each in cluster.preference_list(key)[:3])
                if live >= 2:
                    assert values[key] == (b"before" if key in concerned else f"via {node.name}".encode())
                else:
                    assert is_error(values[key], "NOQUORUM")
    # Commands with many keys change all of them or none.
    with cluster[0].connect() as wire:
        spared = [key for key in KEYS if key not in concerned][:3]
        mixed = [*spared, next(iter(concerned))]
        assert is_error(wire.ask("MSET", *(word for key in mixed for word in (key, "mset"))), "NOQUORUM")
        assert is_error(wire.ask("DEL", *mixed), "NOQUORUM")
        assert set(wire.ask("MGET", *spared)) == {b"via n3"}
    for node in gone:
        node.start()
    cluster.wait_ready()
    with cluster[0].connect() as wire:
        assert errors_in(wire.ask_all([("SET", key, "after") for key in KEYS])) == []
    cluster.wait_replicated()
    assert {value for held in cluster.holdings(KEYS).values() for value in held} == {b"after"}


def let_time_pass(seconds: float) -> None:
    """Wait for a pause that is part of the scenario."""
    end = time.monotonic() + seconds
    wait_until("time passes", lambda: time.monotonic() >= end, within_s=2 * seconds)


@pytest.mark.slow
def test_a_paused_node_delays_no_client_and_declares_nobody_down(cluster: Cluster) -> None:
    *others, paused = cluster.nodes
    before = {node.name: int(node.info("ring")["respkv_downs"]) for node in cluster.nodes}
    with paused.connect() as wire, Load(others, pause_s=0.005, name="stop") as load:
        assert wire.ask("SET", "k", "before") == b"OK"
        load.wait_more(300)
        paused.signal(signal.SIGSTOP)
        assert cluster[0].ask("SET", "k", "meanwhile") == b"OK"
        let_time_pass(PAUSE_S)
        assert {node.info("respkv")["respkv_nodes_up"] for node in others} == {"4"}
        # A suspect is not up either, and busy nodes take longer to declare it down.
        wait_until("it is down", lambda: {node.info("respkv")["respkv_nodes_down"] for node in others} == {"1"})
        load.wait_more(300)
        # A command that waited in its socket does not run, and a new one never gets the old value.
        wire.send(packed("GET", "k"))
        paused.signal(signal.SIGCONT)
        assert wire.bytes_until_close() == b""
        reply = paused.ask("GET", "k")
        assert reply == b"meanwhile" or is_error(reply, "TIMEOUT")
        cluster.wait_ready()
        load.wait_more(300)
        load.stop()
    assert set(load.outcomes()) == {"acknowledged"}, load.outcomes()
    assert load.slowest_s() < REQUEST_TIMEOUT_S + SLACK_S
    cluster.wait_replicated()
    load.check_replicas(cluster)
    downs = {node.name: int(node.info("ring")["respkv_downs"]) - before[node.name] for node in cluster.nodes}
    assert downs == {node.name: int(node is not paused) for node in cluster.nodes}
