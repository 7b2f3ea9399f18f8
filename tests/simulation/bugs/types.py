"""Planted bugs in collections: how copies merge, and who leads a key."""

from __future__ import annotations

import math
from typing import Any

from respkv.coordinator.routes import Route
from respkv.coordinator.writes import Writes
from respkv.datatypes import collection as collection_module
from respkv.datatypes import folding
from respkv.datatypes.collection import Collection
from respkv.datatypes.elements import cells, parts
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell, with_increment
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.packed_hashes import after_field_write, is_field_write
from respkv.datatypes.packed_totals import last_interval
from respkv.datatypes.types import unions
from respkv.datatypes.types.consumer_groups import Group
from respkv.datatypes.types.receipt_part import Receipts
from respkv.keyspace.keyspace import Keyspace
from respkv.leader import executor, summaries
from respkv.leader.executor import Executor
from respkv.leader.jobs import Job
from respkv.leader.renewals import ActorRenewal
from respkv.leader.runner import CommandRunner
from respkv.storage import store
from respkv.storage.store import Store
from respkv.versions.records import (
    ACTOR_AT,
    COLLECTION,
    INTERVAL_AFTER_AT,
    INTERVAL_BYTES,
    INTERVAL_LAST_AT,
    LAST_IN_INTERVAL_AT,
    VERSION_BYTES,
    identity,
    is_collection,
    is_visible,
)
from tests.simulation.bug import SLOPPY, STRICT, Patch, bug

BUSY: dict[str, Any] = {
    "keys": 2,
    "clients": 9,
    "think_s": 0.03,
    "fault_pause_s": 0.4,
    "factors": (),
    "rules": (),
    "flushes": False,
}
"""Few keys, many clients and many faults."""


@bug("delta taken for the whole", faults=(), directives=STRICT)
def delta_taken_for_the_whole() -> list[Patch]:
    """A delta says that it knows everything that its actor has written. So copies drop the elements that it lacks."""
    begin = Collection.begin

    def boast(self: Collection, version: bytes) -> None:
        begin(self, version)
        self._after = 0

    return [(Collection, "begin", boast)]


@bug("removal without versions", faults=("cut", "stop"), directives=SLOPPY, **BUSY)
def removal_without_versions() -> list[Patch]:
    """A removal takes whatever a copy holds under the name, also what its sender has never seen."""

    def remove(self: Collection, place: tuple[int, bytes], versions: list[bytes]) -> None:
        part = self.parts.get(place[0])
        if part is not None and place[1] in part.cells:
            part.replace(place[1], None)

    return [(Collection, "_remove", remove)]


@bug("early removal forgotten", faults=("cut", "stop"), directives=SLOPPY, nodes=5, **BUSY)
def early_removal_forgotten() -> list[Patch]:
    """A fallback forgets which elements were removed, because it has never had them."""
    remove = Collection._remove

    def forget(self: Collection, place: tuple[int, bytes], versions: list[bytes]) -> None:
        remove(self, place, versions)
        self.gone = {}

    return [(Collection, "_remove", forget)]


@bug("packed hash skips a delta", faults=("cut", "stop", "kill"), directives=SLOPPY, **BUSY)
def packed_hash_skips_a_delta() -> list[Patch]:
    """A replica splices a field into a packed hash, and claims to have the earlier deltas, which it has missed."""

    def splice(record: bytes, delta: bytes) -> bytes | None:
        at = last_interval(record, delta, ACTOR_AT) if is_field_write(delta) and is_collection(record) else 0
        last = record[at + LAST_IN_INTERVAL_AT : at + INTERVAL_BYTES]
        if at and last < delta[INTERVAL_AFTER_AT:INTERVAL_LAST_AT]:
            delta = delta[:INTERVAL_AFTER_AT] + last + delta[INTERVAL_LAST_AT:]
        return after_field_write(record, delta)

    return [(store, "after_field_write", splice)]


@bug("one context for all ranges", faults=("kill",), section_cells=4)
def one_context_for_all_ranges() -> list[Patch]:
    """While a large collection is repaired, the first delta already says that the copy has seen everything."""
    return [(CausalContext, "between", lambda self, after, last: self)]


