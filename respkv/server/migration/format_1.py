"""Format 1, and how its ring and its shared config become those of format 2. Pure.

The commit log, the tables, the records and the hints have the same bytes in both formats. Only small files differ:

    ring            [epoch, [[node id, zone], ...], [owner of each partition]] in msgpack. It never changed after the
                    founding. The replicas of a partition were the first N different owners from that partition on
    cluster-value   as in format 2 up to the transition, then the change of N in progress, then the marks for
                    rebuilding. A node that only ever used the values of its configuration has no such file
    resized         this node's progress in a change of N
    node-id         the SHA1 of "host:cluster port". The addresses were not saved, because `cluster-nodes` named all
                    members

Rule: Each node converts its files alone, and format 2 assumes that rings of one epoch are equal. But the replicas
depend on N, and a node that was down may know an older N. So the epoch says how far a node's N can be trusted, and the
highest epoch wins.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Annotated

import msgspec
from msgspec import Meta

from respkv.config import legacy, shared_config
from respkv.config.directives import SHARED
from respkv.config.founders import MemberAddress
from respkv.config.settings import Settings
from respkv.config.shared_config import SharedConfig
from respkv.ids import ACTOR_BYTES, CLUSTER_BYTES, NodeId
from respkv.placement.ring import RING_SIZE_MAX, RING_SIZE_MIN, Member, ReplicaSet, Ring

RESIZED_FILE = "resized"

PREPARING, SWITCHED = 1, 2
"""The first stages of a change of N. Each began when all members had finished the one before. While PREPARING, only the
old replicas had all data. From SWITCHED on, the new ones had."""

DOUBTFUL_EPOCH = 1
"""This node may have missed a whole change of N: the others did not wait for it, or it has lost its shared config."""
USUAL_EPOCH = 2
SWITCHED_EPOCH = 3
"""Another node may have stopped while PREPARING, with the old N."""

_CHANGED_DEFAULTS = {"anti-entropy-interval": "60"}
_SHARED_NAMES = frozenset(directive.name for directive in SHARED)


class OldRing(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The ring of format 1."""

    epoch: int
    members: tuple[tuple[NodeId, str], ...]
    owners: Annotated[tuple[int, ...], Meta(min_length=RING_SIZE_MIN, max_length=RING_SIZE_MAX)]

    def __post_init__(self) -> None:
        if not all(0 <= owner < len(self.members) for owner in self.owners):
            raise ValueError("ring with an owner that is no member")


class Resize(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A change of N in progress. The new N is in the settings."""

    stamp: int
    old_n: Annotated[int, Meta(ge=1)]
    stage: int


class OldConfig(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The shared config of format 1."""

    stamp: int
    actor: bytes
    settings: dict[str, str]
    flush_floor: int
    transition: tuple[dict[str, str], ...]
    resize: Resize | None
    rebuilds: dict[NodeId, tuple[int, int]]


NO_CONFIG = OldConfig(0, bytes(ACTOR_BYTES), {}, 0, (), None, {})
"""Stands for a missing file: the configuration decides everything."""


def decode[T](content: bytes, kind: type[T]) -> T | None:
    """Read a ring or a shared config. Returns None if it is not of format 1."""
    try:
        return msgspec.msgpack.decode(content, type=kind)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def convert_config(old: OldConfig, configured: Settings, *, given: Collection[str]) -> SharedConfig:
    """Return the shared config that was in force. `given` names the directives of the configuration.

    Directives that each node had for itself, such as `proto-max-bulk-len`, get this node's values.
    """
    from_file = shared_config.founding_config(configured, {})
    saved = {name: text for name, text in legacy.translate(old.settings).items() if name in _SHARED_NAMES}
    config = SharedConfig(
        old.stamp, old.actor, from_file.settings | saved, old.flush_floor, old.transition, old.rebuilds
    )
    # Until the first CONFIG SET or FLUSHALL, the configuration competed with the saved config.
    defaults = {name: text for name, text in _CHANGED_DEFAULTS.items() if name not in given and name in saved}
    return shared_config.merge(config, msgspec.structs.replace(from_file, settings=from_file.settings | defaults))


def node_settings(old: OldConfig) -> dict[str, str]:
    """Return the directives that the old config set for all nodes, and whose successors each node has for itself."""
    return {name: text for name, text in legacy.translate(old.settings).items() if name not in _SHARED_NAMES}


def convert_ring(old: OldRing, *, replication_factor: int, resize: Resize | None, is_doubtful: bool) -> Ring:
    """Return a ring whose replicas are the nodes that hold the data.

    An unfinished change of N begins again by itself, because the ring then differs from `replication-factor`.
    """
    stage = resize.stage if resize else 0
    count = resize.old_n if resize and stage == PREPARING else replication_factor
    epoch = DOUBTFUL_EPOCH if is_doubtful else SWITCHED_EPOCH if stage == SWITCHED else USUAL_EPOCH
    cluster = hashlib.sha256(msgspec.msgpack.encode(old)).digest()[:CLUSTER_BYTES]
    return Ring(epoch, cluster, tuple(Member(node, zone) for node, zone in old.members), _replica_sets(old, count))


def _replica_sets(old: OldRing, count: int) -> tuple[ReplicaSet, ...]:
    """Walk the ring backwards: the replicas of a partition are its owner, and then those of the next partition."""
    following = tuple(dict.fromkeys((*old.owners, *range(len(old.members)))))[:count]
    sets = []
    for owner in reversed(old.owners):
        following = tuple(dict.fromkeys((owner, *following)))[:count]
        sets.append(following)
    return tuple(reversed(sets))


def is_converted(ring: Ring) -> bool:
    """Return whether `convert_ring` made a ring that is not doubtful. Chosen rings name the disks of their voters."""
    return ring.epoch in {USUAL_EPOCH, SWITCHED_EPOCH} and not any(member.disk for member in ring.members)


def member_addresses(old: OldRing, listed: Iterable[MemberAddress], *, me: NodeId) -> list[MemberAddress]:
    """Return the addresses in `cluster-nodes` that belong to other members, with their ids."""
    others = {node for node, _ in old.members} - {me}
    named = [replace(address, node=_node_id(address)) for address in listed]
    return [address for address in named if address.node in others]


def _node_id(address: MemberAddress) -> NodeId:
    return hashlib.sha1(f"{address.host}:{address.cluster_port}".encode(), usedforsecurity=False).hexdigest()
