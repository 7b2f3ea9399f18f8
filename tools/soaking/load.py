"""The clients of the mixed run. Each has its own keys, knows what they hold, and checks every read.

Rule 1: A write that has failed may take effect at any later time. So its key is deleted and never read again, and a key
        with a new name replaces it. The content of all other keys is known exactly, given strict quorums.
Rule 2: The number and the size of the keys stay level from the end of `fill` on.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, NamedTuple

from tools.cluster.harness import NodeProcess
from tools.cluster.wire import Wire, errors_in, packed
from tools.soaking.dataset import Command, Kind, kind_of, text

BURST_S = 0.2
BURST_OPERATIONS_MAX = 200
CONNECTION_S = 10.0
"""After this time a client connects to another node."""
REPLY_S = 120.0
STUCK_S = 600.0
"""How long `fill` and `read_all` go on while no operation succeeds."""
PASSING_ERRORS = ("TIMEOUT", "NOQUORUM", "BUSY", "LOADING")
"""A restart or a slow machine can cause these. Any other error fails the run."""
CLOSED = "closed connection"
READS, WRITES, MISSES, SHORT_LIVED = 0.45, 0.3, 0.15, 0.1
"""The shares of the operations."""
DELETE_EVERY = 10
"""Each version that is a multiple of this is a deleted key."""
DEATHS = SHORT_LIVED + WRITES / DELETE_EVERY
"""The share of the operations that leave a tombstone."""
HOT_KEYS = 0.05
"""This fraction of the keys gets half of the reads and writes."""
SHORT_LIVED_BYTES = 64
CLOCK_SLACK_MS = 1000
FAULTS_SHOWN_MAX = 10


@dataclass
class Tally:
    """The results of all clients."""

    done_count: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    """The operations that have failed with a passing error, by its first word."""
    faults_count: int = 0
    """Wrong replies."""
    lock: threading.Lock = field(default_factory=threading.Lock)

    def note(self, *, error: str = "", fault: str = "") -> None:
        with self.lock:
            if fault:
                self.faults_count += 1
                if self.faults_count <= FAULTS_SHOWN_MAX:
                    print(f"WRONG REPLY at {time.strftime('%X')}: {fault}", flush=True)
            elif error:
                self.errors[error] += 1
            else:
                self.done_count += 1

    def errors_count(self) -> int:
        with self.lock:
            return self.errors.total()


@dataclass(slots=True)
class Key:
    """A key, and the version that it holds."""

    stem: str
    kind: Kind
    version: int
    generation: int = 0

    @property
    def name(self) -> str:
        return f"{self.stem}:{self.generation}"

    @property
    def exists(self) -> bool:
        return self.version % DELETE_EVERY != 0


class Operation(NamedTuple):
    """The commands of one read or write of a key."""

    commands: list[Command]
    is_right: Callable[[Any], bool] = lambda _: True
    """Checks the last reply."""
    after_error: Callable[[], None] = lambda: None
    expected: str = ""
    after_success: Callable[[], None] = lambda: None


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


class Client:
    """One connection at a time, to any of the nodes that `nodes` returns."""

    def __init__(
        self,
        index: int,
        *,
        keys_count: int,
        ttl_s: float,
        nodes: Callable[[], Sequence[NodeProcess]],
        tally: Tally,
        database: int = 0,
    ) -> None:
        self.database = database
        self._index, self._ttl_ms, self._nodes, self._tally = index, int(1000 * ttl_s), nodes, tally
        self._random = Random(index)
        self.keys = [Key(f"key:{index}:{n}", kind_of(n), 1 + n % DELETE_EVERY) for n in range(keys_count)]
        self.abandoned_count = 0
        """The keys that were replaced after a failed write. A late write can bring each of them back."""
        self._retries: deque[Operation] = deque()
        """What has to succeed before any other operation is sent."""
        self._short_lived: deque[tuple[str, int]] = deque(maxlen=10_000)
        """The names and deadlines of acknowledged keys. Each is also a member of the set `_members`."""
        self._members = f"members:{index}"
        self._numbers = itertools.count()
        self._wire: Wire | None = None
        self._node_name, self._connected_at = "", 0.0

    def fill(self) -> None:
        """Create all keys, as fast as the nodes allow."""
        self._complete(self._create, [key for key in self.keys if key.exists])

    def run(self, *, rate: float, ended: threading.Event) -> None:
        """Send `rate` operations a second. What a slow cluster does not take is left out, not sent later."""
        due, last = 0.0, time.monotonic()
        while not ended.wait(min(BURST_S, BURST_OPERATIONS_MAX / rate / 2)):
            now = time.monotonic()
            due, last = min(due + rate * (now - last), BURST_OPERATIONS_MAX), now
            count = int(due)
            due -= count
            self._send(self._take_retries(count) or self._draw(count))
        self.close()

    def read_all(self) -> None:
        """Check every key."""
        self._complete(partial(self._read, must_succeed=True), self.keys)

    def close(self) -> None:
        if self._wire is not None:
            self._wire.socket.close()
            self._wire = None

    def _complete(self, operation_for: Callable[[Key], Operation], keys: Sequence[Key]) -> None:
        rest, succeeded_at = iter(keys), time.monotonic()
        while burst := (
            self._take_retries(BURST_OPERATIONS_MAX)
            or [operation_for(key) for key in itertools.islice(rest, BURST_OPERATIONS_MAX)]
        ):
            if self._send(burst):
                succeeded_at = time.monotonic()
            elif time.monotonic() - succeeded_at > STUCK_S:
                raise TimeoutError(f"no operation has succeeded for {STUCK_S:g} s")
            if self._retries:
                time.sleep(BURST_S)
        self.close()

    def _take_retries(self, count: int) -> list[Operation]:
        return [self._retries.popleft() for _ in range(min(count, len(self._retries)))]

    def _draw(self, count: int) -> list[Operation]:
        """Return at most `count` operations, each on a different key."""
        operations: dict[int | str, Operation] = {}
        for _ in range(count):
            share, is_hot = self._random.random(), self._random.random() < 1 / 2
            number = int(self._random.random() * len(self.keys) * (HOT_KEYS if is_hot else 1))
            if share >= READS + WRITES:
                name = f"once:{self._index}:{next(self._numbers)}"
                operations[name] = (
                    self._read_expiring(name) if share < READS + WRITES + MISSES else self._write_expiring(name)
                )
            elif number not in operations:
                operations[number] = (self._read if share < READS else self._write)(self.keys[number])
        return list(operations.values())

    def _read(self, key: Key, *, must_succeed: bool = False) -> Operation:
        name, version = key.name, key.version
        return Operation(
            [key.kind.read(name)],
            lambda reply: bool(reply) and key.kind.holds(reply, name, version) if key.exists else not reply,
            lambda: self._retries.append(self._read(key, must_succeed=True)) if must_succeed else None,
            f"version {version}" if key.exists else "no key",
        )

    def _create(self, key: Key) -> Operation:
        return Operation(key.kind.create(key.name, key.version), after_error=partial(self._replace, key))

    def _write(self, key: Key) -> Operation:
        did_exist = key.exists
        key.version += 1
        if not did_exist:
            return self._create(key)
        commands: list[Command] = key.kind.change(key.name, key.version) if key.exists else [key.kind.delete(key.name)]
        return Operation(commands, after_error=partial(self._replace, key))

    def _replace(self, key: Key) -> None:
        """Delete a key and use a new name, because a failed write may still take effect."""
        self.abandoned_count += 1
        self._delete(key.kind.delete(key.name))
        key.generation += 1
        if key.exists:
            self._retries.append(self._create(key))

    def _delete(self, command: Command) -> None:
        self._retries.append(Operation([command], after_error=partial(self._delete, command)))

    def _write_expiring(self, name: str) -> Operation:
        at_ms = _now_ms() + self._ttl_ms
        commands: list[Command] = [
            ("SET", name, text(name, 0, SHORT_LIVED_BYTES), "PXAT", at_ms),
            ("SADDEX", self._members, "PXAT", at_ms, "MEMBERS", 1, name),
        ]
        return Operation(commands, after_success=lambda: self._short_lived.append((name, at_ms)))

    def _read_expiring(self, name: str) -> Operation:
        """Read a key or a member that has expired. If there is none, read a live one, or one that never existed."""
        at_ms = 0
        if self._short_lived and self._short_lived[0][1] + CLOCK_SLACK_MS < _now_ms():
            name, _ = self._short_lived.popleft()
        elif self._short_lived and self._random.random() < 1 / 2:
            name, at_ms = self._random.choice(self._short_lived)
        command: Command = ("GET", name) if self._random.random() < 1 / 2 else ("SISMEMBER", self._members, name)
        if not at_ms:
            return Operation([command], lambda reply: not reply, expected="nothing")
        return Operation(
            [command], lambda reply: bool(reply) or _now_ms() + CLOCK_SLACK_MS > at_ms, expected=f"it until {at_ms}"
        )

    def _connection(self) -> Wire:
        if time.monotonic() - self._connected_at > CONNECTION_S:
            self.close()
        if self._wire is None:
            node = self._random.choice(self._nodes())
            self._node_name, self._connected_at = node.name, time.monotonic()
            self._wire = node.connect(timeout_s=REPLY_S)
            if (reply := self._wire.ask("SELECT", self.database)) != b"OK":
                raise ConnectionError(f"SELECT has failed: {reply}")
        return self._wire

    def _send(self, operations: list[Operation]) -> int:
        """Send operations in one pipeline, and return how many have succeeded."""
        unanswered, done_count = deque(operations), 0
        try:
            wire = self._connection()
            wire.send(b"".join(packed(*command) for operation in operations for command in operation.commands))
            while unanswered:
                replies = [wire.reply() for _ in unanswered[0].commands]
                done_count += self._check(unanswered.popleft(), replies)
        except OSError:
            self.close()
        for operation in unanswered:
            self._tally.note(error=CLOSED)
            operation.after_error()
        return done_count

    def _check(self, operation: Operation, replies: list[Any]) -> bool:
        """Count the result of an operation, and return whether it is finished."""
        errors = errors_in(replies)
        # If the first command has failed, a later one can fail in any way.
        if errors and errors[0].startswith(PASSING_ERRORS):
            self._tally.note(error=errors[0].split()[0])
            operation.after_error()
            return False
        if errors or not operation.is_right(replies[-1]):
            found = errors[0] if errors else f"{replies[-1]!r:.300}, expected {operation.expected}"
            self._tally.note(fault=f"{self._node_name}: {operation.commands[-1]!r:.200}: {found}")
        else:
            self._tally.note()
            operation.after_success()
        return True
