"""Numbered jobs in one key: a producer adds them, workers take them, and a ledger checks what they got.

A `queue` uses RPUSH, and LPOP with a count. A `stream` uses XADD, XREADGROUP and XACK, and keeps all entries. A `zset`
uses ZADD, and a script with ZRANGE BYSCORE LIMIT and ZREM. Each of its members changes another section on disk, so ten
million would take many hours.

`presorted` is a `zset` whose members arrive in the order in which they are stored. That is the best case: it shows the
memory at that size, and says nothing about the usual speed.
"""

from __future__ import annotations

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from array import array
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from xxhash import xxh64_intdigest

from tools.benchmarks.size.keys import REPLY_S, RETRY_S, SHOWN_CHARACTERS, value_of
from tools.cluster.harness import NodeProcess
from tools.cluster.wire import Wire, Word, errors_in

KEY = b"backlog"
NUMBER_BYTES = 12
BATCH_BYTES = 64_000
STEADY_JOBS = 5
STEADY_PAUSE_S = 0.025
"""The steady producer and the steady worker each handle at most 200 jobs a second."""


class ReplyError(Exception):
    """A command has got an error. It may have taken effect."""


def _ask(wire: Wire, *commands: Sequence[Word]) -> Any:
    """Return the last reply."""
    replies = wire.ask_all(commands)
    if errors := errors_in(replies):
        raise ReplyError(errors[0][:SHOWN_CHARACTERS])
    return replies[-1]


class Kind(ABC):
    """One type of key that holds jobs."""

    is_presorted = False
    """Whether the jobs are chosen so that they arrive in the order in which a set stores its members."""

    def create(self, wire: Wire) -> None:  # noqa: B027 - most types need nothing
        """Prepare the key for the first job."""

    @abstractmethod
    def add(self, wire: Wire, jobs: dict[int, bytes]) -> None: ...

    @abstractmethod
    def take(self, wire: Wire, count: int) -> list[bytes]:
        """Return the oldest jobs that no worker has taken."""

    @abstractmethod
    def newest(self, wire: Wire) -> bytes: ...


class Queue(Kind):
    """A list."""

    def add(self, wire: Wire, jobs: dict[int, bytes]) -> None:
        _ask(wire, ("RPUSH", KEY, *jobs.values()))

    def take(self, wire: Wire, count: int) -> list[bytes]:
        return list(_ask(wire, ("LPOP", KEY, count)) or ())

    def newest(self, wire: Wire) -> bytes:
        return bytes(_ask(wire, ("LINDEX", KEY, -1)))


class Stream(Kind):
    """A stream with a group. It keeps the jobs that were acknowledged."""

    def create(self, wire: Wire) -> None:
        _ask(wire, ("XGROUP", "CREATE", KEY, "workers", 0, "MKSTREAM"))

    def add(self, wire: Wire, jobs: dict[int, bytes]) -> None:
        _ask(wire, *[("XADD", KEY, f"{number}-1", "job", job) for number, job in jobs.items()])

    def take(self, wire: Wire, count: int) -> list[bytes]:
        worker = threading.current_thread().name
        reply = _ask(wire, ("XREADGROUP", "GROUP", "workers", worker, "COUNT", count, "STREAMS", KEY, ">"))
        entries = reply[0][1] if reply else []
        if entries and _ask(wire, ("XACK", KEY, "workers", *[entry[0] for entry in entries])) != len(entries):
            raise ReplyError("a job was not pending")
        return [fields[1] for _, fields in entries]

    def newest(self, wire: Wire) -> bytes:
        return bytes(_ask(wire, ("XREVRANGE", KEY, "+", "-", "COUNT", 1))[0][1][1])


class Schedule(Kind):
    """A sorted set, whose jobs are read by their scores and removed, as delayed jobs are."""

    TAKE = """
        local jobs = redis.call('ZRANGE', KEYS[1], '-inf', '+inf', 'BYSCORE', 'LIMIT', 0, ARGV[1])
        if #jobs > 0 then redis.call('ZREM', KEYS[1], unpack(jobs)) end
        return jobs"""

    def add(self, wire: Wire, jobs: dict[int, bytes]) -> None:
        _ask(wire, ("ZADD", KEY, *[word for pair in jobs.items() for word in pair]))

    def take(self, wire: Wire, count: int) -> list[bytes]:
        return list(_ask(wire, ("EVAL", self.TAKE, 1, KEY, count)))

    def newest(self, wire: Wire) -> bytes:
        return bytes(_ask(wire, ("ZRANGE", KEY, -1, -1))[0])


class PresortedSchedule(Schedule):
    """The best case of a sorted set. Its scenes take minutes at a size at which those of `Schedule` take hours."""

    is_presorted = True


KINDS: dict[str, Kind] = {
    "queue": Queue(),
    "stream": Stream(),
    "zset": Schedule(),
    "presorted": PresortedSchedule(),
}


