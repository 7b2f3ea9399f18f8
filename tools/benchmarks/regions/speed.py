"""Latencies and rates beside a single region, and what crosses the link.

- `latency`: One client sends a command 150 times, through the nodes of one region in turn, with pauses of 2 ms. Then it
  does the same in a cluster of a single region. The figure is the median of the differences of five such pairs.
- `bytes`: 1,000 single `SET`s with keys of 8 bytes. It counts both directions, without the headers of TCP and IP, and
  subtracts the traffic of the idle cluster.
- `queue`: 30 times, a `BRPOP` waits in one region for an `LPUSH` in another.
- `rates`: redis-benchmark with 50 connections and no pipeline, in five pairs. `INCR` goes to the leaders of one key, in
  two regions or in one. With `--baseline`, a single region is also compared with another release.
"""

from __future__ import annotations

import itertools
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

from tools.benchmarks.regions.bench import Bench
from tools.benchmarks.regions.clients import Words, checked
from tools.benchmarks.rows import Figure, Figures, percentile
from tools.cluster.harness import Cluster, NodeProcess
from tools.cluster.wire import Wire, packed

VALUE = "v" * 64
SAMPLES = 150
PAUSE_S = 0.002
BLOCKING_S = 0.004
"""How long a BRPOP gets to reach its leader."""
SLOWER_MS_MAX = 1.0
COMMANDS: dict[str, Callable[[int], Words]] = {
    "SET": lambda number: ("SET", f"s:{number}", VALUE),
    "GET": lambda number: ("GET", f"s:{number}"),
    "INCR": lambda number: ("INCR", f"c:{number}"),
    "HSET": lambda number: ("HSET", f"h:{number}", "field", VALUE),
    "HGETALL": lambda number: ("HGETALL", f"h:{number}"),
    "SCAN": lambda _: ("SCAN", 0),
    "DBSIZE": lambda _: ("DBSIZE",),
    "SUBSCRIBE": lambda number: ("SUBSCRIBE", f"channel:{number}"),
}
HANDOVER = "LPUSH to BRPOP"
SETS = 1000
SET_BYTES_MAX = 200
IDLE_S = 3.0
HANDOVERS = 30
HANDOVER_SLACK_MS = 10
CLIENTS = 50
RATE_S = 1.5
TRIAL_REQUESTS = 4000
UNCHANGED_RATIO_MIN = 0.95
"""Closer than this, two runs of the same code do not agree."""
SHARED_RATIO_MIN = 0.5

_queues = itertools.count()


def _command_ms(wire: Wire, words: Words) -> float:
    time.sleep(PAUSE_S)
    began = time.perf_counter()
    checked(wire, *words)
    elapsed_s = time.perf_counter() - began
    if words[0] == "SUBSCRIBE":
        checked(wire, "UNSUBSCRIBE")
    return elapsed_s * 1000


def _handover_ms(*, pusher: Wire, popper: Wire, blocking_s: float) -> float:
    """Return the time from sending an LPUSH until a waiting BRPOP has the element."""
    key = f"queue:{next(_queues)}"
    popper.send(packed("BRPOP", key, 15))
    time.sleep(blocking_s)
    began = time.perf_counter()
    pusher.send(packed("LPUSH", key, VALUE))
    popped = popper.reply()
    elapsed_s = time.perf_counter() - began
    assert (pusher.reply(), popped) == (1, [key.encode(), VALUE.encode()]), f"BRPOP has returned {popped}"
    return elapsed_s * 1000


def _latencies_ms(nodes: Sequence[NodeProcess], name: str, *, count: int) -> tuple[float, float]:
    """Return p50 and p99 of a client that uses these nodes in turn."""
    with ExitStack() as stack:
        wires = [stack.enter_context(node.connect()) for node in (*nodes, *nodes)]
        for wire in wires:
            checked(wire, "PING")
        found = []
        for number in range(count):
            wire, other = wires[number % len(wires)], wires[(number + 1) % len(wires)]
            if name == HANDOVER:
                found.append(_handover_ms(pusher=wire, popper=other, blocking_s=BLOCKING_S))
            else:
                found.append(_command_ms(wire, COMMANDS[name](number)))
    return percentile(found, 0.5), percentile(found, 0.99)


def latency(bench: Bench) -> Figures:
    with bench.cluster(bench.regions) as cluster, bench.cluster(()) as single:
        for name in (*COMMANDS, HANDOVER):
            measure = partial(_latencies_ms, name=name, count=bench.scaled(SAMPLES))
            pairs = [(measure(single.nodes), measure(cluster.region(bench.regions[0]))) for _ in range(bench.rounds)]
            texts, is_met = [], True
            for at, label in enumerate(("p50", "p99")):
                more_ms = statistics.median(ours[at] - alone[at] for alone, ours in pairs)
                texts.append(f"{label} {statistics.median(ours[at] for _, ours in pairs):.2f} ms ({more_ms:+.2f})")
                is_met &= more_ms <= SLOWER_MS_MAX
            yield Figure(name, ", ".join(texts), f"within {SLOWER_MS_MAX:g} ms of a single region", is_met)


