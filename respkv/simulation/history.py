"""The requests and replies of all clients, and what they tell about each key.

Keys belong to families, named by their first letter, because each command promises something else:
`r` registers, written without reading them, with values that are never written twice
`c` counters
`a` strings that grow by APPEND
`n` keys that are only written with NX
`e` registers whose expiry changes
`m` counters in a hash or a sorted set
`b` pairs of accounts, between which scripts and transactions move amounts. Their names are like `{b1}1` and `{b1}2`,
    or `b1:1` and `b1:2` in a single-leader database
`t` sets, `h` hashes, `z` sorted sets and `l` lists, whose elements are added once
`f` hashes and sets like these, whose elements expire
`g` streams with a consumer group
`v` leader boards: the member `high` is only written with ZADD GT, and `low` with LT
`i` bitmaps, `j` HyperLogLogs and `d` counters that GETDEL collects. They are checked like sets: their elements are
    bits, what PFADD adds, and increments, each of which is another power of two

These families keep siblings if the scenario says so:
`s` keys that are written with a context
`o` keys that only one client writes
`u` keys that are written with plain commands

Requests have the words that clients sent. What is derived from them goes by the stored names of the keys, so equal
names in two databases are two keys.
"""

from __future__ import annotations

import enum
import itertools
import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

import hiredis

from respkv.databases import DISTRIBUTED, database_of, prefix_of, shown, stored

NEVER = math.inf
ADDING = frozenset((b"INCR", b"INCRBY", b"APPEND"))
WAITING = frozenset((b"BLPOP", b"BRPOP"))
WHOLE = b"rneou"
"""Families whose writes replace the whole value."""
EXPIRING = {b"PEXPIRE": 0.001, b"EXPIRE": 1.0, b"PERSIST": 0.0}
"""Commands that change the expiry, and the unit of their argument in seconds."""


def family_of(key: bytes) -> bytes:
    """Return the family of a stored key."""
    return shown(key)[:1]


class Outcome(enum.Enum):
    """What a client knows about its request."""

    OPEN = "no answer"
    DONE = "done"
    REFUSED = "refused before any effect"
    UNKNOWN = "timed out: it may have taken effect"


@dataclass(slots=True, eq=False)
class Request:
    """One command of one client."""

    number: int
    connection: int
    order: int
    """The position of this request among the requests of its connection."""
    node: int
    words: list[bytes]
    invoked: float
    prefix: bytes = DISTRIBUTED
    """The key prefix of the selected database."""
    replied: float = NEVER
    reply: object = None
    outcome: Outcome = Outcome.OPEN
    expected_after: float = 0.0
    """When the previous reply arrived, if that was later than `invoked`."""
    is_queued: bool = False
    """Whether it was sent between MULTI and EXEC."""
    is_in_script: bool = False
    """Whether it was sent inside a script that does nothing else."""
    is_prolonged: bool = False
    """Whether it was sent as a script that takes long."""
    is_calm: bool = False
    """For INCR and APPEND: whether all nodes could reach each other when it was sent."""
    is_node_starting: bool = False
    """Whether its node had not met enough others since its start when it was sent."""
    may_be_unconfirmed: bool = False
    """For a blocking pop: whether it may have been answered although no leader could confirm its removal."""
    transaction: list[Request] | None = None
    """The requests that an EXEC answers."""
    region: str = ""
    """The region of the node that got the request."""
    spread_at: float = NEVER
    """From when on all other regions must have what it has written."""
    is_mirrored: bool = False
    """Whether another region must have it before its own can be lost."""
    cut: str = ""
    """The name of a backup or a restore, if this stands for reading that. It merges all nodes of all regions."""

    def visible_at(self, later: Request) -> float:
        """Return from when on a request in the region of `later` can rely on this one, if it has succeeded."""
        return self.replied if later is END or later.cut or later.region == self.region else self.spread_at

    def stored(self, key: bytes) -> bytes:
        return stored(self.prefix, key)

    def answer(self, reply: object, now: float) -> None:
        self.replied = now
        self.reply = reply
        self.outcome = Outcome.DONE
        if isinstance(reply, hiredis.ReplyError):
            self.outcome = Outcome.UNKNOWN if str(reply).startswith("TIMEOUT") else Outcome.REFUSED

    def __str__(self) -> str:
        line = b" ".join(word[:40] for word in self.words).decode("utf-8", "replace")
        end = f"{self.replied:.4f}" if self.replied < NEVER else "..."
        place = f"#{self.number} n{self.node} connection {self.connection}.{self.order} db{database_of(self.prefix)}"
        place = f"{self.cut}, db{database_of(self.prefix)}" if self.cut else place
        line += " (in a script)" * self.is_in_script
        return f"{place} [{self.invoked:.4f}, {end}] {line} -> {self.reply!r:.80}"


BEGINNING = Request(-1, -1, 0, -1, [b"(before the run)"], invoked=-NEVER, replied=-NEVER, outcome=Outcome.DONE)
"""Stands for a request that left every key empty."""
END = Request(-1, -2, 0, -1, [b"(at the end)"], invoked=NEVER)
"""Stands for a request that read the final value of every key."""


@dataclass(slots=True, eq=False)
class Write:
    """A value that a request wrote, or may have written. None stands for a deletion."""

    value: bytes | None
    request: Request
    is_certain: bool = True
    ttl_s: float | None = None
    is_flush: bool = False

    @property
    def invoked(self) -> float:
        return self.request.invoked

    @property
    def done(self) -> float:
        """When the client knew that it was done."""
        return self.request.replied if self.is_certain else NEVER

    def __str__(self) -> str:
        return f"{'written' if self.is_certain else 'maybe written'} {self.value!r:.40} by {self.request}"