@bug("version check shared too late", faults=("cut", "stop", "slow-link"), directives=STRICT, **BUSY)
def version_check_shared_too_late() -> list[Patch]:
    """A command joins a version check that the replicas may have answered before it arrived."""
    submit = Executor.submit

    def join(self: Executor, job: Job) -> None:
        submit(self, job)
        queue = self._queues[self._store.partition(job.keys[0])]
        if queue.batch is not None and set(job.keys) <= set(queue.batch.keys):
            queue.waiting.remove(job)
            queue.batch.jobs.append(job)

    return [(Executor, "submit", join)]


@bug("forwarded version not compared", faults=("cut", "slow-link"), directives=STRICT, **BUSY)
def forwarded_version_not_compared() -> list[Patch]:
    """A leader asks nobody about the commands that a replica has passed on, whatever that replica holds."""
    is_confirmed = Executor._is_confirmed_by_sender

    def believe(self: Executor, job: Job, route: Route) -> bool:
        job.sender_version = self.version_to_forward(job) or b""
        return is_confirmed(self, job, route)

    return [(Executor, "_is_confirmed_by_sender", believe)]


@bug("forwarded version never too old", faults=("cut", "slow-link"), directives=STRICT, **BUSY)
def forwarded_version_never_too_old() -> list[Patch]:
    """A forwarded version counts however long it was on its way."""
    return [(executor, "FORWARDED_VERSION_S", math.inf)]


@bug("unloaded key confirms a version")
def unloaded_key_confirms_version() -> list[Patch]:
    """A replica and the leader agree that a key does not exist, because both have it only in their tables."""

    def version(self: Executor, job: Job) -> bytes | None:
        return identity(self._store.get(job.keys[0])) if self._routes[job.partition].local_confirms else None

    return [(Executor, "version_to_forward", version)]


@bug("stranger confirms a version", faults=("cut", "slow-link"), directives=STRICT, nodes=5, **BUSY)
def stranger_confirms_version() -> list[Patch]:
    """A node that is no replica says that a key does not exist, and the leader counts that as an answer."""
    return [
        (Executor, "version_to_forward", lambda self, job: identity(self._store.get(job.keys[0]))),
        (
            Executor,
            "_is_confirmed_by_sender",
            lambda self, job, route: job.sender is not None and job.sender_version == self.version_to_forward(job),
        ),
    ]


@bug(
    "summaries taken as equal",
    faults=("slow-link",),
    directives=STRICT,
    undeclared=True,
    kinds=("strings",),
    nodes=3,
    load_s=4.0,
    forgets=False,
    **BUSY,
)
def summaries_taken_as_equal() -> list[Patch]:
    """A script uses undeclared keys as its leader holds them, whatever the replicas have answered."""
    return [(summaries._Comparison, "agrees_at", lambda self, place: True)]


@bug("reply before what it saw", faults=("cut", "kill", "slow-link"), directives=STRICT, **BUSY)
def reply_before_what_it_saw() -> list[Patch]:
    """A reply waits for the change of its own command only, not for those that the command has seen."""
    lead = Writes.lead
    return [
        (
            Writes,
            "lead",
            lambda self, operation, pairs, quorum, *, after: lead(self, operation, pairs, quorum, after=[]),
        )
    ]


@bug("fallback leads", faults=("cut", "kill"), directives=SLOPPY, nodes=5, **BUSY)
def fallback_leads() -> list[Patch]:
    """A node leads a key although it is none of its replicas, and holds fragments only."""
    run_job = CommandRunner._run_job

    def seize(self: CommandRunner, job: Job, served: list[Job]) -> bool:
        self._keyspace.has_fragments = False
        return run_job(self, job, served)

    return [(CommandRunner, "_run_job", seize)]


@bug("total counted twice", faults=(), directives=STRICT)
def total_counted_twice() -> list[Patch]:
    """A leader adds its new total to a number, and leaves the old one there as that of another actor."""

    def pile_up(cell: Cell, version: bytes, amount: bytes, result: bytes) -> Cell:
        new = with_increment(cell, version, amount, result)
        olds = [] if cell is None or isinstance(cell, bytes) else [old[:8] + bytes(8) + old[16:] for old in cell[1]]
        return [new[0], sorted({*new[1], *olds})] if olds else new

    return [(parts, "with_increment", pile_up)]


