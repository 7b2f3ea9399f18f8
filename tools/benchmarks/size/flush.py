"""`--flush`: what FLUSHDB costs one node, while another database has a large collection and a client keeps writing.

The rows are written straight into the tables of the stopped node, which is several times as fast as MSET.

2,000 SETs follow the FLUSHDB at once. The figure is the CPU time of all threads, until the tables have shrunk to a
tenth and the node is idle.
"""

from __future__ import annotations

import signal
import time
from pathlib import Path

from respkv.placement.layout import Layout
from respkv.storage.disk.tables import Tables
from respkv.storage.freeze import Row
from tools.benchmarks.rows import Figure, Figures
from tools.benchmarks.size.keys import REPLY_S, VALUES_COUNT, described, name_of, value_of
from tools.benchmarks.size.processes import (
    MB,
    STEP_S_MAX,
    Server,
    Setup,
    respkv_cluster,
    tables_bytes,
    wait_freed,
    wait_idle,
)
from tools.cluster.harness import wait_until

CPU_S_MAX = 10
BATCH_ROWS = 5000
ELEMENTS = 5000
LATER_KEYS = 2000


def _copy_first_key(folder: Path, numbers: range, *, ring_size: int) -> None:
    """Write these keys with the version of key 0."""
    layout, tables = Layout(ring_size), Tables(folder / "tables")
    tables.read_newest()
    first = tables.get_row(layout.partition(name_of(0)), name_of(0))
    assert first is not None, "no freeze has happened: use more keys, or a lower maxmemory"
    records = [first.replace(value_of(0), value_of(number)) for number in range(VALUES_COUNT)]
    for start in range(0, len(numbers), BATCH_ROWS):
        batch: list[Row] = [
            (layout.partition(name := name_of(number)), name, records[number % VALUES_COUNT])
            for number in numbers[start : start + BATCH_ROWS]
        ]
        while not tables.write(batch):
            time.sleep(0.01)
    tables.close()


def _fill(server: Server, count: int) -> None:
    node = server.node
    with node.connect(timeout_s=REPLY_S) as wire:
        wire.ask_all([("SELECT", "1"), ("RPUSH", "list", *map(value_of, range(ELEMENTS)))])
    # Key 0 and the list reach the tables with the first freeze.
    while node.info()["respkv_disk_flushes_total"] == "0" and len(server.keys.numbers) < count:
        server.keys.grow(min(len(server.keys.numbers) + BATCH_ROWS, count))
    ring_size = int(node.ask("CONFIG", "GET", "ring-size")[1])
    server.stop(signal.SIGTERM)
    _copy_first_key(node.folder, range(len(server.keys.numbers), count), ring_size=ring_size)
    server.keys.numbers = range(count)
    node.start()
    wait_until("the keys are counted", lambda: node.ask("DBSIZE") == count, within_s=STEP_S_MAX, every_s=0.5)
    server.keys.check(server.keys.sample())
    wait_idle(node)


def play(setup: Setup, folder: Path) -> Figures:
    with respkv_cluster(folder, setup) as cluster:
        server, began = Server(cluster[0]), time.monotonic()
        node, keys = server.node, server.keys
        _fill(server, setup.keys)
        yield Figure(f"writing {setup.keys:,} keys, and a start: time", f"{time.monotonic() - began:.0f} s")
        sample = [number for number in keys.sample() if number >= LATER_KEYS]
        before_bytes, before_s, began = tables_bytes(node), server.processor_s(), time.monotonic()
        if (reply := node.ask("FLUSHDB")) != b"OK":
            keys.problems[str(reply)] += 1
        keys.set_each(range(LATER_KEYS))
        wait_freed(node, bytes_before=before_bytes)
        took_s = time.monotonic() - began
        wait_idle(node)
        cost_s = server.processor_s() - before_s
        yield Figure("FLUSHDB: CPU time of all threads", f"{cost_s:.1f} s", f"below {CPU_S_MAX} s", cost_s < CPU_S_MAX)
        shown = f"from {before_bytes / MB:.0f} MB to {tables_bytes(node) / MB:.0f} MB in {took_s:.0f} s"
        yield Figure("FLUSHDB: the tables shrink", shown)
        keys.check(range(LATER_KEYS))
        keys.check(sample, are_gone=True)
        yield Figure("errors, missing keys and wrong values", described(keys.problems), "none", not keys.problems)
