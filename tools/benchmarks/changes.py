"""Measure latency and traffic between nodes while a cluster grows from three nodes to five and shrinks again.

A few clients read and write at a low fixed rate. The least that has to move is one copy of each record that a node did
not hold before. Besides, the nodes send hash trees, the versions of the keys that they are about to delete, gossip, and
the clients' own writes.
"""

from __future__ import annotations

import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from respkv.versions.records import HEADER_BYTES
from tools.benchmarks.repair import write
from tools.benchmarks.returns import RATE, Foreground, p99_ms
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

KEYS = 200_000
VALUE_BYTES = 64
USUAL_S = 30.0
LOOK_S = 0.5
CHANGE_S = 600.0
COUNTED = ("respkv_copied_bytes", "respkv_keys_repaired", "respkv_exchange_bytes", "total_net_repl_output_bytes")


def run() -> None:
    """Let two nodes join and leave again, and print what that did to the client."""
    with (
        tempfile.TemporaryDirectory() as name,
        running_cluster(Path(name), count=3) as cluster,
        Foreground(cluster[0].port) as foreground,
    ):
        first = cluster[0]
        write(first.port, "key", KEYS)
        spans = {"usual": _span(lambda: _wait_as_during_changes(first))}
        traffic: dict[str, Counter[str]] = {}

        def join() -> None:
            wait_until(
                "the new nodes are members", lambda: members_at_rest(first) == 5, within_s=CHANGE_S, every_s=LOOK_S
            )

        def leave() -> None:
            first.ask("RESPKV", "LEAVE", *(node.id for node in new))
            wait_until("they have left", lambda: members_at_rest(first) == 3, within_s=CHANGE_S, every_s=LOOK_S)

        new = [cluster.add(), cluster.add()]
        # Starting any process takes a core for a moment. That is not counted.
        for node in new:
            wait_until(f"{node.name} listens", node.connect, every_s=0.1)
        for title, change in (("3 to 5 nodes", join), ("5 to 3 nodes", leave)):
            before = _counted(cluster)
            spans[title] = _span(change)
            traffic[title] = _counted(cluster) - before
        latencies, failed = foreground.stop()
    usual_ms = p99_ms([latency for due, latency in latencies if _is_in(due, spans["usual"])])
    print(f"usual p99 {usual_ms:.2f} ms at {RATE} requests/s; {failed} requests failed")
    for title, copies in (("3 to 5 nodes", 2 * 3 / 5), ("5 to 3 nodes", 3 - 3 * 3 / 5)):
        p99 = p99_ms([latency for due, latency in latencies if _is_in(due, spans[title])])
        record_bytes = len("key:123456") + HEADER_BYTES + VALUE_BYTES
        copied, repaired, compared, sent = (traffic[title][name] for name in COUNTED)
        moved, least = copied + repaired * record_bytes, copies * KEYS * record_bytes
        seconds = spans[title][1] - spans[title][0]
        print(
            f"{title}: {seconds:.0f} s; p99 {p99:.2f} ms, {p99 / usual_ms:.2f} of the usual; "
            f"{moved / 1e6:.1f} MB moved, {moved / least:.3f} of the least; "
            f"hash trees {compared / 1e6:.1f} MB; {sent / 1e6:.1f} MB sent in all"
        )


def _wait_as_during_changes(node: NodeProcess) -> None:
    """Let time pass, and ask the node as often as while partitions move, because that costs time too."""
    end = time.monotonic() + USUAL_S
    while time.monotonic() < end:
        members_at_rest(node)
        time.sleep(LOOK_S)


def _span(step: Callable[[], object]) -> tuple[float, float]:
    started = time.monotonic()
    step()
    return started, time.monotonic()


def _is_in(due: float, span: tuple[float, float]) -> bool:
    return span[0] <= due <= span[1]


def members_at_rest(node: NodeProcess) -> int:
    """Return how many nodes hold partitions, or 0 while partitions move."""
    seen = node.status()
    is_moving = seen["cluster"]["change"] or seen["cluster"]["waits"]
    return 0 if is_moving else sum(each["standing"] == "member" for each in seen["nodes"])


def _counted(cluster: Cluster) -> Counter[str]:
    """Return the sums of some counters of all nodes."""
    infos = [node.info() for node in cluster.nodes]
    return Counter({name: sum(int(info[name]) for info in infos) for name in COUNTED})
