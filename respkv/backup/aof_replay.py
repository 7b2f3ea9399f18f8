"""Proves from their contents that a snapshot of Redis has all writes of an append-only file (AOF). Pure.

The snapshot is the state after some of the AOF's commands, but it does not say after which. So the keys of the last
commands serve as *witnesses*: all commands on them are replayed, from the base of the AOF on. The snapshot cannot be
older than the first command that gives a witness the value that it has there. It is complete if the commands after that
one only concern witnesses, and these end with their values in the snapshot.

Rule: Whatever cannot be replayed exactly, or would take too long, is no proof.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import respkv.commands.registry  # noqa: F401 - fills the table of commands
from respkv.datatypes.dumps import restored
from respkv.datatypes.rdb import files
from respkv.engine.table import find_with_subcommand
from respkv.errors import ClientError
from respkv.formats import BASE, NEWEST, FixedFeatures
from respkv.keyspace.actor import LocalActor
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.limits import Limits
from respkv.keyspace.resets import Resets
from respkv.keyspace.rules import OneLeader
from respkv.leader.host import CommandHost
from respkv.leader.reservations import Reservations
from respkv.metrics import KeyStatistics
from respkv.resp.numbers import parse_integer
from respkv.storage.store import Store
from respkv.transport.turn import Turn
from respkv.versions.clock import HybridClock

LAST_COMMANDS: Final = 100
WITNESSES_MAX: Final = 1000
COMPARED_BYTES_MAX: Final = 32 << 20
"""A witness is given up once its compared values add up to this size."""
_WITHOUT_EFFECT: Final = frozenset((b"MULTI", b"EXEC", b"SELECT"))
_FLUSHES: Final = frozenset((b"FLUSHALL", b"FLUSHDB"))
_ON_UNNAMED_KEYS: Final = frozenset((b"SWAPDB", b"EVAL", b"EVALSHA", b"FCALL"))
_ACROSS_DATABASES: Final = frozenset((b"MOVE", b"COPY"))
_KEY_BY_KEY: Final = frozenset((b"DEL", b"UNLINK", b"MSET"))
"""What these commands do to a key does not depend on their other keys."""

Place = tuple[int, bytes]
"""A database and a key."""
State = tuple[int, str, object, object] | None
"""The expiry, the type, the elements and their expiries of a key, or None if it does not exist."""


def has_all_writes(
    snapshot: files.File, *, base: files.File | None, commands: Callable[[], Iterable[list[bytes]]]
) -> bool:
    """Return whether a snapshot certainly has all that `base` and the `commands` after it give. Raises ClientError."""
    saved_s = _saved_s(snapshot)
    base_s = -1 if base is None else _saved_s(base)
    last = deque(enumerate(_in_databases(commands())), maxlen=LAST_COMMANDS)
    if not last:
        return base is None or base_s < saved_s or _digest(base) == _digest(snapshot) != 0
    needed = {position: _places(database, words) for position, (database, words) in last}
    places = list(dict.fromkeys(place for each in reversed(needed.values()) for place in each))
    replay = _Replay(places[:WITNESSES_MAX], snapshot=snapshot, base=base)
    for position, (database, words) in enumerate(_in_databases(commands())):
        replay.run(position, database, words)
    equal = replay.equal_since()
    # A witness that has its value from the base does not even show that the snapshot is later than the base.
    included = max(equal.values(), default=-1)
    if base_s > saved_s or (included < 0 and base_s == saved_s):
        return False
    return all(
        bool(needed.get(position)) and equal.keys() >= set(needed[position])
        for position in range(included + 1, max(needed) + 1)
    )


def _saved_s(file: files.File) -> int:
    return parse_integer(file.facts.get(files.SAVED_AT, b""))


def _digest(file: files.File) -> int:
    """Return a hash of all records that does not depend on their order, or 0 if some are not read whole."""
    total = 1
    for record in file.records():
        if isinstance(record, files.LongEntry | files.Omission):
            return 0
        total += hash(record)
    return total


def _in_databases(commands: Iterable[list[bytes]]) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the writes, each with its database, and its name in capitals. Lines that begin with # are annotations."""
    database = 0
    for words in commands:
        name = words[0] = words[0].upper()
        if name == b"SELECT":
            database = parse_integer(words[-1])
        if name not in _WITHOUT_EFFECT and not name.startswith(b"#"):
            yield database, words


def _places(database: int, words: list[bytes]) -> list[Place]:
    """Return the keys of a command, or none if it cannot be replayed."""
    command = find_with_subcommand(words)
    if command is None or command.run is None or words[0] in _ACROSS_DATABASES or not command.accepts(len(words)):
        return []
    return [(database, key) for key in command.keys.of(words)]


@dataclass(slots=True)
class _Witness:
    """A key whose commands are replayed."""

    wanted: State = None
    """Its state in the snapshot."""
    first_equal_at: int | None = None
    """The position of the first command after which it had that state. -1 stands for the base."""
    compared_bytes: int = 0


