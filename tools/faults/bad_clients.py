"""Scenes in which other clients do the harm. They connect to the first machine."""

from __future__ import annotations

import contextlib
import subprocess
import time

from respkv.placement.slots import key_slot
from tools.cluster.harness import NodeProcess
from tools.cluster.wire import packed
from tools.faults.scenes import scene
from tools.faults.systems import System

CONNECTIONS = 9900
"""By default, a node accepts 10,000."""
UNREAD_BYTES = 1 << 20
UNREAD_REPLIES = 40
"""For each of 50 clients. redis-server keeps all of them in memory, which makes 2 GB."""
HUGE_BYTES = 64 << 20
EXPIRING_KEYS = 1_000_000
PART_KEYS = 10_000
TAG = next(b"{%d}" % number for number in range(100) if key_slot(b"{%d}" % number) < 5000)
"""The first machine of a Redis Cluster has keys with this hash tag."""


@scene
def ten_thousand_connections(system: System, seconds: float) -> None:
    """Thousands of clients connect, say hello, and stay."""
    server = system.machines[0][0]
    time.sleep(seconds / 4)
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(server.connect()) for _ in range(CONNECTIONS)]
        for wire in wires:
            wire.send(packed("PING"))
        for wire in wires:
            assert wire.reply() == b"PONG"
        time.sleep(seconds / 2)
    time.sleep(seconds / 4)


@scene
def replies_are_not_read(system: System, seconds: float) -> None:
    """Clients ask for 2 GB and read nothing."""
    server = system.machines[0][0]
    time.sleep(seconds / 4)
    key = b"unread" + TAG
    server.ask("SET", key, bytes(UNREAD_BYTES))
    with contextlib.ExitStack() as stack:
        for _ in range(50):
            stack.enter_context(server.connect()).send(packed("GET", key) * UNREAD_REPLIES)
        time.sleep(seconds / 2)
    time.sleep(seconds / 4)


@scene
def values_are_huge(system: System, seconds: float) -> None:
    """A client writes and reads values of 64 MB."""
    server = system.machines[0][0]
    ends = time.monotonic() + seconds
    value = bytes(HUGE_BYTES)
    while time.monotonic() < ends:
        with server.connect() as wire, contextlib.suppress(OSError):
            wire.ask("SET", b"huge" + TAG, value)
            wire.ask("GET", b"huge" + TAG)


@scene
def one_key_is_hot(system: System, seconds: float) -> None:
    """Fifty clients increment one key in long pipelines."""
    time.sleep(seconds / 4)
    ends = time.monotonic() + seconds / 2
    while time.monotonic() < ends:
        _benchmark(system.machines[0][0], "-P", "100", "-n", "20000", "INCR", f"hot{TAG.decode()}")
    time.sleep(seconds / 4)


def _benchmark(server: NodeProcess, *words: str) -> None:
    subprocess.run(
        ["redis-benchmark", "-h", server.host, "-p", str(server.port), *words], check=True, capture_output=True
    )


@scene
def a_million_keys_expire(system: System, seconds: float) -> None:
    """Up to a million keys, as many as can be written in time, expire at the same moment."""
    server = system.machines[0][0]
    starts = time.monotonic()
    moment_ms = time.time_ns() // 1_000_000 + int(seconds * 1000)
    for first in range(0, EXPIRING_KEYS, PART_KEYS):
        if time.monotonic() > starts + seconds / 2:
            break
        lines = b"".join(b"SET %d%b v PXAT %d\r\n" % (first + number, TAG, moment_ms) for number in range(PART_KEYS))
        subprocess.run(
            ["redis-cli", "-h", server.host, "-p", str(server.port), "--pipe"],
            input=lines,
            capture_output=True,
            check=True,
        )
    time.sleep(max(0.0, starts + 1.5 * seconds - time.monotonic()))
