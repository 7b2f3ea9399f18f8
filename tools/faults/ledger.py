"""Clients that write all data types, and a ledger of what they were told, to compare with what is there in the end.

Each write adds an *element* that no other write has. So it can be seen afterwards whether it is there, and how often.
"""

from __future__ import annotations

import threading
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from random import Random
from typing import Any, Protocol

import redis

BOTH = "redis.call('SADD', KEYS[1], unpack(ARGV)) redis.call('RPUSH', KEYS[2], unpack(ARGV))"
READ_BOTH = """
local found = {}
for _, key in ipairs(KEYS) do
    local is_set = redis.call('TYPE', key).ok == 'set'
    local elements = is_set and redis.call('SMEMBERS', key) or redis.call('LRANGE', key, 0, -1)
    for _, each in ipairs(elements) do table.insert(found, each) end
end
return found
"""


@dataclass(frozen=True)
class Kind:
    """The commands for one data type. KEY stands for a key, and the last words are repeated for each element."""

    add: tuple[str, ...]
    each: tuple[str, ...]
    """What `add` needs for an element."""
    read: tuple[str, ...]
    remove: tuple[str, ...] = ()
    """Its last word is an element, unless it removes the whole key."""
    move: tuple[str, ...] = ()
    """Moves an element to another key, which `read` returns too."""
    count: int = 10
    """How many elements a write adds."""
    copies: int = 1
    """How often an element is in the reply to `read`."""


KINDS = {
    "string": Kind(("SET", "KEY"), ("ELEMENT",), ("GET", "KEY"), ("DEL", "KEY"), count=1),
    "counter": Kind(("INCR", "KEY"), (), ("GET", "KEY"), count=1),
    "hash": Kind(("HSET", "KEY"), ("ELEMENT", "1"), ("HKEYS", "KEY"), ("HDEL", "KEY", "ELEMENT")),
    "set": Kind(("SADD", "KEY"), ("ELEMENT",), ("SMEMBERS", "KEY"), ("SREM", "KEY", "ELEMENT")),
    "zset": Kind(("ZADD", "KEY"), ("1", "ELEMENT"), ("ZRANGE", "KEY", "0", "-1"), ("ZREM", "KEY", "ELEMENT")),
    "list": Kind(("RPUSH", "KEY"), ("ELEMENT",), ("LRANGE", "KEY", "0", "-1"), ("LREM", "KEY", "0", "ELEMENT")),
    "stream": Kind(("XADD", "KEY", "*"), ("ELEMENT", "1"), ("XRANGE", "KEY", "-", "+"), count=1),
    "queue": Kind(
        ("RPUSH", "KEY"),
        ("ELEMENT",),
        ("EVAL", READ_BOTH, "2", "KEY", "KEY:list"),
        move=("LMOVE", "KEY", "KEY:list", "LEFT", "RIGHT"),
    ),
    # A script writes to two keys. If only one of them has the element, it counts as lost.
    "script": Kind(
        ("EVAL", BOTH, "2", "KEY", "KEY:list"), ("ELEMENT",), ("EVAL", READ_BOTH, "2", "KEY", "KEY:list"), copies=2
    ),
}
TAGS = ("{0}", "{1}", "{2}", "{3}")
"""Hash tags of the keys. Each of the three masters of a Redis Cluster has at least one of them."""
REMOVALS = 0.2
MOVES = 0.8
LATE_S = 3.1
REFUSED_CONNECTIONS = ("connecting to", "No master found", "cannot be connected")


class Client(Protocol):
    """What a writer needs of a client of redis-py."""

    def execute_command(self, *words: Any) -> Any: ...


class Fate(Enum):
    """What the replies say about an element."""

    THERE = "there"
    GONE = "gone"
    UNKNOWN = "unknown"


def fill(words: Sequence[str], key: str, element: str = "") -> list[str]:
    """Return words of a command for this key and element."""
    return [element if word == "ELEMENT" else key + word[3:] if word in {"KEY", "KEY:list"} else word for word in words]


def is_refusal(error: Exception) -> bool:
    """Return whether an error means that nothing was done."""
    if isinstance(error, redis.ResponseError):
        return not str(error).startswith("TIMEOUT")
    # redis-py 8.2 raises AttributeError if it knows no node for a slot.
    return isinstance(error, AttributeError) or any(text in str(error) for text in REFUSED_CONNECTIONS)


