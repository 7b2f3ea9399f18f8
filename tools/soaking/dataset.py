"""The keys of the mixed run: how each type is created, changed and read, and what a read must return. Pure.

The content of a key follows from its name and its version, so the load remembers only these. A change raises the
version by one and keeps the size: a collection gets a new element and loses its oldest.
"""

from __future__ import annotations

import hashlib
import json
from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any

from tools.cluster.wire import Word

Command = tuple[Word, ...]

KEY_BYTES = 1000
"""The size of the content of a key, except for large collections."""
ELEMENTS = 8
LARGE_ELEMENTS = 300
"""A collection with more than 256 elements is divided into sections."""
LARGE_EVERY = 5000
FIELD_EVERY = 3
"""This part of the data is in one hash, which is therefore larger than `maxmemory`."""


def text(name: str, version: int, size_bytes: int = KEY_BYTES) -> bytes:
    """Return bytes that differ for each key and version, and do not compress well."""
    return hashlib.shake_128(f"{name} {version}".encode()).hexdigest(size_bytes // 2).encode()


def _flat(pairs: Iterable[tuple[Word, Word]]) -> list[Word]:
    return [word for pair in pairs for word in pair]


class Kind(ABC):
    """One type of key."""

    @abstractmethod
    def create(self, name: str, version: int) -> list[Command]:
        """Return the commands that give this version to a key that does not exist."""

    def change(self, name: str, version: int) -> list[Command]:
        """Return the commands that turn the previous version into this one."""
        return self.create(name, version)

    def delete(self, name: str) -> Command:
        return ("DEL", name)

    @abstractmethod
    def read(self, name: str) -> Command: ...

    @abstractmethod
    def holds(self, reply: Any, name: str, version: int) -> bool:
        """Return whether the reply to `read` shows exactly this version."""


class String(Kind):
    """A string that each change overwrites."""

    def create(self, name: str, version: int) -> list[Command]:
        return [("SET", name, text(name, version))]

    def read(self, name: str) -> Command:
        return ("GET", name)

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return bool(reply == text(name, version))


class Field(String):
    """A field of the one huge hash. It stands for a key."""

    KEY = "huge"

    def create(self, name: str, version: int) -> list[Command]:
        return [("HSET", self.KEY, name, text(name, version))]

    def delete(self, name: str) -> Command:
        return ("HDEL", self.KEY, name)

    def read(self, name: str) -> Command:
        return ("HGET", self.KEY, name)


class Scripted(Kind):
    """A hash with a counter, which only scripts write and read."""

    WRITE = "redis.call('HINCRBY', KEYS[1], 'n', ARGV[1]); return redis.call('HSET', KEYS[1], 'text', ARGV[2])"
    READ = "local v = redis.call('HMGET', KEYS[1], 'n', 'text'); return v[1] and cjson.encode({tonumber(v[1]), v[2]})"

    def create(self, name: str, version: int) -> list[Command]:
        return [("EVAL", self.WRITE, 1, name, version, text(name, version))]

    def change(self, name: str, version: int) -> list[Command]:
        return [("EVAL", self.WRITE, 1, name, 1, text(name, version))]

    def read(self, name: str) -> Command:
        return ("EVAL", self.READ, 1, name)

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return bool(json.loads(reply) == [version, text(name, version).decode()])


class Document(Kind):
    """A JSON document that is changed by its paths."""

    def _content(self, name: str, version: int) -> dict[str, object]:
        return {"n": version, "body": {"text": text(name, version).decode()}}

    def create(self, name: str, version: int) -> list[Command]:
        return [("JSON.SET", name, "$", json.dumps(self._content(name, version)))]

    def change(self, name: str, version: int) -> list[Command]:
        return [("JSON.NUMINCRBY", name, "$.n", 1), ("JSON.SET", name, "$.body.text", b'"%b"' % text(name, version))]

    def read(self, name: str) -> Command:
        return ("JSON.GET", name)

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return bool(json.loads(reply) == self._content(name, version))


class Collection(Kind):
    """Version V has `length` elements, which are numbered from V on."""

    def __init__(self, length: int = ELEMENTS) -> None:
        self.length = length

    @abstractmethod
    def add(self, name: str, elements: dict[int, bytes]) -> list[Command]: ...

    @abstractmethod
    def remove(self, name: str, number: int) -> Command:
        """Return the command that removes the oldest element, which has this number."""

    def element(self, name: str, number: int) -> bytes:
        return text(name, number, KEY_BYTES // ELEMENTS)

    def elements(self, name: str, version: int) -> dict[int, bytes]:
        return {number: self.element(name, number) for number in range(version, version + self.length)}

    def create(self, name: str, version: int) -> list[Command]:
        return self.add(name, self.elements(name, version))

    def change(self, name: str, version: int) -> list[Command]:
        newest = version + self.length - 1
        return [*self.add(name, {newest: self.element(name, newest)}), self.remove(name, version - 1)]

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return bool(reply == list(self.elements(name, version).values()))


class Hash(Collection):
    """The number of an element is its field."""

    def add(self, name: str, elements: dict[int, bytes]) -> list[Command]:
        return [("HSET", name, *_flat(elements.items()))]

    def remove(self, name: str, number: int) -> Command:
        return ("HDEL", name, number)

    def read(self, name: str) -> Command:
        return ("HGETALL", name)

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return sorted(zip(map(int, reply[::2]), reply[1::2], strict=True)) == list(self.elements(name, version).items())


class Set(Collection):
    """The elements are the members."""

    def add(self, name: str, elements: dict[int, bytes]) -> list[Command]:
        return [("SADD", name, *elements.values())]

    def remove(self, name: str, number: int) -> Command:
        return ("SREM", name, self.element(name, number))

    def read(self, name: str) -> Command:
        return ("SMEMBERS", name)

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return sorted(reply) == sorted(self.elements(name, version).values())


class SortedSet(Collection):
    """The number of an element is its score."""

    def add(self, name: str, elements: dict[int, bytes]) -> list[Command]:
        return [("ZADD", name, *_flat(elements.items()))]

    def remove(self, name: str, number: int) -> Command:
        return ("ZREMRANGEBYSCORE", name, number, number)

    def read(self, name: str) -> Command:
        return ("ZRANGE", name, 0, -1)


class List(Collection):
    """A queue."""

    def add(self, name: str, elements: dict[int, bytes]) -> list[Command]:
        return [("RPUSH", name, *elements.values())]

    def remove(self, name: str, number: int) -> Command:
        return ("LPOP", name)

    def read(self, name: str) -> Command:
        return ("LRANGE", name, 0, -1)


class Stream(Collection):
    """A stream that is trimmed to its length."""

    def add(self, name: str, elements: dict[int, bytes]) -> list[Command]:
        return [("XADD", name, "*", "text", element) for element in elements.values()]

    def remove(self, name: str, number: int) -> Command:
        return ("XTRIM", name, "MAXLEN", self.length)

    def read(self, name: str) -> Command:
        return ("XRANGE", name, "-", "+")

    def holds(self, reply: Any, name: str, version: int) -> bool:
        return super().holds([fields[1] for _, fields in reply], name, version)


KINDS = (String(), Hash(), Document(), String(), Set(), Scripted(), String(), SortedSet(), List(), String(), Stream())
LARGE = Hash(LARGE_ELEMENTS)
FIELD = Field()


def kind_of(number: int) -> Kind:
    if number % FIELD_EVERY == 1:
        return FIELD
    return KINDS[number % len(KINDS)] if number % LARGE_EVERY else LARGE