def misdelivered(taken: Sequence[range], *, added_count: int) -> Counter[str]:
    """Count the jobs that were not taken exactly once. Each range has the numbers of one reply."""
    problems: Counter[str] = Counter()
    end = 0
    for numbers in [*sorted(taken, key=lambda each: each.start), range(added_count, added_count)]:
        problems["a lost job"] += max(numbers.start - end, 0)
        problems["a job that came twice"] += max(min(end, numbers.stop) - numbers.start, 0)
        end = max(end, numbers.stop)
    return +problems


class Jobs:
    """The jobs of one key. One thread at a time may add, and many may take."""

    def __init__(self, kind: Kind, *, job_bytes: int, expected_count: int) -> None:
        """Jobs beyond `expected_count` are never presorted."""
        self._kind = kind
        self._filler_bytes = max(job_bytes - NUMBER_BYTES, 0)
        self._batch_count = min(max(BATCH_BYTES // job_bytes, 1), 500)
        self._lock = threading.Lock()
        self.added_count = 0
        self.taken: list[range] = []
        self._taken_end = 0
        self.problems: Counter[str] = Counter()
        self.longest_s = 0.0
        """The longest time that a request has taken."""
        count = expected_count if kind.is_presorted else 0
        self._labels = array("L", sorted(range(count), key=lambda label: xxh64_intdigest(self._labelled(label))))
        """For each presorted job, the digits with which it begins. Any other job begins with its number."""
        self._numbers = array("L", self._labels)
        for number, label in enumerate(self._labels):
            self._numbers[label] = number

    def _labelled(self, label: int) -> bytes:
        return b"%0*d%b" % (NUMBER_BYTES, label, value_of(label, self._filler_bytes))

    def _job(self, number: int) -> bytes:
        return self._labelled(self._labels[number] if number < len(self._labels) else number)

    def _number(self, job: bytes) -> int:
        label = int(job[:NUMBER_BYTES])
        return self._numbers[label] if label < len(self._numbers) else label

    def _repeat(self, request: Callable[[bool], Any]) -> Any:
        """Make a request until it gets no error, and count the errors. It is told whether it is a repetition."""
        began, is_repeated = time.monotonic(), False
        while True:
            try:
                result = request(is_repeated)
            except ReplyError as error:
                if time.monotonic() > began + REPLY_S:
                    raise
                self._note(str(error))
                is_repeated = True
                time.sleep(RETRY_S)
            else:
                self.longest_s = max(self.longest_s, time.monotonic() - began)
                return result

    def _note(self, problem: str) -> None:
        with self._lock:
            self.problems[problem] += 1

    def _add(self, wire: Wire, count: int) -> None:
        end = self.added_count + count

        def request(is_repeated: bool) -> None:  # noqa: FBT001
            if is_repeated and self.added_count:
                self.added_count = self._number(self._kind.newest(wire)) + 1
            if self.added_count < end:
                self._kind.add(wire, {number: self._job(number) for number in range(self.added_count, end)})

        self._repeat(request)
        self.added_count = end

    def _take(self, wire: Wire, count: int) -> int:
        """Return how many jobs there were. They must follow all that any worker had got before they were asked for."""
        taken_end = self._taken_end
        jobs = self._repeat(lambda _: self._kind.take(wire, count))
        if jobs:
            first = self._number(jobs[0])
            numbers = range(first, first + len(jobs))
            if first < taken_end or jobs != list(map(self._job, numbers)):
                self._note("a reply with wrong jobs, or out of order")
            with self._lock:
                self.taken.append(numbers)
                self._taken_end = max(self._taken_end, numbers.stop)
        return len(jobs)

    def produce(self, node: NodeProcess, count: int) -> None:
        end = self.added_count + count
        with node.connect(timeout_s=REPLY_S) as wire:
            if not self.added_count:
                self._kind.create(wire)
            while self.added_count < end:
                self._add(wire, min(self._batch_count, end - self.added_count))

    def consume(self, nodes: Sequence[NodeProcess], count: int | None = None) -> None:
        """Let a worker at each node take its share of `count` jobs, or go on until none is left."""

        def work(node: NodeProcess) -> None:
            left = self.added_count if count is None else count // len(nodes)
            with node.connect(timeout_s=REPLY_S) as wire:
                while left > 0 and (got := self._take(wire, min(self._batch_count, left))):
                    left -= got

        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(work, nodes))

    @contextlib.contextmanager
    def steady_clients(self, node: NodeProcess) -> Iterator[None]:
        """Run a producer and a worker at a low rate."""
        is_over = threading.Event()

        def run(request: Callable[[Wire, int], object]) -> None:
            with node.connect(timeout_s=REPLY_S) as wire:
                while not is_over.wait(STEADY_PAUSE_S):
                    request(wire, STEADY_JOBS)

        with ThreadPoolExecutor(2) as pool:
            clients = [pool.submit(run, request) for request in (self._add, self._take)]
            try:
                yield
            finally:
                is_over.set()
            for client in clients:
                client.result()