@bug("totals folded by a leader", faults=("cut", "stop"), directives=SLOPPY, **BUSY)
def totals_folded() -> list[Patch]:
    """A leader turns a number and its totals into one value. Totals that come later are lost, or count twice."""

    def add(self: Part, name: bytes, amount: bytes, result: bytes) -> None:
        self.put(name, result)

    return [(Part, "add", add), (Keyspace, "packed_elements", lambda self, key, record: None)]


@bug("fold is an ordinary write", faults=("cut", "stop"), directives=SLOPPY, **BUSY)
def fold_is_an_ordinary_write() -> list[Patch]:
    """A sum of totals stays when its anchor is removed.

    So a deletion that does not know of the fold leaves the number.
    """

    def own_version(total: bytes) -> bytes:
        return total[:VERSION_BYTES]

    return [(cells, "anchor_of", own_version), (collection_module, "anchor_of", own_version)]


@bug("settling gives new versions", faults=("cut", "stop"), directives=SLOPPY, **BUSY)
def settling_gives_new_versions() -> list[Patch]:
    """Settling makes a new value of each number, which a deletion beyond a cut does not remove."""
    return [(Collection, "settle", lambda self: self.collapse(frozenset()))]


@bug("replica removes expired elements", directives=SLOPPY, skew_ms=1500.0, **BUSY)
def replica_removes_expired() -> list[Patch]:
    """Each replica empties an expired collection by itself, although the leader may have changed the expiry."""
    expire_keys = Store.expire_keys

    def remove(self: Store, keys: list[bytes], now_ms: int) -> list[bytes]:
        for key in keys:
            partition = self.partition(key)
            record = self.partitions[partition].get(key)
            if record and record[16] == COLLECTION and record[17] and not is_visible(record, now_ms):
                collection = self.open(partition, key)
                collection.parts = {}
                self.update(partition, key, collection)
        return expire_keys(self, keys, now_ms)

    return [(Store, "expire_keys", remove)]


@bug(
    "late entries skipped",
    faults=("cut",),
    rare="groups",
    # Both sides of a cut have to take writes, and the cut has to last until each side has a leader.
    directives={**SLOPPY, "read-quorum": "one", "write-quorum": "one"},
    nodes=3,
    keys=10,
    clients=9,
    think_s=0.04,
    load_s=10.0,
    fault_pause_s=1.5,
    flushes=False,
    rules=(),
    factors=(),
)
def late_entries_skipped() -> list[Patch]:
    """A consumer group goes on after its last ID, and never gets entries from the other side of a cut."""
    return [(Group, "note_late", lambda self: None)]


@bug("acknowledgement forgotten", faults=(), rare="groups", directives=STRICT)
def acknowledgement_forgotten() -> list[Patch]:
    """XACK replies that it has removed a pending entry, and leaves it there."""
    return [(Group, "acknowledge", lambda self, entry_id: self.find_pending(entry_id) is not None)]


@bug("later HyperLogLog wins", faults=("cut",))
def later_hyperloglog_wins() -> list[Patch]:
    """Of concurrent HyperLogLogs, clients see only the latest."""
    return [(unions, "_united_registers", lambda cell, base: cells.value_of(cell))]


@bug("later piece of a bitmap wins", faults=("cut",))
def later_piece_wins() -> list[Patch]:
    """Of the concurrent values of a piece, clients see only the latest."""
    return [(unions, "_united_bits", lambda cell: b"" if cell is None else cells.value_of(cell))]


@bug("reset leaves no receipt", rare="collectors")
def reset_leaves_no_receipt() -> list[Patch]:
    """The total of another leader returns with its next increment."""
    return [(Receipts, "write", lambda self, kind, name, total, may_continue: None)]


@bug("receipt removed while in use", rare="collectors")
def receipt_removed_while_in_use() -> list[Patch]:
    """A fold removes a receipt by its age alone."""
    return [(folding, "is_in_use", lambda name, cell, numbers: False)]


@bug("flush continues old totals", rare="collectors")
def flush_continues_old_totals() -> list[Patch]:
    """A leader that learns of a flush late keeps its whole total."""
    return [(ActorRenewal, "_serve_renew", lambda self, request, databases: request.answer(b"\x00"))]
