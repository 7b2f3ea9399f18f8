"""Fields of RESPKV STATUS and RESPKV LAST that earlier releases offered, computed from what replaced them."""

from __future__ import annotations

from typing import Any

from respkv.cluster.published import DONE, MOVES
from respkv.commands.cluster.members import yes_or_no
from respkv.coordinator.batches import ReadBatch, WriteBatch
from respkv.engine.context import Context
from respkv.ids import NodeId
from respkv.placement.planning import wanted_counts
from respkv.placement.ring import BOTH
from respkv.repair.rebalancing.moving import progress_of
from respkv.versions.records import newest_stamp_of


def cluster_fields(context: Context) -> dict[str, Any]:
    return {"handoff": yes_or_no(context.settings.hinted_handoff), "resize": describe_resize(context)}


def _replica_counts(context: Context) -> tuple[int, int]:
    """Return how many replicas a partition has, and how many it is to have."""
    ring, factor = context.cluster.ring, context.settings.replication_factor

    def count() -> tuple[int, int]:
        return (ring.replica_count, sum(wanted_counts(ring.members, factor).values())) if ring.epoch else (0, 0)

    counts: tuple[int, int] = context.cached("replica counts", (ring, factor), count)
    return counts


def describe_resize(context: Context) -> dict[str, int | str] | None:
    """Describe the change of N that is due or under way."""
    ring, (present, wanted) = context.cluster.ring, _replica_counts(context)
    if present == wanted:
        return None
    done = sum(resize_of(context, node) == DONE for node in ring.active)
    stage = "switched" if ring.stage == BOTH else "preparing"
    return {"from": present, "to": wanted, "stage": stage, "done": f"{done}/{len(ring.active)}"}


def resize_of(context: Context, node: NodeId) -> str:
    """Return a node's progress in this stage of a change of N: a percentage, `done`, or "" if N is not changing."""
    ring, (present, wanted) = context.cluster.ring, _replica_counts(context)
    if present == wanted:
        return ""
    if ring.stage and node not in ring.newcomers:
        return DONE
    return str(progress_of(context.membership.application_value(node, MOVES), ring.epoch) or 0)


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