def queue(bench: Bench) -> Figures:
    with bench.cluster(bench.regions) as cluster:
        here, there = (itertools.cycle(cluster.region(name)) for name in bench.regions[:2])
        found = []
        for _ in range(bench.scaled(HANDOVERS)):
            with next(here).connect() as pusher, next(there).connect() as popper:
                found.append(_handover_ms(pusher=pusher, popper=popper, blocking_s=10 * BLOCKING_S))
        p50_ms, goal_ms = percentile(found, 0.5), bench.round_trip_ms / 2 + HANDOVER_SLACK_MS
        measured = f"p50 {p50_ms:.1f} ms, longest {max(found):.1f} ms"
        yield Figure("LPUSH until BRPOP in another region", measured, f"p50 at most {goal_ms:g} ms", p50_ms <= goal_ms)


def link_bytes(bench: Bench) -> Figures:
    with bench.cluster(bench.regions) as cluster, ExitStack() as stack:
        wires = [stack.enter_context(node.connect()) for node in cluster.region(bench.regions[0])]
        count = bench.scaled(SETS)

        def write() -> None:
            for number in range(count):
                _command_ms(wires[number % len(wires)], ("SET", f"s:{number:06}", VALUE))
            bench.rest()

        def carried(work: Callable[[], None]) -> tuple[int, float]:
            before, began = cluster.link.carried_bytes(), time.monotonic()
            work()
            return cluster.link.carried_bytes() - before, time.monotonic() - began

        idle, idle_s = carried(partial(time.sleep, IDLE_S))
        busy, busy_s = carried(write)
        each = (busy - idle / idle_s * busy_s) / count / (len(bench.regions) - 1)
        yield Figure("bytes over the link while idle", f"{idle / idle_s:,.0f} a second")
        yield Figure("bytes for a SET of 64 bytes", f"{each:.0f}", f"at most {SET_BYTES_MAX}", each <= SET_BYTES_MAX)


class _Load:
    """One redis-benchmark for each of some nodes. They share `CLIENTS` connections."""

    def __init__(self, nodes: Sequence[NodeProcess], *words: str, seconds: float) -> None:
        self._nodes = nodes
        self._words = words
        self._requests = TRIAL_REQUESTS
        self._requests = max(CLIENTS, int(self.rate() * seconds))

    def rate(self) -> float:
        """Return the requests per second of all together."""
        each = self._requests // len(self._nodes)
        options = ["-q", "-c", str(CLIENTS // len(self._nodes)), "-r", "100000", "-n", str(each), *self._words]
        began = time.monotonic()
        with ExitStack() as stack:
            commands = [["redis-benchmark", "-p", str(node.port), *options] for node in self._nodes]
            runs = [
                stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE))
                for command in commands
            ]
            for run in runs:
                stack.callback(run.kill)
            for run in runs:
                complaint = run.communicate()[1]
                assert run.returncode == 0, f"redis-benchmark: {complaint.decode().strip()}"
        return each * len(self._nodes) / (time.monotonic() - began)


def _compared(bench: Bench, name: str, load: _Load, *, beside: _Load, ratio_min: float | None) -> Figure:
    def rested(each: _Load) -> float:
        time.sleep(2 * bench.crossing_s)
        return each.rate()

    pairs = [(rested(beside), rested(load)) for _ in range(bench.rounds)]
    ratios = sorted(ours / other for other, ours in pairs)
    ratio, rate = statistics.median(ratios), statistics.median(ours for _, ours in pairs)
    measured = f"{rate:,.0f} a second, ratio {ratio:.2f} ({ratios[0]:.2f}-{ratios[-1]:.2f})"
    if ratio_min is None:
        return Figure(name, measured)
    return Figure(name, measured, f"ratio at least {ratio_min:g}", ratio >= ratio_min)


def _leader(nodes: Sequence[NodeProcess], key: str) -> NodeProcess:
    """Return the leader of a key in the region of these nodes."""
    first = nodes[0].whereabouts(key)["preference_list"][0]
    return next(node for node in nodes if node.id == first)


def rates(bench: Bench) -> Figures:
    load = partial(_Load, seconds=RATE_S * bench.scale)

    def sets(cluster: Cluster) -> _Load:
        return load([cluster[0]], "SET", "key:__rand_int__", VALUE)

    def increments(key: str, *regions: Sequence[NodeProcess]) -> _Load:
        return load([_leader(nodes, key) for nodes in regions], "INCR", key)

    with bench.cluster(()) as single:
        if bench.baseline is None:
            yield Figure("one region, beside the baseline", "not measured without --baseline")
        else:
            # Compiled code belongs to an environment, so the baseline runs in its own.
            entry = ["env", "-C", str(bench.baseline), ".venv/bin/python", "-m", "respkv", "server"]
            with bench.cluster((), entry=entry) as earlier:
                own_code, baseline_code = (each[0].info("respkv")["respkv_code"] for each in (single, earlier))
                if own_code != baseline_code:
                    raise RuntimeError(f"this release runs {own_code} code, and the baseline {baseline_code} code")
                for name, load_of in (("SET", sets), ("hot INCR", lambda each: increments("hot", each.nodes))):
                    title, loads = f"{name} in one region, beside the baseline", (load_of(single), load_of(earlier))
                    yield _compared(bench, title, loads[0], beside=loads[1], ratio_min=UNCHANGED_RATIO_MIN)
        with bench.cluster(bench.regions) as cluster:
            here, there = (cluster.region(name) for name in bench.regions[:2])
            shared, own = increments("shared", here, there), increments("own", here, here)
            yield _compared(
                bench, "hot INCR by two regions, beside one", shared, beside=own, ratio_min=SHARED_RATIO_MIN
            )
            yield _compared(bench, "SET, beside a single region", sets(cluster), beside=sets(single), ratio_min=None)
