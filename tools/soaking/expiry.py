"""The run of `--expiry`: write short-lived keys at a high rate, and check that expiry and reaping keep up.

One node after the other is paused with SIGSTOP. The run fails if memory, disk or tombstones do not level off, if a
key stays, or if an `expired` event comes late outside the pauses.

With --down, one node is killed instead, and started again at the end. Events may then be late, but DBSIZE has to be
near the number of keys that live, and that node must bring back no deleted key.

By default, three nodes get 10,000 keys a second that live for 20 s, and every 30 s the next node is paused for 1.3 s.
That exceeds `request-timeout`, so some errors are expected. A figure has not levelled off if it is a fifth higher in
the last third of the run than in the middle one. An event is late after one second.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import shlex
import signal
import statistics
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path

from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import errors_in, packed
from tools.soaking.usage import folder_use, process_use

CONNECTIONS_PER_NODE = 4
BURST_S = 0.05
BURST_KEYS_MAX = 500
VALUE = b"v" * 64
LATE_MS = 1000
RECOVERY_MS = 2000
"""Keys that expire up to this long after a pause belong to it: the node has to meet the others again."""
SAMPLE_S = 5.0
GROWTH_MAX = 1.2
"""A figure has levelled off if its peak in the last third of the run is at most this times its peak in the middle
third."""
RATE_MIN = 0.99
DBSIZE_SLACK_S = 5.0
"""DBSIZE may count the keys that have died within this time."""
KEPT, DELETED = b"kept:%d", b"deleted:%d"
WITNESSES = 100
"""This many keys of both kinds are written before a node is killed. They are in another database than the load."""
RETURN_S = 600.0
LEVELS = ("memory MB", "disk MB", "tombstones", "keys", "DBSIZE")


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass
class Soak:
    """What the threads of a run share."""

    options: argparse.Namespace
    ended: threading.Event = field(default_factory=threading.Event)
    written: list[int] = field(default_factory=list)
    """By connection."""
    errors: list[int] = field(default_factory=list)
    pauses: list[tuple[int, int]] = field(default_factory=list)
    """From when to when (unix ms) keys that expire belong to a pause."""
    waits_s: list[float] = field(default_factory=list)
    """How long the pipelines took, since the last line was printed."""
    events_count: int = 0
    latest_ms: int = 0
    """The longest delay of an event outside the pauses, since the last line was printed."""
    late_count: int = 0

    def write(self, node: NodeProcess, index: int) -> None:
        """Write one connection's share of the keys, and catch up after a pause.

        The name of a key begins with the time of its expiry.
        """
        began, rate = time.monotonic(), self.options.rate / len(self.written)
        with node.connect(timeout_s=60.0) as wire:
            while not self.ended.wait(BURST_S):
                first, at = self.written[index], b"%d" % (now_ms() + int(1000 * self.options.ttl))
                end = min(int((time.monotonic() - began) * rate), first + BURST_KEYS_MAX)
                commands: list[bytes] = []
                for number in range(first, end):
                    key = b"%b:%d:%x" % (at, index, number)
                    commands += self._commands(key, at, is_counter=number % 100 < self.options.counters)
                sent_at = time.monotonic()
                wire.send(b"".join(commands))
                self.errors[index] += len(errors_in([wire.reply() for _ in commands]))
                self.waits_s.append(time.monotonic() - sent_at)
                self.written[index] = end

    def _commands(self, key: bytes, at: bytes, *, is_counter: bool) -> list[bytes]:
        if self.options.evict:
            return [packed(b"INCR", key) if is_counter else packed(b"SET", key, VALUE)]
        if is_counter:
            return [packed(b"INCR", key), packed(b"PEXPIREAT", key, at)]
        return [packed(b"SET", key, VALUE, b"PXAT", at)]

    def listen(self, node: NodeProcess) -> None:
        """Count the `expired` events, and how late they come. Ends with the node."""
        with node.connect(timeout_s=3600.0) as wire, contextlib.suppress(OSError):
            wire.ask("SUBSCRIBE", "__keyevent@0__:expired")
            while True:
                at_ms = int(wire.reply()[2].partition(b":")[0])
                delay_ms = now_ms() - at_ms
                self.events_count += 1
                if delay_ms > min(self.latest_ms, LATE_MS) and not any(
                    first <= at_ms <= last for first, last in self.pauses[-3:]
                ):
                    self.latest_ms = max(self.latest_ms, delay_ms)
                    self.late_count += delay_ms > LATE_MS

    def pause(self, nodes: list[NodeProcess]) -> None:
        pause_s = self.options.pause
        for node in itertools.cycle(nodes):
            if self.ended.wait(self.options.pause_every - pause_s):
                return
            self.pauses.append((now_ms() - LATE_MS, now_ms() + int(1000 * pause_s) + RECOVERY_MS))
            node.signal(signal.SIGSTOP)
            time.sleep(pause_s)
            node.signal(signal.SIGCONT)


def processor_s(cluster: Cluster) -> float:
    """Return the processor time that all nodes have used."""
    return sum(process_use(node.pid).processor_s for node in cluster.running)


def measure(cluster: Cluster) -> tuple[list[int], set[str]]:
    """Return the highest of each of `LEVELS` among the nodes, and what reaping waits for."""
    rows, waits = [], set()
    for node in cluster.running:
        info = node.info("repair", "keyspace")
        tombstones = int(info["respkv_remains"]) + int(info["respkv_remains_on_disk"])
        keys = int(info.get("db0", "keys=0").split(",")[0].removeprefix("keys="))
        rows.append((node.rss_bytes() >> 20, folder_use(node.folder).size_bytes >> 20, tombstones, keys))
        waits.add(info["respkv_reaping_waits"])
    size = cluster[0].ask("DBSIZE")
    return [*map(max, zip(*rows, strict=True)), size if isinstance(size, int) else 0], waits - {""}


def watch(soak: Soak, cluster: Cluster) -> list[list[int]]:
    """Print the peaks of each interval, and the median time of a pipeline, until the time is over.

    Returns all samples.
    """
    options, began = soak.options, time.monotonic()
    samples: list[list[int]] = []
    shown, waits, used_s = 0, set[str](), processor_s(cluster)
    print(
        "".join(f"{title:>12}" for title in ("seconds", "written", *LEVELS, "event ms", "reply ms", "% of a core")),
        " reaping waits",
        flush=True,
    )
    for number in range(1, int(60 * options.minutes / SAMPLE_S) + 1):
        time.sleep(max(began + number * SAMPLE_S - time.monotonic(), 0.0))
        levels, reasons = measure(cluster)
        samples.append(levels)
        waits |= reasons
        if (number - shown) * SAMPLE_S >= options.show_every:
            peaks = [max(column) for column in zip(*samples[shown:], strict=True)]
            waits_s, soak.waits_s = soak.waits_s, []
            reply_ms = round(1000 * statistics.median(waits_s or [0.0]))
            before_s, used_s = used_s, processor_s(cluster)
            percent = round(100 * (used_s - before_s) / ((number - shown) * SAMPLE_S))
            row = (round(time.monotonic() - began), sum(soak.written), *peaks, soak.latest_ms, reply_ms, percent)
            print("".join(f"{figure:>12,}" for figure in row), "", ", ".join(sorted(waits)), flush=True)
            shown, waits, soak.latest_ms = number, set(), 0
    return samples


def judge(soak: Soak, samples: list[list[int]], *, keys_left: int) -> list[str]:
    """Print the result, and return what has failed."""
    options, third, written = soak.options, len(samples) // 3, sum(soak.written)
    failures = []
    for name, column in zip(LEVELS[:-1], zip(*samples, strict=True), strict=False):
        middle, last = max(column[third : 2 * third]), max(column[2 * third :])
        print(f"{name}: at most {middle:,} in the middle third, {last:,} in the last")
        if last > GROWTH_MAX * middle:
            failures.append(f"{name} did not level off")
    print(f"{written:,} keys, {sum(soak.errors):,} errors, {len(soak.pauses)} pauses, {keys_left:,} keys left")
    print(f"{soak.events_count:,} events, {soak.late_count:,} of them later than {LATE_MS} ms outside the pauses")
    if written < RATE_MIN * options.rate * 60 * options.minutes:
        failures.append("the nodes did not take all writes")
    if options.evict:
        return failures
    if not soak.events_count or (soak.late_count and not options.down):
        failures.append("events came late")
    if options.down and max(sample[-1] for sample in samples) > options.rate * (options.ttl + DBSIZE_SLACK_S):
        failures.append("DBSIZE counted dead keys")
    # After an error, a counter may lack its expiry.
    if keys_left > sum(soak.errors):
        failures.append("keys did not expire")
    return failures


def ask_witnesses(node: NodeProcess, command: bytes, name: bytes, *words: bytes) -> list[object]:
    with node.connect() as wire:
        wire.ask("SELECT", "1")
        return [wire.ask(command, name % number, *words) for number in range(WITNESSES)]


def take_down(cluster: Cluster) -> None:
    """Kill the last node, and then delete keys that it has."""
    for name in (KEPT, DELETED):
        ask_witnesses(cluster[0], b"SET", name, VALUE)
    cluster.wait_replicated()
    cluster[-1].kill()
    cluster.wait_seen_down(cluster[-1])
    ask_witnesses(cluster[0], b"DEL", DELETED)


def bring_back(cluster: Cluster) -> list[str]:
    """Start the last node again, and return what has failed."""
    is_marked, began = cluster[0].info("respkv")["respkv_nodes_to_rebuild"] != "0", time.monotonic()
    cluster[-1].start()

    def counts() -> bool:
        info = cluster[0].info("respkv", "hints")
        return (info["respkv_nodes_counting"], info["respkv_hints_outstanding"]) == (str(len(cluster.nodes)), "0")

    wait_until("the node counts again", counts, within_s=RETURN_S)
    print(f"the node {'was rebuilt' if is_marked else 'got its hints'} in {time.monotonic() - began:.0f} s")
    cluster.wait_ready()
    is_whole = ask_witnesses(cluster[-1], b"GET", KEPT) == [VALUE] * WITNESSES
    is_clean = ask_witnesses(cluster[-1], b"GET", DELETED) == [None] * WITNESSES
    return [text for text, is_ok in (("keys were lost", is_whole), ("deleted keys returned", is_clean)) if not is_ok]


def run(options: argparse.Namespace, folder: Path) -> list[str]:
    count = CONNECTIONS_PER_NODE * (options.nodes - options.down)
    soak = Soak(options, written=[0] * count, errors=[0] * count)
    directives = ["--notify-keyspace-events", "Ex", *shlex.split(options.directives)]
    with running_cluster(folder, count=options.nodes, directives=directives) as cluster:
        print(
            f"{options.nodes} nodes, {cluster[0].info('respkv')['respkv_code']}, "
            f"on {len(os.sched_getaffinity(0))} cores",
            flush=True,
        )
        if options.evict:
            limit = ("db0-maxmemory", options.evict, "db0-maxmemory-policy", "allkeys-lru")
            if isinstance(refusal := cluster[0].ask("CONFIG", "SET", *limit), Exception):
                return [str(refusal)]
        if options.down:
            take_down(cluster)
        threading.Thread(target=soak.listen, args=(cluster[0],), daemon=True).start()
        threads = [
            threading.Thread(target=soak.write, args=(node, index))
            for index, node in enumerate(cluster.running * CONNECTIONS_PER_NODE)
        ]
        if options.pause and not options.down:
            threads.append(threading.Thread(target=soak.pause, args=(cluster.nodes,)))
        for thread in threads:
            thread.start()
        try:
            samples = watch(soak, cluster)
        finally:
            soak.ended.set()
            for thread in threads:
                thread.join()
        time.sleep(options.ttl + 2 * LATE_MS / 1000)
        failures = judge(soak, samples, keys_left=measure(cluster)[0][LEVELS.index("keys")])
        return failures + (bring_back(cluster) if options.down else [])
