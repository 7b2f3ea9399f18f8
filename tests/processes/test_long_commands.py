"""A node keeps its keys and its clients while one command holds it up."""

from __future__ import annotations

import select
import signal
import time

import pytest

from respkv.engine.retries import LONG_GAP_MIN_S
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import packed

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LONG_S = 1.5
"""A node that is silent for this long has lost its keys."""
ATTEMPTS = 3
"""An overloaded machine may cause a failover of its own. Without heartbeats, each attempt causes one."""


def figures(cluster, name: str) -> list[int]:
    return [int(node.info("everything")[f"respkv_{name}"]) for node in cluster.nodes]


def hold_up(leader) -> None:
    """Run transactions until one is long enough. Each takes one turn, and compares a pattern with each byte."""
    scans_count, took_s = 2, 0.0
    with leader.client() as client:
        while took_s < LONG_S:
            scans_count *= 2
            transaction = client.pipeline()
            for _ in range(scans_count):
                transaction.sscan("set", match="*[ab]c*", count=100)
            began = time.monotonic()
            assert transaction.execute() == [(0, [])] * scans_count
            took_s = time.monotonic() - began


def causes_failover(cluster) -> bool:
    wait_until("all nodes are fit", lambda: not any(figures(cluster, "nodes_unfit")))
    before = figures(cluster, "failovers_total")
    hold_up(cluster.preference_list(b"set")[0])
    cluster.wait_ready()
    return figures(cluster, "failovers_total") != before


def test_a_long_command_causes_no_failover(tmp_path):
    with running_cluster(tmp_path, count=3) as cluster:
        assert cluster[0].ask("SADD", "set", *[b"%d" % number + b"x" * 10_000 for number in range(20)]) == 20
        cluster.wait_settled()
        assert not all(causes_failover(cluster) for _ in range(ATTEMPTS))


def throttle(node, *, until):
    """Give a node a few percent of a core, in short slices like a CPU quota."""
    while not until():
        node.signal(signal.SIGSTOP)
        time.sleep(0.096)
        node.signal(signal.SIGCONT)
        time.sleep(0.004)


def keeps_client_while_throttled(node) -> bool:
    """Run ever longer single calls of Lua's matcher, which send no heartbeats, until one outlasts a long gap."""
    length, took_s = 1000, 0.0
    with node.connect() as busy, node.connect() as idle:
        while took_s < LONG_GAP_MIN_S + 0.5:
            length = int(length * 1.3)
            began = time.monotonic()
            busy.send(packed("EVAL", "return string.find(ARGV[1], '.*b')", 0, "a" * length))
            throttle(node, until=lambda: select.select([busy.socket], [], [], 0)[0])
            took_s = time.monotonic() - began
            if not busy.received():
                return False
        # The node closes its clients in the next turn, so it must be throttled until then.
        idle.send(packed("PING"))
        throttle(node, until=lambda: select.select([idle.socket], [], [], 0)[0])
        return idle.received() == b"+PONG\r\n"


def test_a_long_command_closes_no_client_of_a_node_with_little_cpu_time(tmp_path):
    with running_cluster(tmp_path, count=3) as cluster:
        assert any(keeps_client_while_throttled(cluster[0]) for _ in range(ATTEMPTS))
