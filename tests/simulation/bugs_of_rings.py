"""Planted bugs in changes of the ring. Each one leaves out a rule of `placement.ring`, `cluster.choosing` or `repair.moving`."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import msgspec

from respkv.cluster.choosing import Choosing, Votes
from respkv.placement.ring import Placement, Ring
from respkv.repair.leftovers import Leftovers
from respkv.repair.moving import Moving
from respkv.repair.reaping import Reaping
from respkv.repair.ring_changes import RingChanges
from respkv.simulation import process
from respkv.simulation.process import id_of
from tests.simulation.bug import SLOPPY, STRICT, Patch, bug

CALM: dict[str, Any] = {"rules": (), "flushes": False}


@bug("new replicas read unfilled", rare="moves", faults=(), directives=STRICT, **CALM)
def new_replicas_read_unfilled() -> list[Patch]:
    """New replicas count as complete before they have copied anything."""
    return [(Moving, "_has_all", lambda self, ring: True)]


@bug("quorums of one set", rare="moves", faults=("kill", "stop"), directives=STRICT, **CALM)
def quorums_of_one_set() -> list[Patch]:
    """While partitions move, quorums are only those of the present replicas."""
    place = Ring._place

    def first_only(self: Ring, *sets: Any) -> Placement:
        found = place(self, *sets)
        return Placement(found.present, found.present, found.stored, found.sizes[:1])

    return [(Ring, "_place", first_only)]


@bug("former replicas unaware", rare="moves", faults=("cut", "stop"), directives=STRICT, **CALM)
def former_replicas_unaware() -> list[Patch]:
    """A change ends before the former replicas know that they are not read any more."""
    return [(RingChanges, "_know_enough", lambda self, ring, knowing: True)]


@bug("leftovers lost", rare="moves", faults=("kill", "stop"), directives=SLOPPY, **CALM)
def leftovers_lost() -> list[Patch]:
    """A node deletes the copies of partitions that it has left, without asking whether anybody lacks them."""

    def taken(self: Leftovers, holder: str, rows: Any) -> Generator[None, None, bool]:
        yield from ()
        return True

    return [(Leftovers, "_hand_over", taken)]


@bug("reaped while moving", rare="moves", faults=("stop",), directives={**STRICT, "tombstone-grace": "1"}, reaps=True, **CALM)
def reaped_while_moving() -> list[Patch]:
    """Tombstones are deleted while new replicas still copy older versions."""
    find_unrest = Reaping._find_unrest

    def careless(self: Reaping) -> str:
        unrest = find_unrest(self)
        return "" if unrest == "partitions are moving" else unrest

    return [(Reaping, "_find_unrest", careless)]


@bug("votes forgotten", rare="moves", faults=("kill",), directives=STRICT, **CALM)
def votes_forgotten() -> list[Patch]:
    """A node that restarts has forgotten its votes, and votes again."""
    restore = Choosing.restore

    def forgetful(self: Choosing, content: bytes) -> None:
        disk = msgspec.msgpack.decode(content, type=Votes).disk if content else self.votes.disk
        restore(self, msgspec.msgpack.encode(Votes(disk)))

    return [(Choosing, "restore", forgetful)]


@bug("accepted ring ignored", rare="moves", faults=("cut", "kill"), directives=STRICT, **CALM)
def accepted_ring_ignored() -> list[Patch]:
    """A proposer proposes its own ring although a voter has accepted another one."""
    ask = Choosing._ask

    def deaf(self: Choosing, *arguments: Any) -> Generator[Any, Any, dict[str, Votes]]:
        found = yield from ask(self, *arguments)
        return {node: msgspec.structs.replace(votes, ring=b"") for node, votes in found.items()}

    return [(Choosing, "_ask", deaf), (Choosing, "unfinished", lambda self: None)]


@bug("id kept without disk", faults=("wipe", "kill"), directives=STRICT, **CALM)
def id_kept_without_disk() -> list[Patch]:
    """A node that has lost its disk takes its old id, and counts as if it had its data."""
    return [(process, "id_of", lambda address, *, disk: id_of(address, disk=0))]


@bug("ring announced unsaved", rare="moves", faults=("power",), directives=STRICT, **CALM)
def ring_announced_unsaved() -> list[Patch]:
    """A vote is answered before it is on the disk."""
    serve = Choosing.serve

    def hasty(self: Choosing, call: Any) -> None:
        file = self._cluster.votes_file
        when_saved, file.when_saved = file.when_saved, lambda action: action()  # type: ignore[method-assign]
        try:
            serve(self, call)
        finally:
            file.when_saved = when_saved  # type: ignore[method-assign]

    return [(Choosing, "serve", hasty)]
