"""The rows of `--size` that measure one node, and Kvrocks beside it, while these grow from one size to the next.

Names have 16 bytes and arrive in no order. Values are 64 random hexadecimal digits.

- `write`: `MSET` of 1,000 keys, four at a time. The cost is the mean from the first key on, and includes the
  compactions until the server is idle. A refused write counts as an error, and is sent again. Two sizes are compared
  only if both exceed `maxmemory`. The next five rows need the keys, so they include this one.
- `read`: `MGET` of 100 keys at a time, for 20,000 random keys. The tables are usually in the page cache, so this shows
  CPU time and not the disk.
- `delete`: 100 `DEL`s. Then other keys are written again, 1.5 times `maxmemory` of them, to push the tombstones out of
  memory. Then `tombstone-grace` is lowered to 1. The figure counts all rows that the node scans until they are reaped.
- `stop`, `kill`: SIGTERM or `kill -9`, right after 2 % more keys were written, but at most 100,000. The times run from
  the start of the process to the first value from `GET`, and until `DBSIZE` answers and `respkv ready` would succeed.
  Then the new keys and a sample of the others are read. Before `stop`, 2 % of the keys get an expiry, 1 % are deleted,
  and ten hashes get a field for every 200 keys each. After it, the row waits for the scan that checks the summary.
- `flush`: The time to the reply of `FLUSHDB`, and the CPU time until the disk space has returned and the server is
  idle. The smaller size has servers of its own.
- `2kb`: `write` and `read` with values of 2 KB.

`2kb` uses a twentieth of the keys and of `maxmemory`.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from tools.benchmarks.rows import Figures
from tools.benchmarks.size.growth import STEP, Growth, Quantity
from tools.benchmarks.size.keys import LONG_BYTES, REPLY_S, name_of, value_of
from tools.benchmarks.size.processes import (
    MB,
    STEP_S_MAX,
    Server,
    Setup,
    is_ready,
    single_servers,
    tables_bytes,
    wait_freed,
    wait_idle,
)
from tools.cluster.harness import wait_until
from tools.cluster.wire import is_error

WRITING_RATIO_MAX = 1.5
"""Of the processor time for writing a key, to that with a tenth of the keys."""
READY_S_MAX = 10
"""After a clean stop."""
LARGE_HASHES = 10
RESIDENT_MB_MAX = {100: 300}
"""The goal for resident memory, by `maxmemory`."""
DELETIONS = 100
RECORD_BYTES = 180
"""`maxmemory` counts at least this much for a key with a short value."""
UNSAVED_KEYS_MAX = 100_000
LOOK_S = 0.2

WRITING = Quantity("processor time for writing a key", "μs")
WRITING_IN_MEMORY = Quantity("processor time for writing a key, while all fit into memory", "μs")
RESIDENT = Quantity("resident memory after writing", "MB")
READING = Quantity("processor time for reading a cold key", "μs")
REAPING = Quantity("rows that one DEL makes the reaper read", "", floor=1)
CHECKED = Quantity("start after a clean stop: the scan has checked the summary", "s", is_linear=True)
FLUSH_REPLY = Quantity("time to its reply", "s")
FLUSH_WORK = Quantity("processor time, with what follows", "s", floor=0.5, is_linear=True)


def _write(
    growth: Growth, keys: int, servers: Sequence[Server], *, fits: bool, resident_mb_max: int | None = None
) -> Figures:
    costs_us = [server.grow(keys) for server in servers]
    reference_us = growth.values.get((WRITING, keys // STEP))
    quantity = WRITING_IN_MEMORY if fits else WRITING
    yield growth.figure(quantity, keys, costs_us, bound=reference_us and WRITING_RATIO_MAX * reference_us)
    yield growth.figure(RESIDENT, keys, [server.node.rss_bytes() / MB for server in servers], bound=resident_mb_max)


def _read(growth: Growth, keys: int, servers: Sequence[Server], _: Setup) -> Figures:
    def cost_us(server: Server) -> float:
        sample, before_s = server.keys.sample(), server.processor_s()
        server.keys.check(sample)
        return (server.processor_s() - before_s) / len(sample) * 1e6

    yield growth.figure(READING, keys, [cost_us(server) for server in servers])


def _delete(growth: Growth, keys: int, servers: Sequence[Server], setup: Setup) -> Figures:
    """Delete some keys, push their tombstones out of memory by writing other keys again, and let them be reaped."""
    node, data = servers[0].node, servers[0].keys

    def set_grace(seconds: bytes) -> None:
        reply = node.ask("CONFIG", "SET", "tombstone-grace", seconds)
        assert reply == b"OK", reply

    def counted(name: str) -> int:
        return int(node.info()[f"respkv_{name}"])

    _, usual = node.ask("CONFIG", "GET", "tombstone-grace")
    set_grace(b"86400")
    scanned, reaped = counted("disk_rows_scanned_total"), counted("tombstones_reaped")
    deleted = data.delete(min(DELETIONS, keys // 100))
    data.write(data.numbers[: setup.maxmemory_mb * MB * 3 // 2 // RECORD_BYTES])
    wait_idle(node)
    on_disk = len(deleted) - counted("remains")
    set_grace(b"1")
    wait_until(
        "the tombstones are reaped",
        lambda: counted("tombstones_reaped") >= reaped + len(deleted),
        within_s=STEP_S_MAX,
        every_s=LOOK_S,
    )
    scanned = counted("disk_rows_scanned_total") - scanned
    set_grace(usual)
    data.check(deleted, are_gone=True)
    yield growth.line("tombstones that had left memory", keys, f"{on_disk} of {len(deleted)}")
    yield growth.figure(REAPING, keys, [scanned / len(deleted)], bound=1)


def _start(server: Server) -> float:
    """Start a server, wait until it answers a GET, and return when it was started."""
    node, number, started = server.node, server.keys.numbers[0], time.monotonic()

    def answers() -> bool:
        assert node.is_running, f"{node.name} has ended\n{node.log_tail()}"
        reply = node.ask("GET", name_of(number))
        if not is_error(reply) and reply != value_of(number):
            server.keys.problems["a wrong first reply"] += 1
        return not is_error(reply)

    node.start()
    wait_until(f"{node.name} answers", answers, within_s=STEP_S_MAX)
    return started


def _wait_counted(server: Server) -> None:
    """Wait until respkv is ready and answers DBSIZE. Until then DBSIZE may fail, but must not be wrong."""

    def is_counted() -> bool:
        size = server.node.ask("DBSIZE")
        if not is_error(size) and size != server.keys.count():
            server.keys.problems["a wrong DBSIZE"] += 1
        return not is_error(size) and is_ready(server.node)

    wait_until("the node is ready", is_counted, within_s=STEP_S_MAX, every_s=LOOK_S)


def _restart(growth: Growth, keys: int, servers: Sequence[Server], *, how: signal.Signals) -> Figures:
    """Restart each server right after a burst of new keys, which are then only in its log."""
    title, bound_s = ("kill -9", 15) if how == signal.SIGKILL else ("a clean stop", 5)
    replies_s, ready_s = [], []
    for server in servers:
        data, before = server.keys, len(server.keys.numbers)
        data.grow(before + min(keys // 50, UNSAVED_KEYS_MAX))
        server.stop(how)
        started = _start(server)
        replies_s.append(time.monotonic() - started)
        # The DBSIZE of Kvrocks is the result of its last DBSIZE SCAN.
        if server is servers[0]:
            _wait_counted(server)
            ready_s.append(time.monotonic() - started)
        data.check([*data.numbers[before:], *data.sample()])
    yield growth.figure(Quantity(f"start after {title}: first reply", "s", floor=2), keys, replies_s, bound=bound_s)
    ready = Quantity(f"start after {title}: ready, and DBSIZE is right", "s", is_linear=True)
    yield growth.figure(ready, keys, ready_s, bound=None if how == signal.SIGKILL else READY_S_MAX)


def _stop(growth: Growth, keys: int, servers: Sequence[Server], _: Setup) -> Figures:
    """Restart after a clean stop, with expiring keys, tombstones and large collections."""
    node, expiring = servers[0].node, keys // 50
    for data in (server.keys for server in servers):
        data.delete(keys // 100)
        data.set_each(data.numbers[-expiring:], "EX", 86400)
        for _number in range(LARGE_HASHES):
            data.add_hash(keys // 200)
    counted = node.info()["db0"].split(",")[:2]
    yield from _restart(growth, keys, servers, how=signal.SIGTERM)
    counted[0] = f"keys={servers[0].keys.count()}"
    at_start = node.info()["db0"].split(",")[:2]
    wait_until("the scan ends", lambda: node.info()["respkv_unread_percent"] == "0", within_s=STEP_S_MAX, every_s=1)
    if not counted == at_start == node.info()["db0"].split(",")[:2]:
        servers[0].keys.problems["wrong counts in INFO"] += 1
    yield growth.figure(CHECKED, keys, [float(node.info()["uptime_in_seconds"]) or 1])


def _flush(growth: Growth, keys: int, servers: Sequence[Server]) -> Figures:
    replies_s, costs_s = [], []
    for server in servers:
        data = server.keys
        wait_idle(server.node)
        before_bytes = tables_bytes(server.node) if server is servers[0] else 0
        before_s, started = server.processor_s(), time.monotonic()
        with server.node.connect(timeout_s=REPLY_S) as wire:
            if (reply := wire.ask("FLUSHDB")) != b"OK":
                data.problems[str(reply)] += 1
        replies_s.append(time.monotonic() - started)
        sample, data.numbers, data.hashes_count = data.sample(), range(0), 0
        if server is servers[0]:
            _wait_counted(server)
            wait_freed(server.node, bytes_before=before_bytes)
        wait_idle(server.node)
        costs_s.append(server.processor_s() - before_s)
        data.check(sample, are_gone=True)
    yield growth.figure(FLUSH_REPLY, keys, replies_s)
    yield growth.figure(FLUSH_WORK, keys, costs_s)


AT_EACH_SIZE: dict[str, Callable[[Growth, int, Sequence[Server], Setup], Figures]] = {
    "read": _read,
    "delete": _delete,
    "stop": _stop,
    "kill": lambda growth, keys, servers, _: _restart(growth, keys, servers, how=signal.SIGKILL),
}
ROWS = ("write", *AT_EACH_SIZE, "flush")


def short_values(setup: Setup, names: Collection[str], folder: Path) -> Figures:
    """Measure these of `ROWS`. All of them need the keys, so writing is always measured."""
    growth, tenth = Growth(), setup.keys // STEP
    with single_servers(folder / "growing", setup) as servers:
        for keys in (tenth, setup.keys):
            fits = keys * RECORD_BYTES < setup.maxmemory_mb * MB
            yield from _write(growth, keys, servers, fits=fits, resident_mb_max=RESIDENT_MB_MAX.get(setup.maxmemory_mb))
            for name, row in AT_EACH_SIZE.items():
                if name in names:
                    yield from row(growth, keys, servers, setup)
            yield from growth.promises(keys, servers)
        if "flush" not in names:
            return
        # The growing servers could not be flushed at the smaller size.
        flushed = Growth(prefix="FLUSHDB: ")
        with single_servers(folder / "flushed", setup) as smaller:
            for server in smaller:
                server.grow(tenth)
            for keys, some in ((tenth, smaller), (setup.keys, servers)):
                yield from _flush(flushed, keys, some)
                yield from flushed.promises(keys, some)


def long_values(setup: Setup, folder: Path) -> Figures:
    growth = Growth(prefix=f"values of 2 KB, maxmemory {setup.maxmemory_mb}mb: ")
    with single_servers(folder / "long", setup, value_bytes=LONG_BYTES) as servers:
        for keys in (setup.keys // STEP, setup.keys):
            yield from _write(growth, keys, servers, fits=keys * LONG_BYTES < setup.maxmemory_mb * MB)
            yield from _read(growth, keys, servers, setup)
            yield from growth.promises(keys, servers)
