"""Planted bugs in hints, read repair, merging and expiry."""

from __future__ import annotations

from typing import Any

from respkv.cluster import rejoining
from respkv.cluster.live_nodes import LiveNodes
from respkv.cluster.state import ClusterState
from respkv.coordinator.replica import Replica, decode_pairs
from respkv.node.membership import addresses, positions
from respkv.node.membership.topology import Topology
from respkv.repair.hints.handoff import Handoff
from respkv.storage.hints import HintBook
from respkv.storage.store import Store
from respkv.versions import records
from tests.simulation.bug import SLOPPY, Patch, bug


@bug("hint lost", faults=("cut", "stop"))
def hint_lost() -> list[Patch]:
    """Every third hint is counted but not kept."""
    add, count = HintBook.add, 0

    def forgetful(self: HintBook, owner: str, pairs: list[bytes], now: float, **options: bool) -> list[bytes]:
        nonlocal count
        taken = add(self, owner, pairs, now, **options)
        for key in taken[::2]:
            count += 1
            if count % 3 == 0:
                self.drop(owner, [key])
        return taken

    return [(HintBook, "add", forgetful)]


@bug(
    "hint dropped before ack",
    faults=("cut", "reset", "stop"),
    directives={**SLOPPY, "read-repair": "off"},
    keys=40,
    clients=9,
    think_s=0.005,
    fault_pause_s=0.3,
)
def hint_dropped_early() -> list[Patch]:
    """A hint is dropped when it was sent, not when its owner has acknowledged it."""
    post = Handoff._post

    def hasty(self: Handoff, owner: str, flow: Any, batch: Any, body: bytes) -> None:
        post(self, owner, flow, batch, body)
        if flow.awaited in flow.sent:
            self._drop(owner, list(batch.identities), reason=None)

    return [(Handoff, "_post", hasty)]


@bug("tie broken by place", directives=SLOPPY, skew_ms=0.0, keys=2, think_s=0.005, clients=9, load_s=3.0)
def tie_broken_by_place() -> list[Patch]:
    """Of two versions with the same timestamp, each node keeps the one that it received first."""
    merge = Store.merge

    def first_wins(self: Store, partition: int, key: bytes, record: bytes) -> bool:
        old = self.partitions[partition].get(key)
        if old and old[:8] == record[:8] and old != record:
            return False
        return merge(self, partition, key, record)

    return [(Store, "merge", first_wins)]


@bug("repair assigns")
def repair_assigns() -> list[Patch]:
    """Read repair and hints overwrite the local record instead of merging with it."""
    usual = Replica.repair

    def repair(self: Replica, peer: str, sequence: int, body: bytes) -> None:
        pairs = decode_pairs(body, wall_ms=self._turn.wall_ms)
        if self.refusal(peer, pairs[::2]):
            usual(self, peer, sequence, body)
        else:
            self._load_queue.when_loaded(pairs[::2], lambda: assign(self, peer, sequence, pairs, body))

    def assign(self: Replica, *arguments: Any) -> None:
        peer, sequence, pairs, body = arguments
        store = self._store
        for key, record in zip(pairs[::2], pairs[1::2], strict=True):
            partition = store.partition(key)
            store.partitions[partition].pop(key, None)
            store.merge(partition, key, record)
        self._turn.log.append((1, body))
        if sequence:
            self._acknowledge(peer, sequence, pairs, [])

    return [(Replica, "repair", repair)]


@bug("expiry from arrival")
def expiry_from_arrival() -> list[Patch]:
    """A replica counts the time to live from the arrival of the record."""
    merge = Replica._merge

    def moved(record: bytes, wall_ms: int) -> bytes:
        when = records.expiry_of(record)
        if when is None or len(record) <= records.EXPIRED_BYTES:
            return record
        ttl_ms = when - (records.stamp_of(record) >> 16)
        return record[:26] + (wall_ms + ttl_ms).to_bytes(8, "big") + record[34:]

    def from_arrival(self: Replica, *arguments: Any, **named: Any) -> None:
        peer, sequence, pairs, body = arguments
        wall_ms = self._turn.wall_ms
        merge(
            self,
            peer,
            sequence,
            [item if place % 2 == 0 else moved(item, wall_ms) for place, item in enumerate(pairs)],
            body,
            **named,
        )

    return [(Replica, "_merge", from_arrival)]


@bug("fallback copy stays", faults=("cut", "kill", "stop"), directives=SLOPPY, nodes=5)
def fallback_copy_stays() -> list[Patch]:
    """A fallback keeps its copy after the owner has received it."""
    forget = Store.forget

    def keep(self: Store, partition: int, key: bytes, *, by_all: bool = False, **options: Any) -> None:
        if by_all:
            forget(self, partition, key, by_all=True)

    return [(Store, "forget", keep)]


@bug("snapshot passes for the original")
def snapshot_passes_for_the_original() -> list[Patch]:
    """A node does not compare its directory with the position that another member remembers."""
    return [(positions, "has_reached", lambda _runs, _position: True)]


@bug("outdated records taken")
def outdated_records_taken() -> list[Patch]:
    """A replica takes all records that an outdated node hands over, also those that may have been deleted."""
    return [(LiveNodes, "has_missed_reaping", lambda self, node: self._cluster.ring.is_outsider(node))]


@bug("returning node answers alone")
def returning_node_answers_alone() -> list[Patch]:
    """With R=1, a node serves reads before any member has checked its directory."""
    return [(Topology, "_expects_first_answers", lambda _: False)]


@bug("removed node believed")
def removed_node_believed() -> list[Patch]:
    """Members take positions and shared configs from a node that is no member."""
    return [(ClusterState, "may_be_member", lambda self, peer: True)]


@bug("removed node rejoins with its flush")
def removed_node_rejoins_with_flush() -> list[Patch]:
    """A removed node joins again with its data, although it has a flush that the cluster lacks."""
    return [(rejoining, "flush_stamps_in", lambda config: {})]


@bug("removed node keeps positions")
def removed_node_keeps_positions() -> list[Patch]:
    """A removed node still remembers how far the members had come before they were restored."""
    return [(positions.Positions, "_others", lambda self: self._local.cluster.members - {self._local.me})]


@bug("test copy dials production")
def copy_dials_production() -> list[Patch]:
    """A copy with its own `cluster-nodes` also dials the addresses that its directory has saved."""
    return [(addresses, "is_set_apart", lambda me, *, saved, listed: False)]
