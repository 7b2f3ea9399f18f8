"""Fields of replies that earlier releases offered, computed from what replaced them.

`subcommands` has their subcommands.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

from respkv.cluster.gossip import Membership
from respkv.cluster.published import BEHIND, DONE, MOVES, RING_HASH
from respkv.commands.cluster.members import yes_or_no
from respkv.config.legacy import IGNORED
from respkv.coordinator.batches import ReadBatch, WriteBatch
from respkv.engine.context import Context
from respkv.ids import NodeId
from respkv.placement.planning import wanted_counts
from respkv.placement.ring import BOTH, Ring
from respkv.repair.moving import progress_of
from respkv.versions.records import newest_stamp_of


def note_ignored(context: Context, given: Iterable[str]) -> None:
    """Log which of the given directives have no effect. Each is named once in the life of a node."""
    noted: set[str] = context.facts.setdefault("ignored_directives", set())
    if names := sorted((IGNORED.keys() & given) - noted):
        noted.update(names)
        context.turn.events.append(
            ("notice", f"directives of an earlier release are accepted, but have no effect: {', '.join(names)}")
        )


# --- INFO and RESPKV STATUS


def ring_hash(ring: Ring) -> str:
    return hashlib.sha256(ring.encoded).hexdigest()[:16]


def publish_ring_hash(membership: Membership, ring: Ring) -> None:
    membership.publish(RING_HASH, ring_hash(ring))


def info_fields(context: Context, section: str) -> dict[str, Any]:
    """Return further fields of a section of INFO, without their prefix."""
    if section == "quorum":
        resize = _resize(context) or {}
        return {
            "hinted_handoff": yes_or_no(context.settings.hinted_handoff),
            "resize": ",".join(f"{name}={value}" for name, value in resize.items()),
            "changing": int(bool(context.cluster.config.transition or resize)),
        }
    if section == "repair":
        behind = str(context.membership.application_value(context.me, BEHIND) or "")
        return {"pairs_marked": len(behind.split(",")) if behind else 0}
    if section == "ring":
        return {"ring_hash": ring_hash(context.cluster.ring), "ring_conflicts": len(context.live.with_other_ring())}
    return {}


def cluster_fields(context: Context) -> dict[str, Any]:
    return {"handoff": yes_or_no(context.settings.hinted_handoff), "resize": _resize(context)}


def _replica_counts(context: Context) -> tuple[int, int]:
    """Return how many replicas a partition has, and how many it is to have."""
    ring, factor = context.cluster.ring, context.settings.replication_factor

    def count() -> tuple[int, int]:
        return (ring.replica_count, sum(wanted_counts(ring.members, factor).values())) if ring.epoch else (0, 0)

    counts: tuple[int, int] = context.cached("replica counts", (ring, factor), count)
    return counts


def _resize(context: Context) -> dict[str, int | str] | None:
    """Describe the change of N that is due or under way."""
    ring, (present, wanted) = context.cluster.ring, _replica_counts(context)
    if present == wanted:
        return None
    done = sum(resize_of(context, node) == DONE for node in ring.active)
    stage = "switched" if ring.stage == BOTH else "preparing"
    return {"from": present, "to": wanted, "stage": stage, "done": f"{done}/{len(ring.active)}"}


def resize_of(context: Context, node: NodeId) -> str:
    """Return how far a node is with this stage of a change of N: a percentage, `done`, or nothing if N stays."""
    ring, (present, wanted) = context.cluster.ring, _replica_counts(context)
    if present == wanted:
        return ""
    if ring.stage and node not in ring.newcomers:
        return DONE
    return str(progress_of(context.membership.application_value(node, MOVES), ring.epoch) or 0)


# --- RESPKV LAST and MEMORY STATS


def batch_fields(batch: ReadBatch | WriteBatch) -> dict[str, int]:
    if isinstance(batch, ReadBatch):
        stamp = newest_stamp_of(batch.best[-1]) if batch.best else batch.stamp
        return {
            "asked": len(batch.asked) + batch.local,
            "waiting": len(batch.waiting),
            "keys": len(batch.keys) or batch.count,
            "stamp": stamp,
        }
    asked = len(batch.route.write_peers) + len(batch.route.fallback_peers) + batch.route.local_write
    return {"asked": asked, "waiting": len(batch.waiting), "keys": batch.count, "stamp": batch.stamp}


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
