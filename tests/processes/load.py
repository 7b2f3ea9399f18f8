"""Clients that write while nodes die, and remember each reply."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Sequence
from typing import Self

import hiredis

from tools.cluster.harness import Cluster, NodeProcess, wait_until
from tools.cluster.wire import Wire, wire_to

RECONNECT_PAUSE_S = 0.05


class Client(threading.Thread):
    """A client that repeats a command, and uses the next node if its own is down."""

    def __init__(self, name: str, ports: Sequence[int], *, pause_s: float = 0.0) -> None:
        super().__init__(name=name, daemon=True)
        self._ports = list(ports)
        self._pause_s = pause_s
        self._enough = threading.Event()
        self.outcomes: Counter[str] = Counter()
        """How many commands ended in which way. Those that were `lost` may or may not have been carried out."""
        self.failure: BaseException | None = None

    def run(self) -> None:
        try:
            while not self._enough.is_set():
                try:
                    wire = wire_to(self._ports[0])
                except OSError:
                    self._ports.append(self._ports.pop(0))
                    self._enough.wait(RECONNECT_PAUSE_S)
                    continue
                with wire:
                    self._repeat(wire)
        except BaseException as error:
            self.failure = error
            raise

    def _repeat(self, wire: Wire) -> None:
        try:
            while not self._enough.is_set():
                self.act(wire)
                if self._pause_s:
                    self._enough.wait(self._pause_s)
        except OSError:
            self.outcomes["lost"] += 1

    def act(self, wire: Wire) -> None:
        """Run one command, and count how it ended."""
        raise NotImplementedError

    def count(self, reply: object) -> str:
        """Count a reply, and return its outcome: "acknowledged", or the first word of the error."""
        outcome = str(reply).split(" ", 1)[0] if isinstance(reply, hiredis.ReplyError) else "acknowledged"
        self.outcomes[outcome] += 1
        return outcome

    def end(self) -> None:
        self._enough.set()


class Writer(Client):
    """A client that writes its own keys in turn, each time with a higher number."""

    def __init__(self, name: str, ports: Sequence[int], *, keys_count: int, pause_s: float, value_bytes: int) -> None:
        super().__init__(name, ports, pause_s=pause_s)
        self._keys = [b"%b:%d" % (name.encode(), index) for index in range(keys_count)]
        self._filler = b" " * value_bytes
        self.acknowledged: dict[bytes, int] = {}
        self.attempted: dict[bytes, int] = {}
        self.refused: set[tuple[bytes, int]] = set()
        self.slowest_s = 0.0
        self.late: list[tuple[float, float]] = []
        """(time, duration) of every write that took longer than half a second."""

    def act(self, wire: Wire) -> None:
        number = sum(self.outcomes.values())
        key = self._keys[number % len(self._keys)]
        self.attempted[key] = number
        started = time.monotonic()
        reply = wire.ask("SET", key, b"%d" % number + self._filler)
        took_s = time.monotonic() - started
        self.slowest_s = max(self.slowest_s, took_s)
        if took_s > 0.5:
            self.late.append((started, took_s))
        outcome = self.count(reply)
        if outcome == "acknowledged":
            self.acknowledged[key] = number
        elif outcome != "TIMEOUT":
            self.refused.add((key, number))


class Clients[T: Client]:
    """Clients that run inside a `with` block."""

    def __init__(self, clients: Sequence[T]) -> None:
        self.clients = clients

    def __enter__(self) -> Self:
        for client in self.clients:
            client.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop the clients, and raise an exception if one of them failed."""
        for client in self.clients:
            client.end()
        for client in self.clients:
            client.join()
            assert client.failure is None, client.failure

    def wait_more(self, count: int) -> None:
        """Wait until this many further commands were acknowledged."""
        goal = self.acknowledged_count() + count
        wait_until(f"{count} more commands", lambda: self.acknowledged_count() >= goal)

    def acknowledged_count(self) -> int:
        return sum(client.outcomes["acknowledged"] for client in self.clients)

    def outcomes(self) -> Counter[str]:
        """Return how many commands ended in which way."""
        return sum((client.outcomes for client in self.clients), Counter())


def ports_from(nodes: Sequence[NodeProcess], index: int) -> list[int]:
    """Return the ports of all nodes, beginning with that of another node for each index."""
    first = index % len(nodes)
    return [node.port for node in [*nodes[first:], *nodes[:first]]]


class Load(Clients[Writer]):
    """Several writers."""

    def __init__(
        self,
        nodes: Sequence[NodeProcess],
        *,
        writers_count: int = 3,
        keys_count: int = 200,
        pause_s: float = 0.002,
        value_bytes: int = 40,
        name: str = "load",
    ) -> None:
        """Each writer starts with another node."""
        super().__init__(
            [
                Writer(
                    f"{name}{index}",
                    ports_from(nodes, index),
                    keys_count=keys_count,
                    pause_s=pause_s,
                    value_bytes=value_bytes,
                )
                for index in range(writers_count)
            ]
        )

    def slowest_s(self) -> float:
        return max(writer.slowest_s for writer in self.clients)

    def wrong_in(self, values: dict[bytes, list[object]]) -> list[str]:
        """Return the keys whose replicas differ, hold a refused write, or lack the last acknowledged one."""
        problems = []
        for writer in self.clients:
            for key, acknowledged in writer.acknowledged.items():
                held = values[key]
                numbers = [int(value) if isinstance(value, bytes) else -1 for value in held]
                too_old = min(numbers) < acknowledged
                invented = max(numbers) > writer.attempted[key] or any(
                    (key, number) in writer.refused for number in numbers
                )
                if too_old or invented or len(set(numbers)) > 1:
                    problems.append(
                        f"{key!r}: replicas hold {numbers}, acknowledged is {acknowledged}, "
                        f"last tried {writer.attempted[key]}"
                    )
        return problems

    def check_replicas(self, cluster: Cluster, *, n: int = 3) -> None:
        """Check that every replica holds the last acknowledged write of each key, or a later attempt."""
        keys = [key for writer in self.clients for key in writer.acknowledged]
        assert keys
        problems = self.wrong_in(cluster.holdings(keys, n=n))
        assert problems == [], f"{len(problems)} of {len(keys)} keys are wrong; first: {problems[:3]}"
