"""Counts the acknowledged writes that an older command overwrites, for `tools/chaos.py --matrix`.

Each client has its own key, and a connection to the faulty server from before the fault. It sets the key to "old". If
that fails or times out, it closes the connection, and sets the key to "new" through another server. A key counts as
*tried* once that write is acknowledged. It must still be "new" after the fault has healed.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tools.cluster.harness import wait_until
from tools.cluster.wire import Word, is_error, wire_to
from tools.faults.systems import REPLY_S, System

TIMEOUTS_S = (0.5, 3.5)
"""Below and above the three seconds that a client of respkv should wait at least."""
DELAYS_S = tuple(number / 10 for number in range(1, 11))
"""When the clients with each timeout send "old", from the start of the fault."""
RETRY_S = 0.25
SETTLE_S = 3.0
"""How long an old command gets to take effect after the server has read it."""
HEALTHY_INDEX = 2
"""The machine that clients turn to. No fault affects it directly."""


class LateWrite:
    """One client and its key."""

    def __init__(self, system: System, tag: str, *, database: int, timeout_s: float, delay_s: float) -> None:
        self._system = system
        self.key = f"late{tag}:{timeout_s}:{delay_s}"
        self._delay_s = delay_s
        self._faulty = system.machines[0][0]
        self._wire = self._faulty.connect()
        assert self._wire.ask("SELECT", database) == b"OK"
        self._wire.socket.settimeout(timeout_s)
        self.ports = frozenset((self._wire.socket.getsockname()[1], self._faulty.port))
        self.database = database
        self.timeout_s = timeout_s
        self.is_tried = False

    def run(self, has_ended: threading.Event) -> None:
        """Write "old". Unless that succeeds, retry "new" until it is acknowledged or the fault has ended."""
        with self._wire, contextlib.suppress(OSError):
            if has_ended.wait(self._delay_s) or self._wire.ask("SET", self.key, "old") == b"OK":
                return
        while not has_ended.is_set():
            with contextlib.suppress(OSError):
                host, port = self._system.server_of(self.key, asking=HEALTHY_INDEX)
                if host != self._faulty.host:
                    self.is_tried = self._ask(host, port, "SET", self.key, "new") == b"OK"
                    return
            has_ended.wait(RETRY_S)

    def is_overwritten(self) -> bool:
        def read() -> Any:
            return self._ask(*self._system.server_of(self.key, asking=HEALTHY_INDEX), "MGET", self.key)

        return bool(wait_until(f"{self.key} is read", read) != [b"new"])

    def _ask(self, host: str, port: int, *words: Word) -> Any:
        """Return the reply. Raises OSError if that is an error."""
        with wire_to(port, host=host, timeout_s=REPLY_S) as wire:
            if (reply := wire.ask("SELECT", self.database)) == b"OK":
                reply = wire.ask(*words)
        if is_error(reply):
            raise ConnectionError(reply)
        return reply


def _has_queued_bytes(writes: Sequence[LateWrite]) -> bool:
    """Return whether the kernel still holds data of their first connections. It retransmits even after `close`."""
    connections = {each.ports for each in writes}
    for line in Path("/proc/net/tcp").read_text(encoding="ascii").splitlines()[1:]:
        _, local, remote, _, queues, *_ = line.split()
        ports = frozenset(int(address.partition(":")[2], 16) for address in (local, remote))
        if ports in connections and any(int(size, 16) for size in queues.split(":")):
            return True
    return False


class Overwrites:
    """The clients of all columns. They connect at once."""

    def __init__(self, system: System, tag: str, databases: dict[str, int]) -> None:
        self._system = system
        self._databases = databases
        self._running: list[Future[None]] = []
        self._writes = [
            LateWrite(system, tag, database=database, timeout_s=timeout_s, delay_s=delay_s)
            for database in databases.values()
            for timeout_s in TIMEOUTS_S
            for delay_s in DELAYS_S
        ]

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Run the clients in other threads. The block is the fault."""
        has_ended, pool = threading.Event(), ThreadPoolExecutor(max(1, len(self._writes)))
        self._running += [pool.submit(each.run, has_ended) for each in self._writes]
        try:
            yield
        finally:
            has_ended.set()
            # Waiting for the clients here would prolong the measurement of the pauses.
            pool.shutdown(wait=False)

    def count(self) -> dict[str, dict[str, list[int]]]:
        """Return each column's tried and overwritten keys, for each of `TIMEOUTS_S`. The fault must have healed."""
        for running in self._running:
            running.result()
        tried = [each for each in self._writes if each.is_tried]
        if tried and self._system.machines[0][0].is_running:
            wait_until("the old commands have arrived", lambda: not _has_queued_bytes(tried))
            time.sleep(SETTLE_S)
            self._system.wait_healed()
        cells = {}
        for column, database in self._databases.items():
            groups = [
                [each for each in tried if (each.database, each.timeout_s) == (database, timeout_s)]
                for timeout_s in TIMEOUTS_S
            ]
            cells[column] = {
                "tried": [len(group) for group in groups],
                "overwritten": [sum(each.is_overwritten() for each in group) for group in groups],
            }
        return cells
