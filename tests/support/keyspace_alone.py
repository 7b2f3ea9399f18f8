"""Commands on keys without a cluster: each runs on the keyspace of a single store."""

from __future__ import annotations

import random

import respkv.commands.registry  # noqa: F401 - fills the table of commands
from respkv.datatypes.collection import merge
from respkv.engine.table import find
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
from respkv.storage.store import Store
from respkv.transport.turn import Turn
from respkv.versions.clock import HybridClock
from respkv.versions.records import identity

ACTOR = b"actor--1"


def resets_alone() -> Resets:
    """Return those of the only leader, which needs no receipts."""
    return Resets(FixedFeatures(BASE), expects_other_leaders=lambda: False)


class Leader:
    """Runs commands as the leader of all keys, and keeps a replica up to date with what they change."""

    def __init__(self, *, wall_ms: int = 1_800_000_000_000, actor: bytes = ACTOR) -> None:
        self.turn = Turn()
        self.clock = HybridClock()
        self.store = Store(ring_size=16)
        self.replica: dict[bytes, bytes] = {}
        local_actor = LocalActor(
            actor=actor, store=self.store, clock=self.clock, turn=self.turn, rng=random.Random(actor)
        )
        self.db = Keyspace(
            store=self.store,
            clock=self.clock,
            turn=self.turn,
            local_actor=local_actor,
            statistics=KeyStatistics(),
            rng=random.Random(1),
            rules=OneLeader(resets_alone()),
            features=FixedFeatures(NEWEST),
            host=CommandHost(place_in=lambda _: 0, reservations=Reservations(self.turn)),
            limits=Limits(),
        )
        self.at(wall_ms)

    def at(self, wall_ms: int) -> None:
        self.turn.wall_ms = wall_ms
        self.clock.advance(wall_ms)

    def __call__(self, *words: bytes | str | int, resp: int = 2) -> bytes:
        """Run a command, and return the encoded reply."""
        arguments = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        command = find(arguments[0])
        assert command is not None
        if command.subcommands:
            command = command.subcommands[arguments[1].upper()]
        assert command.run is not None
        if not command.accepts(len(arguments)):
            return ClientError(f"wrong number of arguments for '{command.shown_name}' command").reply()
        self.db.set_resp(resp)
        try:
            reply = command.run(self.db, arguments)
        except ClientError as error:
            reply = error.reply()
        self.db.end()
        return reply

    def end_turn(self) -> None:
        """Send the replica what was changed, and check that it holds the same afterwards."""
        pairs = self.db.take()
        for key, record in zip(pairs[::2], pairs[1::2], strict=True):
            self.replica[key] = merge(self.replica.get(key, b""), record)
        for key in set(pairs[::2]):
            whole = self.store.get_whole(key)
            assert contents(self.replica[key]) == contents(whole), key
            assert identity(self.store.get(key)) == identity(whole), key


def contents(record: bytes) -> object:
    from respkv.datatypes.collection import open_record

    collection = open_record(record)
    return (
        collection.identity(),
        {kind: dict(part.cells.items()) for kind, part in collection.parts.items() if part.cells},
        collection.gone,
    )
