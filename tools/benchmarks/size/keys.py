"""Writes and checks millions of keys. The number of a key determines its name and its value, so nothing is stored.

Values are encoded once, and a command carries many keys. So the client takes less than a microsecond for a key.
"""

from __future__ import annotations

import functools
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import Any

import redis

from tools.cluster.harness import NodeProcess
from tools.cluster.wire import Word, is_error, packed

SHORT_BYTES, LONG_BYTES = 64, 2048
VALUES_COUNT = 4093
COMMAND_BYTES = 64_000
DEPTH = 4
READ_KEYS = 100
SAMPLE_KEYS = 20_000
REPLY_S = 120.0
RETRY_S = 0.05
SHOWN_CHARACTERS = 60
NAMES_COUNT, SCATTER = 10**11, 61_803_398_877
"""Multiplying by `SCATTER` permutes the names. RocksDB would hardly have to compact keys that arrive in order."""


def name_of(number: int) -> bytes:
    return b"user:%011d" % (number * SCATTER % NAMES_COUNT)


@functools.cache
def _values(value_bytes: int) -> list[bytes]:
    """Return values of random hexadecimal digits, which can be compressed to about half."""
    random = Random(value_bytes)
    return [random.randbytes(value_bytes // 2).hex().encode() for _ in range(VALUES_COUNT)]


def value_of(number: int, value_bytes: int = SHORT_BYTES) -> bytes:
    return _values(value_bytes)[number % VALUES_COUNT]


def _parts(numbers: Sequence[int], length: int) -> Iterator[Sequence[int]]:
    return (numbers[start : start + length] for start in range(0, len(numbers), length))


def described(problems: Counter[str]) -> str:
    """Return the number of problems, and the most frequent ones."""
    kinds = "; ".join(f"{count:,} times {text}" for text, count in problems.most_common(3))
    return f"{problems.total():,} ({kinds})" if problems else "0"


class Keys:
    """The keys that a server must have, and what went wrong while they were written and read."""

    def __init__(self, node: NodeProcess, *, value_bytes: int = SHORT_BYTES) -> None:
        self._node = node
        self._value_bytes = value_bytes
        self.numbers = range(0)
        self.hashes_count = 0
        self.problems: Counter[str] = Counter()
        """Error replies and wrong answers, by their text."""

    def count(self) -> int:
        return len(self.numbers) + self.hashes_count

    def add_hash(self, fields_count: int) -> None:
        name, self.hashes_count = b"hash:%d" % self.hashes_count, self.hashes_count + 1
        self.send(
            packed("HSET", name, *[word for number in part for word in (name_of(number), value_of(number))])
            for part in _parts(range(fields_count), COMMAND_BYTES // SHORT_BYTES)
        )

    def grow(self, count: int) -> int:
        """Write new keys until there are `count`. Return how many were written."""
        new = range(self.numbers.stop, max(self.numbers.start + count, self.numbers.stop))
        self.write(new)
        self.numbers = range(self.numbers.start, new.stop)
        return len(new)

    def write(self, numbers: Sequence[int]) -> None:
        encoded = [b"$%d\r\n%b\r\n" % (len(value), value) for value in _values(self._value_bytes)]
        self.send(
            b"*%d\r\n$4\r\nMSET\r\n" % (2 * len(part) + 1)
            + b"".join([b"$16\r\n%b\r\n%b" % (name_of(number), encoded[number % VALUES_COUNT]) for number in part])
            for part in _parts(numbers, COMMAND_BYTES // self._value_bytes)
        )

    def set_each(self, numbers: Sequence[int], *options: Word) -> None:
        """Write keys with one SET each."""
        with self._node.connect(timeout_s=REPLY_S) as wire:
            for part in _parts(numbers, COMMAND_BYTES // self._value_bytes):
                commands = [("SET", name_of(each), value_of(each, self._value_bytes), *options) for each in part]
                replies = zip(commands, wire.ask_all(commands), strict=True)
                if refused := [packed(*words) for words, reply in replies if self._note_error(reply)]:
                    self.send(refused)

    def delete(self, count: int) -> range:
        """Delete the oldest keys, with one DEL each, and return their numbers."""
        deleted, self.numbers = self.numbers[:count], self.numbers[count:]
        self.send(packed("DEL", name_of(number)) for number in deleted)
        return deleted

    def send(self, commands: Iterable[bytes]) -> None:
        """Send writes in a pipeline. One that gets an error is counted and sent again."""
        waiting: deque[bytes] = deque()
        unsent, accepted_at = iter(commands), time.monotonic()
        with self._node.connect(timeout_s=REPLY_S) as wire:
            while True:
                while len(waiting) < DEPTH and (command := next(unsent, None)):
                    wire.send(command)
                    waiting.append(command)
                if not waiting:
                    return
                command, reply = waiting.popleft(), wire.reply()
                if not self._note_error(reply):
                    accepted_at = time.monotonic()
                    continue
                if time.monotonic() - accepted_at > REPLY_S:
                    raise RuntimeError(f"{self._node.name} has refused all writes for {REPLY_S:g} s: {reply}")
                time.sleep(RETRY_S)
                wire.send(command)
                waiting.append(command)

    def sample(self) -> list[int]:
        """Return other random keys each time, so that an earlier sample has not brought them into memory."""
        return Random().sample(self.numbers, min(SAMPLE_KEYS, len(self.numbers) // 2))

    def check(self, numbers: Sequence[int], *, are_gone: bool = False) -> None:
        """Read keys, and count those that are missing or wrong as problems."""
        with self._node.connect(timeout_s=REPLY_S) as wire:
            for part in _parts(numbers, READ_KEYS):
                values = wire.ask("MGET", *map(name_of, part))
                if self._note_error(values):
                    continue
                for number, value in zip(part, values, strict=True):
                    if value != (None if are_gone else value_of(number, self._value_bytes)):
                        wrong = "a deleted key exists" if are_gone else "a wrong value"
                        self.problems["a missing key" if value is None else wrong] += 1

    def take_problems(self) -> Counter[str]:
        """Return the problems since the last call."""
        found, self.problems = self.problems, Counter()
        return found

    def _note_error(self, reply: Any) -> bool:
        if is_error(reply):
            self.problems[str(reply)[:SHOWN_CHARACTERS]] += 1
        return is_error(reply)


class CheckedRequests:
    """The requests of the steady client: a quarter are writes, a quarter read these back, and half read cold keys."""

    OWN_KEYS = 909
    """A multiple of the threads of `Foreground`, so that only one thread writes each key. It is odd, so that each key
    is both written and read."""

    def __init__(self, numbers: range) -> None:
        self._numbers = numbers
        self._written: dict[bytes, bytes] = {}

    @classmethod
    def own_names(cls) -> list[bytes]:
        """Return the keys that the client overwrites. They must exist beforehand."""
        return [b"steady:%d" % number for number in range(cls.OWN_KEYS)]

    def __call__(self, client: redis.Redis, number: int) -> None:
        name = b"steady:%d" % (number % self.OWN_KEYS)
        if number % 4 == 0:
            value = b"%064d" % time.time_ns()
            # After an error, the key may have either value.
            self._written.pop(name, None)
            client.set(name, value)
            self._written[name] = value
            return
        if number % 4 == 1:
            found, expected = client.get(name), self._written.get(name)
        else:
            cold = Random().choice(self._numbers)
            found, expected = client.get(name_of(cold)), value_of(cold)
        if found is None or expected not in (None, found):
            raise redis.DataError("a missing key" if found is None else "a wrong value")
