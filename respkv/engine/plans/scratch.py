"""A keyspace for copies of keys, on which a command runs away from their leader."""

from __future__ import annotations

import random

from respkv.coordinator.actor import LocalActor
from respkv.engine.context import Request
from respkv.engine.spec import Command
from respkv.leader.keyspace import Keyspace
from respkv.storage.store import Store
from respkv.transport.turn import Turn
from respkv.versions.clock import HybridClock


def new_keyspace(
    request: Request, store: Store, *, clock: HybridClock | None = None, turn: Turn | None = None
) -> Keyspace:
    """Return a keyspace that holds copies. A thread needs a clock and a turn of its own."""
    coordinator = request.context.coordinator
    rng = coordinator.local_actor.rng if turn is None else random.Random(coordinator.local_actor.rng.random())
    clock, turn = clock or coordinator.clock, turn or coordinator.turn
    keyspace = Keyspace(
        store=store,
        clock=clock,
        turn=turn,
        local_actor=LocalActor(actor=coordinator.actor, store=store, clock=clock, turn=turn),
        statistics=coordinator.statistics,
        rng=rng,
    )
    keyspace.limits = request.context.limits
    keyspace.observer = request.context.executor.keyspace.observer
    return keyspace


def check_words(request: Request, command: Command) -> None:
    """Raise the ClientError that a command raises without any keys, because its arguments are wrong."""
    assert command.run is not None
    keyspace = new_keyspace(request, Store(ring_size=1))
    keyspace.begin(None, resp=request.resp)
    command.run(keyspace, request.words)
