"""Scripts and transactions that write one entry into several books, and the check that none of them runs halfway.

A book is a key that only grows, and an entry is a number that is never used again. So merging cannot hide that only
half of an entry was written.

Rule 1: in the end an entry is in all of its books or in none, and in no list twice.
Rule 2: an entry is in its books if it was acknowledged, and in none if it was refused.
Rule 3: no command of a transaction is refused while another one succeeds.
Rule 4: where commands run in one order, no transaction reads a part of an entry.
Rule 5: the first two rules also hold in a cut, for the entries that were acknowledged before it.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from respkv.simulation.backups.cut_promises import is_fresh, keeps_scripts_whole
from respkv.simulation.checks.promises import may_be_lost
from respkv.simulation.cuts import Snapshot
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome, Request
from respkv.simulation.long_scripts import prolonged
from respkv.simulation.programs import Packet, Program, Programs
from respkv.simulation.world import World

ENTRIES: Final = 12
"""About this many entries are written in each database."""
AUDITS: Final = 3
BOOKS: Final = {
    b"{L}set": (b"SADD %k %n", b"SMEMBERS %k"),
    b"{L}zset": (b"ZADD %k 1 %n", b"ZRANGE %k 0 -1"),
    b"{L}list": (b"RPUSH %k %n", b"LRANGE %k 0 -1"),
    b"{L}hash": (b"HSET %k %n 1", b"HKEYS %k"),
}
"""For each book, the command that writes an entry, and the command that reads all entries."""
EXPIRING_FIELD: Final = b"HSETEX %k EX 100000 FIELDS 1 %n 1"
NOTE: Final = b"{L}note"
"""A book made of string keys. The key of an entry is this prefix and the entry's number."""


@dataclass(slots=True)
class _Entry:
    number: bytes
    books: list[bytes]
    request: Request
    """The script or the EXEC. If all commands of the transaction have failed, the first of those commands."""


def _fill(pattern: bytes, book: bytes, number: bytes = b"") -> list[bytes]:
    return pattern.replace(b"%k", book).replace(b"%n", number).split()


def _script_of(commands: Packet) -> bytes:
    calls = (b"redis.call(%b)" % b", ".join(b"'%b'" % word for word in words) for words in commands)
    return b" ".join((*calls, b"return 1"))


