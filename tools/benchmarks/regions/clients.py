"""Clients that write at a low rate and remember each reply, and the check that their writes have arrived."""

from __future__ import annotations

import itertools
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, NamedTuple

from tools.benchmarks.rows import Figure
from tools.cluster.harness import NodeProcess
from tools.cluster.wire import Wire, Word, is_error

PAUSE_S = 0.03
LONGEST_S = 0.1
SETS = 200
CHECKED_AT_ONCE = 100
LOOK_S = 0.1

Words = tuple[Word, ...]
_numbers = itertools.count()


class Call(NamedTuple):
    """A command and its outcome."""

    words: Words
    reply: Any
    error: str
    began: float
    ended: float


def checked(wire: Wire, *words: Word) -> Any:
    """Run a command that must succeed."""
    reply = wire.ask(*words)
    assert not is_error(reply), f"{words[0]!s}: {reply}"
    return reply


def unique_write(number: int) -> Words:
    """Return a SET, an INCR or an SADD whose effect no other one has."""
    writes: list[Words] = [("SET", f"s:{number}", 1), ("INCR", f"c:{number}"), ("SADD", f"m:{number % SETS}", number)]
    return writes[number % len(writes)]


class Clients:
    """One connection for each of `nodes`, each in a thread, while the context lasts.

    `words_of` gets numbers that no other client gets. `first` is sent once, and `after` follows each command as a part
    of it; its reply is the one that is remembered. A client whose connection breaks ends.
    """

    def __init__(
        self,
        nodes: Iterable[NodeProcess],
        words_of: Callable[[int], Words] = unique_write,
        *,
        first: Words = ("PING",),
        after: Words = (),
        pause_s: float = PAUSE_S,
    ) -> None:
        self.calls: list[Call] = []
        self._nodes = list(nodes)
        self._words_of = words_of
        self._first = first
        self._after = after
        self._pause_s = pause_s
        self._is_over = threading.Event()
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Clients:
        for node in self._nodes:
            wire = node.connect()
            checked(wire, *self._first)
            self._threads.append(threading.Thread(target=self._run, args=(wire,), daemon=True))
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _run(self, wire: Wire) -> None:
        random = Random()
        with wire:
            while not self._is_over.wait(self._pause_s * random.uniform(0.5, 1.5)):
                words, began = self._words_of(next(_numbers)), time.monotonic()
                try:
                    reply = wire.ask(*words)
                    if self._after and not is_error(reply):
                        reply = wire.ask(*self._after)
                except OSError as broken:
                    self.calls.append(Call(words, None, type(broken).__name__, began, time.monotonic()))
                    return
                error = str(reply).split()[0] if is_error(reply) else ""
                self.calls.append(Call(words, reply, error, began, time.monotonic()))

    @property
    def acknowledged(self) -> list[Call]:
        return [call for call in self.calls if not call.error]


def disturbance(name: str, calls: Sequence[Call], *, longest_s: float = LONGEST_S) -> Figure:
    """Return what the clients have noticed."""
    errors = Counter(call.error for call in calls if call.error)
    seconds = max(call.ended - call.began for call in calls)
    kinds = f" ({', '.join(errors)})" if errors else ""
    return Figure(
        name,
        f"{errors.total()} errors{kinds} in {len(calls)}, longest {seconds * 1000:.0f} ms",
        "no error" + (f", none over {longest_s * 1000:.0f} ms" if longest_s < math.inf else ""),
        not errors and seconds <= longest_s,
    )


def missing(node: NodeProcess, calls: Sequence[Call]) -> list[Call]:
    """Return those calls of `unique_write` whose effect the region of a node does not show."""
    reads = [("SISMEMBER", *call.words[1:]) if call.words[0] == "SADD" else ("GET", call.words[1]) for call in calls]
    with node.connect() as wire:
        replies = wire.ask_all(reads)
    return [call for call, reply in zip(calls, replies, strict=True) if reply not in {1, b"1"}]


def wait_arrived(nodes: Sequence[NodeProcess], calls: Sequence[Call], *, until: float) -> int:
    """Wait until the regions of these nodes show all the writes. Return how many they lack at the deadline.

    It reads little while writes are missing, so that it does not slow their delivery.
    """
    for node in nodes:
        for start in range(0, len(calls), CHECKED_AT_ONCE):
            part = calls[start : start + CHECKED_AT_ONCE]
            while part := missing(node, part):
                if time.monotonic() > until:
                    return sum(len(missing(each, calls)) for each in nodes)
                time.sleep(LOOK_S)
    return 0
