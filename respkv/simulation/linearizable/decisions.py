"""Checks after every turn that the store of a linearizable database, or of a shard, holds only decided writes.

It does not ask the leader. A write counts as decided once a majority has logged a proposal of it. A replica that counts
again after a start must still have the last decided proposal that it has logged, or a later one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from respkv.consensus.ballots import proposal_key, writes_in
from respkv.databases import linearizable_prefix, shown
from respkv.datatypes.comparison import REMOVER_PREFIX
from respkv.datatypes.elements.causal_context import CausalContext, context_of
from respkv.ids import NodeId
from respkv.node.turns import Departures
from respkv.placement.layout import Layout
from respkv.simulation.checks.copies import held_record
from respkv.simulation.linearizable.linearizable_workload import KEYS
from respkv.simulation.process import Process
from respkv.simulation.world import World
from respkv.storage.log_format import LOG_WRITES
from respkv.versions.records import ABSENT, STAMP_BYTES, describe, is_collection, newest_stamp_of

SYNCED_S = 3.0
"""A proposal that was logged this long before a power cut may be lost, on a slow disk."""


class _Vote(NamedTuple):
    """Which node has logged a proposal, and when. A machine with a new disk is another node, without the old votes."""

    node: NodeId
    logged_at: float


class Decisions:
    """Follows the proposals in all logs, and compares the stores with them."""

    def __init__(self, world: World, group: int, tags: Sequence[bytes] = (b"",)) -> None:
        """`tags` precede the names of the keys."""
        self._world = world
        self._group = group
        self._proposal_key = proposal_key(group)
        scenario = world.scenario
        may_shrink = scenario.moves or scenario.factors
        self._replicas_max = min(quorum.n for quorum in scenario.all_quorums) if may_shrink else scenario.nodes
        """While replica sets change, a majority of the smallest one may decide."""
        layout, prefix = Layout(world.scenario.ring_size), linearizable_prefix(group)
        keys = [prefix + tag + key for tag in tags for key in KEYS]
        self._places = [(layout.partition(key), key) for key in keys]
        self._votes: defaultdict[bytes, dict[int, _Vote]] = defaultdict(dict)
        """The votes for each proposal by the index of the machine, which counts once however many disks it has had."""
        self._decided: set[tuple[bytes, int]] = set()
        """The key and the stamp of each record in a decided write."""
        self._decided_contexts: defaultdict[bytes, CausalContext] = defaultdict(CausalContext)
        self._checked: set[bytes] = set()
        self._owed: dict[NodeId, tuple[bytes, float]] = {}
        """The last decided proposal that each node has logged, and when that node logged it."""
        self._trusted: set[tuple[int, int]] = set()
        """The index and the incarnation of the processes whose proposal was checked."""
        for process in world.processes:
            process.on_turn = partial(self._on_turn, process, process.on_turn)

    def _on_turn(self, process: Process, earlier_hook: Callable[[Departures], None], departures: Departures) -> None:
        earlier_hook(departures)
        for kind, body in departures.log:
            if kind == LOG_WRITES and self._proposal_key in body:
                pairs = msgspec.msgpack.decode(body)
                for key, record in zip(pairs[::2], pairs[1::2], strict=True):
                    if key == self._proposal_key:
                        self._count(record, process)
        assert process.node is not None
        # Only another member can expose a snapshot. Without one, the node is no majority.
        counts = not process.node.rebuild.lacks_data and (
            not process.has_snapshot or process.node.cluster.live_others()
        )
        if (process.index, process.incarnation) not in self._trusted and counts:
            process.has_snapshot = False
            self._trusted.add((process.index, process.incarnation))
            self._check_memory(process)
        partitions = process.node.store.partitions
        for partition, key in self._places:
            record = partitions[partition].get(key)
            if record and record not in self._checked:
                self._checked.add(record)
                if (key, newest_stamp_of(record)) not in self._decided and not self._is_being_synced(key, record):
                    self._world.trace.problems.append(
                        f"n{process.index} at {self._world.schedule.now:.4f} s holds a write of {shown(key)!r} that "
                        f"is not decided: {describe(record)}"
                    )

    def _is_being_synced(self, key: bytes, record: bytes) -> bool:
        """Return whether a copy has only decided writes, although it is no state that a proposal has ended with.

        A sync brings a long write in pieces, and tells many removals in the name of an actor that writes nothing.
        """
        if self._world.scenario.paging is None or not is_collection(record):
            return False
        context = context_of(record)
        context.intervals = {
            actor: stamps for actor, stamps in context.intervals.items() if not actor.startswith(REMOVER_PREFIX)
        }
        return context.is_within(self._decided_contexts[key])

    def _check_memory(self, process: Process) -> None:
        world = self._world
        owed, since = self._owed.get(process.me, (ABSENT, 0.0))
        # A proposal is logged before it is synced. And a former replica gives it up.
        is_unsynced = any(when >= since - SYNCED_S for each in world.processes for when in each.power_cuts)
        if is_unsynced or world.scenario.moves or world.scenario.factors:
            return
        if held_record(process, self._proposal_key)[:STAMP_BYTES] < owed[:STAMP_BYTES]:
            world.trace.problems.append(
                f"n{process.index} counts at {world.schedule.now:.4f} s, but has forgotten a proposal that was decided "
                f"with its vote of {since:.4f} s"
            )

    def _count(self, proposal: bytes, process: Process) -> None:
        assert process.node is not None
        votes, ring = self._votes[proposal], process.node.cluster.ring
        votes[process.index] = _Vote(process.me, self._world.schedule.now)
        # A cluster with fewer members than N has fewer replicas, and with regions they can span all of those.
        replicas_count = len(ring.placements[ring.layout.first(self._group)].present)
        if len(votes) >= min(self._replicas_max, replicas_count) // 2 + 1:
            for node, logged_at in votes.values():
                self._owed[node] = max(self._owed.get(node, (ABSENT, 0.0)), (proposal, logged_at))
            write = writes_in(proposal).proposed
            self._decided.update(zip(write[::2], map(newest_stamp_of, write[1::2]), strict=True))
            for key, record in zip(write[::2], write[1::2], strict=True):
                self._decided_contexts[key].add(context_of(record))