class Ledgers(Programs):
    """Keeps a ledger in each database."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        scenario = world.scenario
        databases = [*scenario.databases, *([] if scenario.linearizable is None else [scenario.linearizable])]
        self._entries: dict[int, list[_Entry]] = {database: [] for database in databases}
        self._audits: list[tuple[int, Request, dict[bytes, list[bytes]]]] = []
        self._numbers = itertools.count(1)

    def programs(self) -> list[Program]:
        return [program(database) for database in self._entries for program in (self._write, self._audit)]

    def _write(self, database: int) -> Program:
        while (yield self.pause(ENTRIES)) is None and not self.is_over:
            number, books = b"%d" % next(self._numbers), self.rng.sample([*BOOKS, NOTE], self.rng.randint(2, 3))
            packet = self._as_one_step([self._writing(book, number) for book in books], database)
            if requests := (yield from self.call(database, packet)):
                self._entries[database].append(_Entry(number, books, self._deciding(requests[-1])))

    def _writing(self, book: bytes, number: bytes) -> list[bytes]:
        if book == NOTE:
            return [b"SET", book + number, b"1"]
        expires = book == b"{L}hash" and self.world.scenario.fields
        return _fill(EXPIRING_FIELD if expires else BOOKS[book][0], book, number)

    def _as_one_step(self, commands: Packet, database: int) -> Packet:
        rng, scenario = self.rng, self.world.scenario

        def evaluating(script: bytes, declared: Packet) -> list[bytes]:
            return [b"EVAL", script, b"%d" % len(declared), *(words[1] for words in declared)]

        match rng.randrange(6 if Feature.LONG_SCRIPTS in scenario.features else 4):
            case 0:
                return [[b"MULTI"], *commands, [b"EXEC"]]
            case 1:
                return [[b"MULTI"], commands[0], evaluating(_script_of(commands[1:]), commands[1:]), [b"EXEC"]]
            case 2 | 3 as way:
                script = _script_of(commands)
            case way:
                script = prolonged(_script_of(commands), rng)
        least = 0 if scenario.stored_prefix(database) else 1
        return [evaluating(script, commands if way % 2 else commands[: rng.randint(least, len(commands))])]

    def _deciding(self, request: Request) -> Request:
        """Return the request whose outcome says whether an entry was written. Checks rule 3."""
        queued = (request.transaction or []) if isinstance(request.reply, list) else []
        if len({each.outcome for each in queued}) > 1:
            self.world.trace.problems.append(f"a transaction ran halfway: {', '.join(map(str, queued))}")
        return next((each for each in queued if each.outcome is not Outcome.DONE), request)

    def _audit(self, database: int) -> Program:
        reading = [_fill(pattern, book) for book, (_, pattern) in BOOKS.items()]
        while (yield self.pause(AUDITS)) is None and not self.is_over:
            requests = yield from self.call(database, [[b"MULTI"], *reading, [b"EXEC"]])
            replies = requests[-1].reply if requests else None
            if isinstance(replies, list) and all(isinstance(reply, list) for reply in replies):
                self._audits.append((database, requests[-1], dict(zip(BOOKS, replies, strict=True))))

    def check(self) -> Iterator[str]:
        for database, entries in self._entries.items():
            reading = [_fill(pattern, book) for book, (_, pattern) in BOOKS.items()]
            *replies, notes = self.read_at_rest(database, [*reading, [b"KEYS", NOTE + b"*"]])
            lists = [reply for reply in replies if isinstance(reply, list)]
            if len(lists) < len(replies) or not isinstance(notes, list):
                yield f"the ledger of database {database} cannot be read at rest: {replies} {notes}"
                continue
            found = dict(zip(BOOKS, lists, strict=True)) | {NOTE: [key.removeprefix(NOTE) for key in notes]}
            for entry in entries:
                yield from self._check_entry(database, entry, found)
        for database, request, found in self._audits:
            yield from self._check_audit(database, request, found)

    def check_cut(self, snapshot: Snapshot) -> Iterator[str]:
        world = self.world
        for database, entries in self._entries.items():
            found = {
                NOTE: [key.removeprefix(NOTE) for number, key in snapshot.values if number == database and NOTE in key]
            }
            for book, (_, pattern) in BOOKS.items():
                reply = snapshot.reply_to(_fill(pattern, book), database=database)
                assert isinstance(reply, list), f"{snapshot}: {book!r} {reply}"
                found[book] = reply
            is_complete = database == world.scenario.linearizable or is_fresh(world, snapshot)
            for entry in entries:
                counts, request = [found[book].count(entry.number) for book in entry.books], entry.request
                if any(counts) and request.invoked > snapshot.ended:
                    yield f"{snapshot} has an entry that was sent later: {request}"
                is_due = is_complete and request.outcome is Outcome.DONE and request.replied < snapshot.began
                if is_due or all(counts) or (any(counts) and keeps_scripts_whole(world, snapshot, request)):
                    yield from [f"{snapshot}: {text}" for text in self._check_entry(database, entry, found)]

    def _check_entry(self, database: int, entry: _Entry, found: dict[bytes, list[bytes]]) -> Iterator[str]:
        counts = [found[book].count(entry.number) for book in entry.books]
        outcome, where = entry.request.outcome, f"entry {entry.number!r} is {counts} times in {entry.books}"
        if max(counts) > 1 or (any(counts) and outcome is Outcome.REFUSED):
            yield f"{where}, although it was {'sent once' if max(counts) > 1 else 'refused'}: {entry.request}"
        elif self._may_be_lost(database, entry.request):
            return
        elif any(counts) != all(counts):
            yield f"a script or transaction ran halfway: {where}: {entry.request}"
        elif not any(counts) and outcome is Outcome.DONE:
            yield f"an acknowledged entry is lost: {where}: {entry.request}"

    def _may_be_lost(self, database: int, request: Request) -> bool:
        """Return whether some books may lack an entry. Repairs and evictions work key by key."""
        world = self.world
        if database == world.scenario.linearizable:
            return False
        if database == world.scenario.cache or may_be_lost(world, request):
            return True
        # Without an acknowledgement, a single node may have had the entry.
        losses = [when for when, _ in world.wipes()]
        losses += [when for process in world.processes for when in process.power_cuts if world.scenario.loses_power]
        return request.outcome is not Outcome.DONE and any(when >= request.invoked for when in losses)

    def _check_audit(self, database: int, audit: Request, found: dict[bytes, list[bytes]]) -> Iterator[str]:
        scenario = self.world.scenario
        is_linearizable, near = database == scenario.linearizable, scenario.within(audit.region)
        if not is_linearizable and (database == scenario.cache or not near.is_healthy or not near.reads_overlap):
            return
        for entry in self._entries[database]:
            seen = [entry.number in found[book] for book in entry.books if book != NOTE]
            if any(seen) != all(seen) and (is_linearizable or entry.request.region == audit.region):
                yield f"a transaction saw a part of entry {entry.number!r}: {audit} after {entry.request}"
