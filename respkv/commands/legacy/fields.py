"""Fields of replies that earlier releases offered, computed from what replaced them.

`subcommands` has their subcommands, and `cluster.legacy_fields` the fields of RESPKV.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

from respkv.cluster.gossip import Membership
from respkv.cluster.published import BEHIND, RING_HASH
from respkv.commands.cluster.legacy_fields import describe_resize
from respkv.commands.cluster.members import yes_or_no
from respkv.config.legacy import IGNORED
from respkv.engine.context import Context
from respkv.placement.ring import Ring


def note_ignored(context: Context, given: Iterable[str]) -> None:
    """Log which of the given directives have no effect. Each is named once in the life of a node."""
    noted = context.facts.ignored_directives
    if names := sorted((IGNORED.keys() & given) - noted):
        noted.update(names)
        context.turn.events.append(
            ("notice", f"directives of an earlier release are accepted, but have no effect: {', '.join(names)}")
        )


# --- INFO


def ring_hash(ring: Ring) -> str:
    return hashlib.sha256(ring.encoded).hexdigest()[:16]


def publish_ring_hash(membership: Membership, ring: Ring) -> None:
    membership.publish(RING_HASH, ring_hash(ring))


# INFO hinted_handoff: The directive `hinted-handoff`.
# INFO resize: The progress of a change of N, or empty.
# INFO changing: 1 while a change of the quorums or of N is under way.
# INFO pairs_marked: Replicas that missed writes of this node, got no hints, and were not compared with it since.
# INFO ring_hash: A hash of the ring, equal on all nodes that agree on it.
# INFO ring_conflicts: Live nodes with another ring of the same epoch, after both sides of a partition recovered.
def info_fields(context: Context, section: str) -> dict[str, Any]:
    """Return further fields of a section of INFO, without their prefix."""
    if section == "quorum":
        resize = describe_resize(context) or {}
        return {
            "hinted_handoff": yes_or_no(context.settings.hinted_handoff),
            "resize": ",".join(f"{name}={value}" for name, value in resize.items()),
            "changing": int(bool(context.cluster.config.transition or resize)),
        }
    if section == "repair":
        behind = str(context.membership.application_value(context.me, BEHIND) or "")
        return {"pairs_marked": len(behind.split(",")) if behind else 0}
    if section == "ring":
        ring = context.cluster.ring
        digest = context.cached("ring hash", ring.encoded, lambda: ring_hash(ring))
        return {"ring_hash": digest, "ring_conflicts": len(context.live.with_other_ring())}
    return {}


# --- MEMORY STATS


def memory_stats(context: Context, info: Mapping[str, Any]) -> dict[str, Any]:
    """`info` is the section of INFO. Functions share the interpreter of scripts, so `lua.caches` includes them."""
    return {
        "replication.backlog": info["mem_replication_backlog"],
        "clients.slaves": info["mem_clients_slaves"],
        "aof.buffer": info["mem_aof_buffer"],
        "functions.caches": 0,
        "fragmentation": info["mem_fragmentation_ratio"],
        "fragmentation.bytes": info["mem_fragmentation_bytes"],
        "hints.bytes": context.hints.bytes,
    }
