"""The row `survey` of `--size`: how long a node counts its keys after a crash, at rest and beside clients.

The node restarts at rest, beside 200 requests a second, and under eight connections that each keep 200 SETs of new keys
in flight. The last may take three times as long as the first. All three are repeated without `maxmemory`. The row needs
about 500,000 keys or more.
"""

from __future__ import annotations

import itertools
import math
import signal
import socket
import time
from collections.abc import Sequence
from pathlib import Path

from tools.benchmarks.returns import Foreground, p99_ms
from tools.benchmarks.rows import Figure, Figures, percentile
from tools.benchmarks.size.keys import REPLY_S, CheckedRequests, value_of
from tools.benchmarks.size.processes import STEP_S_MAX, Server, Setup, respkv_cluster, wait_idle
from tools.cluster.harness import HOST, NodeProcess, wait_until
from tools.cluster.wire import packed

CONNECTIONS, DEPTH = 8, 200
LOOK_S = 0.1
RATIO_MAX = 3
_BATCH_MARK = b"#" * 9
_OK = b"+OK\r\n"


def _is_scanning(node: NodeProcess) -> bool:
    return node.info("respkv")["respkv_surveying_since_start"] == "1"


def _restart(server: Server) -> float:
    """Kill an idle node and start it again. Return when it began to answer."""
    node = server.node
    wait_idle(node)
    server.stop(signal.SIGKILL)
    node.start()
    wait_until(f"{node.name} answers", lambda: node.ask("PING") == b"PONG", within_s=STEP_S_MAX, every_s=0.01)
    return time.monotonic()


def _wait_scanned(node: NodeProcess) -> None:
    wait_until("the survey has ended", lambda: not _is_scanning(node), within_s=STEP_S_MAX, every_s=LOOK_S)


def _write_while_scanning(node: NodeProcess, *, first: int, until: float) -> int:
    """Keep a pipeline of new keys under way on each connection, and return how many keys were written.

    Their names have numbers from `first` on.
    """
    batch = b"".join(packed("SET", b"new:%b:%03d" % (_BATCH_MARK, each), value_of(each)) for each in range(DEPTH))
    numbers = itertools.count(first)
    links = [socket.create_connection((HOST, node.port), timeout=REPLY_S) for _ in range(CONNECTIONS)]

    def send(link: socket.socket) -> None:
        link.sendall(batch.replace(_BATCH_MARK, b"%09d" % next(numbers)))

    def receive(link: socket.socket) -> None:
        with link.makefile("rb") as replies:
            if (found := replies.read(len(_OK) * DEPTH)) != _OK * DEPTH:
                raise RuntimeError(f"a write has failed: {found.replace(_OK, b'')[:200]!r}")

    for link in links:
        send(link)
    while time.monotonic() < until and _is_scanning(node):
        look_at = time.monotonic() + LOOK_S
        while time.monotonic() < look_at:
            for link in links:
                receive(link)
                send(link)
    for link in links:
        with link:
            receive(link)
    return (next(numbers) - first) * DEPTH


def _times(took_s: float, processor_s: float) -> str:
    return f"{took_s:.1f} s ({processor_s:.1f} s of CPU time)"


def _measure(server: Server, title: str) -> Figures:
    node = server.node
    began, before_s = _restart(server), server.processor_s()
    if not _is_scanning(node):
        yield Figure(title, "too few keys: the node has read them all before it served")
        return
    _wait_scanned(node)
    rest_s, count = time.monotonic() - began, node.ask("DBSIZE")
    yield Figure(f"{title}: at rest", f"{_times(rest_s, server.processor_s() - before_s)} for {count:,} keys")

    began = _restart(server)
    with Foreground(node.port, request=CheckedRequests(server.keys.numbers)) as client:
        _wait_scanned(node)
        took_s = time.monotonic() - began
        latencies = [latency for _, latency in client.stop()[0]] or [math.nan]
    shown = f"{took_s:.1f} s, p50 {1000 * percentile(latencies, 0.5):.1f} ms, p99 {p99_ms(latencies):.1f} ms"
    yield Figure(f"{title}: beside a steady client", shown)

    began, before_s = _restart(server), server.processor_s()
    written = _write_while_scanning(node, first=count, until=began + 2 * RATIO_MAX * rest_s)
    took_s = time.monotonic() - began
    shown = f"{_times(took_s, server.processor_s() - before_s)}, {written / took_s:,.0f} writes/s"
    if percent := int(node.info("respkv")["respkv_survey_percent_left"]):
        shown += f", given up with {percent} % left"
    yield Figure(f"{title}: under pipelined writes", shown)
    yield Figure(f"{title}: that time / at rest", f"{took_s / rest_s:.2f}").at_most(RATIO_MAX, took_s / rest_s)

    _wait_scanned(node)
    size = node.ask("DBSIZE")
    yield Figure(f"{title}: DBSIZE afterwards", str(size), str(count + written), size == count + written)


def play(setup: Setup, folder: Path, *, entry: Sequence[str] = ()) -> Figures:
    """Measure with the chosen `maxmemory`, and then without a limit."""
    with respkv_cluster(folder, setup, entry=entry) as cluster:
        server, node = Server(cluster[0]), cluster[0]
        server.keys.send(packed("SET", name, "new") for name in CheckedRequests.own_names())
        server.keys.grow(setup.keys)
        yield from _measure(server, f"survey, maxmemory {setup.maxmemory_mb}mb")
        reply = node.ask("CONFIG", "SET", "maxmemory", "0")
        assert reply == b"OK", reply
        node.arguments += ["--maxmemory", "0"]
        yield from _measure(server, "survey, no maxmemory")
