"""Describes which data depends on a single machine, for RESPKV STATUS and for plans."""

from __future__ import annotations

from respkv.commands.cluster.reports import Part, Sharing
from respkv.placement.machines import can_be_mended, find_shared
from respkv.placement.ring import Machines, Ring


def describe_sharing(ring: Ring, machines: Machines) -> Sharing | None:
    """Return None if no data is known to depend on one of several machines."""
    shared = find_shared(ring, machines)
    majority = _part(ring, shared.majority)
    if not majority.ratio and not majority.databases:
        return None
    return Sharing(
        every_copy=_part(ring, shared.every_copy), majority=majority, can_be_mended=can_be_mended(ring, machines)
    )


def _part(ring: Ring, numbers: set[int]) -> Part:
    layout, size = ring.layout, ring.size
    return Part(
        ratio=sum(number < size for number in numbers) / size if ring.is_distributed else 0.0,
        databases=sorted(layout.database(layout.partitions_of_set(each).start) for each in numbers if each >= size),
    )