class Read(NamedTuple):
    """A value that a request returned."""

    value: bytes | None
    request: Request


class Deadline(NamedTuple):
    """A time to live that a request gave, or may have given, to an existing value. None removes the expiry."""

    ttl_s: float | None
    request: Request


@dataclass(slots=True)
class Register:
    """All reads and writes of one key."""

    writes: list[Write] = field(default_factory=lambda: [Write(None, BEGINNING)])
    reads: list[Read] = field(default_factory=list)
    deadlines: list[Deadline] = field(default_factory=list)
    refused: set[bytes] = field(default_factory=set)

    def note(self, effect: Write | Read | Deadline) -> None:
        if isinstance(effect, Read):
            self.reads.append(effect)
        elif isinstance(effect, Deadline):
            self.deadlines.append(effect)
        elif effect.request.outcome is not Outcome.REFUSED:
            self.writes.append(effect)
        elif effect.value is not None:
            self.refused.add(effect.value)

    @property
    def may_expire(self) -> bool:
        """Whether a value of the key ever had a time to live."""
        return any(write.ttl_s is not None for write in self.writes) or any(
            deadline.ttl_s is not None for deadline in self.deadlines
        )


class Additions(NamedTuple):
    """All requests that added to one counter, or to the end of one string."""

    done: list[Request]
    maybe: list[Request]
    """The requests that timed out or were never answered."""
    reads: list[tuple[Request, bytes]]


class History:
    """The requests of all clients, in the order in which they were sent."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.cut_reads: list[Request] = []
        """What backups and restores hold, as reads of each key."""
        self._flushes: list[Request] = []
        """The FLUSHALL and FLUSHDB requests, and one request that stands for eviction."""
        self.connection_numbers = itertools.count()

    def begin(
        self, *, connection: int, order: int, node: int, words: list[bytes], now: float, prefix: bytes
    ) -> Request:
        request = Request(len(self.requests), connection, order, node, words, now, prefix)
        self.requests.append(request)
        if words[0] in {b"FLUSHALL", b"FLUSHDB"}:
            self._flushes.append(request)
        return request

    def allow_eviction(self, prefix: bytes) -> None:
        """Let the keys of a database disappear at any time, as by a flush that was never answered."""
        self._flushes.append(Request(-1, -3, 0, -1, [b"(eviction)"], invoked=-NEVER, prefix=prefix))

    def flushes(self, prefix: bytes) -> list[Write]:
        """Return the flushes of a database as deletions of every key."""
        return [
            Write(None, request, request.outcome is Outcome.DONE, is_flush=True)
            for request in self._flushes
            if request.outcome is not Outcome.REFUSED and (request.prefix == prefix or request.words[0] == b"FLUSHALL")
        ]

    def registers(self) -> list[tuple[bytes, Register]]:
        """Return the reads and writes of each key whose writes replace the whole value."""
        found: defaultdict[bytes, Register] = defaultdict(Register)
        for request in self.requests + self.cut_reads:
            for key, effect in _effects_of(request):
                if key[:1] in WHOLE:
                    found[request.stored(key)].note(effect)
        for key, register in found.items():
            register.writes += self.flushes(prefix_of(key))
        return sorted(found.items())

    def additions(self, family: bytes) -> list[tuple[bytes, Additions]]:
        """Return what was added to each counter (`c`, `m`) or growing string (`a`)."""
        found: dict[bytes, Additions] = {}
        for request in self.requests + self.cut_reads:
            name, key, *_ = [*request.words, b""]
            if key[:1] != family:
                continue
            additions = found.setdefault(request.stored(key), Additions([], [], []))
            if name in {b"GET", b"HGET", b"ZSCORE"}:
                if isinstance(request.reply, bytes):
                    additions.reads.append((request, request.reply))
            elif request.outcome is Outcome.DONE:
                additions.done.append(request)
            elif request.outcome is not Outcome.REFUSED:
                additions.maybe.append(request)
        return sorted(found.items())


def _effects_of(request: Request) -> Iterator[tuple[bytes, Write | Read | Deadline]]:
    """Yield what a request has done to whole values, or may have done, with their keys."""
    name, *rest = request.words
    reply, done = request.reply, request.outcome is Outcome.DONE
    match request.words:
        case [b"SET", key, value, *options] if not (done and reply is None and {b"NX", b"XX"}.intersection(options)):
            ttl_s = int(options[options.index(b"PX") + 1]) / 1000 if b"PX" in options else None
            yield key, Write(value, request, done, ttl_s)
        case [b"PSETEX", key, ttl_ms, value]:
            yield key, Write(value, request, done, int(ttl_ms) / 1000)
        case [b"MSET" | b"GETSET" | b"SETNX", *pairs] if not (done and reply == 0):
            yield from [(key, Write(value, request, done)) for key, value in zip(pairs[::2], pairs[1::2], strict=True)]
        case [b"GETDEL", key] if not (done and reply is None):
            yield key, Write(None, request, done)
        case [b"DEL", *keys] if not (done and reply == 0):
            yield from [(key, Write(None, request, done and reply == len(keys))) for key in keys]
        case [_, key, *ttl] if name in EXPIRING and request.outcome is not Outcome.REFUSED and reply != 0:
            yield key, Deadline(int(ttl[0]) * EXPIRING[name] if ttl else None, request)
    if done and (name in {b"GET", b"MGET", b"GETSET", b"GETDEL"} or (name == b"SET" and b"GET" in rest[2:])):
        for key, found in zip(rest, reply, strict=True) if isinstance(reply, list) else [(rest[0], reply)]:
            assert found is None or isinstance(found, bytes)
            yield key, Read(found, request)
