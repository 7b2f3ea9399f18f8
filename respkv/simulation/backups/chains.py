"""Clients that wait for each write before they send the next one through the same node, and the check of a cut.

A *link* of a chain is a SET, or a script or transaction that sets two keys. Each key is written once.

Rule 1: a cut has each link that was acknowledged before the cut began, and none that was refused or sent after it.
Rule 2: a cut has both keys of a link, or none.
Rule 3: if a cut has a link, it has the earlier links of that chain.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from typing import Final, NamedTuple

from respkv import formats
from respkv.simulation.backups.cut_promises import is_fresh, keeps_scripts_whole
from respkv.simulation.checks.promises import is_excused
from respkv.simulation.clients import Reader
from respkv.simulation.cuts import Snapshot
from respkv.simulation.history import Outcome, Request
from respkv.simulation.programs import Packet, Program, send
from respkv.simulation.world import World

_SCRIPT: Final = b"redis.call('SET', KEYS[1], 1) return redis.call('SET', KEYS[2], 1)"


class _Link(NamedTuple):
    database: int
    keys: list[bytes]
    request: Request


class Chains:
    """Writes chains, whose links go to all databases and slots."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self._world = world
        self._rng = rng
        self._numbers = itertools.count(1)
        self._chains: list[list[_Link]] = []
        scenario = world.scenario
        # In an old format, a SELECT would make the cluster switch to a newer one.
        self._selects = formats.DATABASES.is_in(scenario.first_format)
        self._databases = [*(scenario.databases if self._selects else [0])] if scenario.clients else []
        self._databases += [] if scenario.linearizable is None else [scenario.linearizable]

    def write(self, count: int) -> Program:
        """Write a chain through a random member. It ends early if a request fails."""
        world, rng = self._world, self._rng
        members = [each for each, node in world.nodes() if node.cluster.ring.epoch and each.me in node.cluster.members]
        if not members:
            return
        reader, chain = Reader(world, rng.choice(members)), list[_Link]()
        self._chains.append(chain)
        for _ in range(count):
            database = rng.choice(self._databases)
            if self._selects and (not chain or chain[-1].database != database):
                reader.prefix = world.scenario.prefix(database)
                requests = yield from send(reader, [[b"SELECT", b"%d" % database]])
                if not requests or requests[0].outcome is not Outcome.DONE:
                    break
            keys, packet = self._draw()
            requests = yield from send(reader, packet)
            # The replies of a transaction are also those of its commands.
            chain += [_Link(database, keys, request) for request in requests[-2:][:1]]
            if not requests or any(request.outcome is not Outcome.DONE for request in requests):
                break
        reader.close()

    def _draw(self) -> tuple[list[bytes], Packet]:
        """Return the keys and commands of a new link. The keys are in no family of other clients (see `history`)."""
        number = next(self._numbers)
        keys = [b"{K%d}a" % number, b"{K%d}b" % number]
        match self._rng.randrange(4):
            case 0:
                return keys, [[b"EVAL", _SCRIPT, b"2", *keys]]
            case 1:
                return keys, [[b"MULTI"], *([b"SET", key, b"1"] for key in keys), [b"EXEC"]]
            case _:
                return keys[:1], [[b"SET", keys[0], b"1"]]

    def check(self, snapshot: Snapshot) -> Iterator[str]:
        for chain in self._chains:
            lacking = None
            for link in chain:
                found, request = [(link.database, key) in snapshot.values for key in link.keys], link.request
                if any(found) and (self._was_refused(snapshot, link) or request.invoked > snapshot.ended):
                    yield f"{snapshot} has a write that was refused, or sent later: {request}"
                if any(found) and lacking is not None:
                    yield f"{snapshot} has {request} without the write before it: {lacking}"
                if any(found) != all(found) and keeps_scripts_whole(self._world, snapshot, request):
                    yield f"{snapshot} has half of a script or transaction: {request}"
                if not all(found) and request.outcome is Outcome.DONE and self._must_last(snapshot, link):
                    lacking = request
                    if request.replied < snapshot.began:
                        yield f"{snapshot} lacks an acknowledged write: {request}"

    def _was_refused(self, snapshot: Snapshot, link: _Link) -> bool:
        """A cut may have a proposal that had no majority yet, although the next leader drops and refuses its write."""
        was_open = link.database == self._world.scenario.linearizable and link.request.replied > snapshot.ended
        return link.request.outcome is Outcome.REFUSED and not was_open

    def _must_last(self, snapshot: Snapshot, link: _Link) -> bool:
        world = self._world
        if link.database == world.scenario.linearizable:
            return True
        return is_fresh(world, snapshot) and not is_excused(world, link.request, by=snapshot.ended)