class _Replay:
    """Runs the commands on some witnesses. A witness whose value is no longer certain is dropped."""

    def __init__(self, places: list[Place], *, snapshot: files.File, base: files.File | None) -> None:
        self._witnesses = {place: _Witness() for place in places}
        self._names = {key for _, key in places}
        self._keyspaces = {database: _new_keyspace() for database, _ in places}
        for place, entry in self._entries_in(snapshot):
            self._witnesses[place].wanted = _state(entry.expire_at_ms, entry.payload)
        for place, entry in self._entries_in(base) if base else ():
            self._call(place[0], [b"RESTORE", entry.key, b"%d" % entry.expire_at_ms, entry.payload, b"ABSTTL"])
        self._compare(list(self._witnesses), position=-1)

    def _entries_in(self, file: files.File) -> Iterator[tuple[Place, files.Entry]]:
        for record in file.records():
            if isinstance(record, files.Entry) and (record.database, record.key) in self._witnesses:
                yield (record.database, record.key), record
            elif isinstance(record, files.LongEntry):
                self._witnesses.pop((record.database, record.key), None)
        if file.unknown_type is not None:
            self._witnesses.clear()

    def run(self, position: int, database: int, words: list[bytes]) -> None:
        name, witnesses = words[0], self._witnesses
        if name in _FLUSHES:
            flushed = [place for place in witnesses if name == b"FLUSHALL" or place[0] == database]
            for number, key in flushed:
                self._call(number, [b"DEL", key])
            self._compare(flushed, position=position)
        elif name in _ON_UNNAMED_KEYS:
            witnesses.clear()
        elif not self._names.isdisjoint(words):
            places = _places(database, words)
            known = [place for place in places if place in witnesses]
            if not places:
                self._drop([place for place in witnesses if place[1] in words])
            elif known and (len(known) == len(places) or name in _KEY_BY_KEY) and self._call(database, words):
                self._compare(known, position=position)
            else:
                self._drop(known)

    def _drop(self, places: list[Place]) -> None:
        for place in places:
            self._witnesses.pop(place, None)

    def _call(self, database: int, words: list[bytes]) -> bytes:
        """Return the reply of a command, or nothing if it fails."""
        command, db = find_with_subcommand(words), self._keyspaces[database]
        assert command is not None
        assert command.run is not None
        try:
            return command.run(db, words)
        except ClientError:
            self._drop([(database, key) for key in command.keys.of(words)])
            return b""
        finally:
            db.end()
            db.take()

    def _compare(self, places: list[Place], *, position: int) -> None:
        for place in places:
            witness = self._witnesses.get(place)
            if witness is not None and witness.first_equal_at is None and self._is_equal(place, witness):
                witness.first_equal_at = position
            if witness is not None and witness.compared_bytes > COMPARED_BYTES_MAX:
                self._drop([place])

    def _is_equal(self, place: Place, witness: _Witness) -> bool:
        db, key, wanted = self._keyspaces[place[0]], place[1], witness.wanted
        if wanted is None or not db.exists(key):
            return wanted is None and not db.exists(key)
        expire_at_ms, type_name, elements, _ = wanted
        if (db.expire_at_ms(key) or 0) != expire_at_ms:
            return False
        # Counting is much cheaper than comparing, and settles most steps of a growing collection.
        if type_name in {"hash", "set", "zset", "list"} and isinstance(elements, dict | list):
            part = db.collection(key).parts.get(db.kind(key))
            if part is None or len(part) != len(elements):
                return False
        payload = self._call(place[0], [b"DUMP", key]).partition(b"\r\n")[2][:-2]
        witness.compared_bytes += len(payload)
        return _state(expire_at_ms, payload) == wanted

    def equal_since(self) -> dict[Place, int]:
        """Return the witnesses that have ended as in the snapshot, each with its `first_equal_at`."""
        return {
            place: witness.first_equal_at
            for place, witness in list(self._witnesses.items())
            if witness.first_equal_at is not None and self._is_equal(place, witness)
        }


def _state(expire_at_ms: int, payload: bytes) -> State:
    kind, elements = restored(payload)
    return expire_at_ms, kind.name, elements, getattr(elements, "expiries", None)


def _new_keyspace() -> Keyspace:
    """Return an empty keyspace in which nothing expires, because its time is that of 1970."""
    turn, clock, store, rng = Turn(), HybridClock(), Store(ring_size=1), random.Random(0)
    turn.wall_ms = 1
    clock.advance(turn.wall_ms)
    return Keyspace(
        store=store,
        clock=clock,
        turn=turn,
        local_actor=LocalActor(actor=b"a replay", store=store, clock=clock, turn=turn, rng=rng),
        statistics=KeyStatistics(),
        rng=rng,
        rules=OneLeader(Resets(FixedFeatures(BASE), expects_other_leaders=lambda: False)),
        features=FixedFeatures(NEWEST),
        host=CommandHost(place_in=lambda _: 0, reservations=Reservations(turn)),
        limits=Limits(),
    )