@dataclass
class Ledger:
    """What clients have sent, and what came of it."""

    fates: dict[tuple[str, str], dict[str, Fate]] = field(default_factory=lambda: defaultdict(dict))
    """The fate of each element, by kind and key."""
    outcomes: Counter[str] = field(default_factory=Counter)
    """How many writes were acknowledged, refused, or have an unknown end."""
    errors: Counter[str] = field(default_factory=Counter)
    wrong: Counter[str] = field(default_factory=Counter)
    """How many elements were lost, doubled or revived."""
    examples: list[str] = field(default_factory=list)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def count(self, outcome: str) -> None:
        with self.lock:
            self.outcomes[outcome] += 1

    def count_error(self, error: Exception) -> None:
        """Count an error by its beginning."""
        with self.lock:
            self.errors[f"{type(error).__name__}: {str(error)[:60]}"] += 1

    def check(self, client: Client) -> None:
        """Read all keys, and compare them with the fates."""
        for (name, key), fates in self.fates.items():
            kind = KINDS[name]
            reply = client.execute_command(*fill(kind.read, key))
            if name == "counter":
                self._check_counter(key, int(reply or 0), Counter(fates.values()))
            else:
                self._check_elements(key, elements_of(reply), fates, kind.copies)

    def _check_counter(self, key: str, value: int, fates: Counter[Fate]) -> None:
        least = fates[Fate.THERE]
        self._find("lost", key, f"{value} of {least}", times=max(0, least - value))
        self._find("doubled", key, f"{value} of {least}", times=max(0, value - least - fates[Fate.UNKNOWN]))

    def _check_elements(self, key: str, found: Counter[str], fates: dict[str, Fate], copies: int) -> None:
        for element, fate in fates.items():
            times = found[element]
            if times > copies:
                self._find("doubled", key, element)
            elif fate is Fate.GONE and times:
                self._find("revived", key, element)
            elif times < copies and (fate is Fate.THERE or times):
                self._find("lost", key, element)

    def _find(self, what: str, key: str, element: str, *, times: int = 1) -> None:
        self.wrong[what] += times
        if times:
            self.examples.append(f"{what}: {element} of {key}")


def elements_of(reply: Any) -> Counter[str]:
    """Return the elements in a reply to `read`."""
    if not isinstance(reply, list | set):
        return Counter([reply])
    # An entry of a stream is a pair of its ID and a dictionary.
    return Counter(each if isinstance(each, str) else next(iter(each[1])) for each in reply)


class Writer(threading.Thread):
    """A client that adds elements to keys of all types, and removes some of them."""

    def __init__(self, name: str, client: Client, ledger: Ledger, *, pause_s: float) -> None:
        super().__init__(name=name, daemon=True)
        self._client = client
        self._ledger = ledger
        self._pause_s = pause_s
        self._random = Random(name)
        self._enough = threading.Event()
        self._own: dict[tuple[str, str], list[str]] = defaultdict(list)
        """Elements of this writer that are there, by kind and key."""
        self._strings = 0
        self.failure: BaseException | None = None

    def run(self) -> None:
        number = 0
        try:
            while not self._enough.wait(self._pause_s):
                number += 1
                self._write(self._random.choice(list(KINDS)), f"{self.name}-{number}")
        except BaseException as error:
            self.failure = error
            raise

    def end(self) -> None:
        self._enough.set()

    def _write(self, name: str, element: str) -> None:
        kind = KINDS[name]
        key = name + self._random.choice(TAGS)
        if name == "string":
            # Each writer has its own strings. After a lost connection it takes another one, because the write may come
            # late.
            key = f"string:{self.name}:{self._strings}{TAGS[self._strings % len(TAGS)]}"
        own = self._own[name, key]
        fates = self._ledger.fates[name, key]
        if kind.move and self._random.random() < MOVES:
            self._ask(fill(kind.move, key))
            return
        if kind.remove and own and self._random.random() < REMOVALS:
            gone, added = own if name == "string" else [self._random.choice(own)], []
            outcome, reply = self._ask(fill(kind.remove, key, gone[0]))
            if outcome == "acknowledged" and not reply:
                # A removal that does not find the element has not seen it. So it must stay.
                return
        else:
            gone, added = own if name == "string" else [], [f"{element}.{index}" for index in range(kind.count)]
            words = fill(kind.add, key) + [word for each in added for word in fill(kind.each, key, each)]
            outcome, reply = self._ask(words)
        if outcome == "refused":
            fates.update(dict.fromkeys(added, Fate.GONE))
            return
        is_known = outcome == "acknowledged"
        fates.update(dict.fromkeys(gone, Fate.GONE if is_known else Fate.UNKNOWN))
        fates.update(dict.fromkeys(added, Fate.THERE if is_known else Fate.UNKNOWN))
        if is_known:
            self._own[name, key] = [each for each in own if each not in gone] + added
        elif name == "string" and isinstance(reply, redis.ResponseError):
            # After -TIMEOUT, the command may take effect for three seconds, but not later.
            own += added
            self._enough.wait(LATE_S)
        elif name == "string":
            self._strings += 1

    def _ask(self, words: list[str]) -> tuple[str, Any]:
        """Run a command, and return its outcome and its reply or error."""
        outcome, reply = "acknowledged", None
        try:
            reply = self._client.execute_command(*words)
        except (redis.RedisError, OSError, AttributeError) as error:
            outcome, reply = "refused" if is_refusal(error) else "unknown", error
            self._ledger.count_error(error)
        self._ledger.count(outcome)
        return outcome, reply
