"""The answers of replicas that were asked only for what this node lacks. Pure."""

from __future__ import annotations

from respkv.coordinator.batches import ReadBatch
from respkv.datatypes.context import context_of
from respkv.ids import NodeId
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.versions.records import ABSENT, is_identity


def completed(batch: ReadBatch, peer: NodeId, records: list[bytes], *, store: Store, unequal: dict[bytes, set[NodeId]]) -> list[bytes]:
    """Put this node's own records in the places of an answer that say SAME. Where it differs, all records of collections are whole."""
    own = batch.answers[0][1] if batch.local else [ABSENT] * len(records)
    for index, record in enumerate(records):
        if record == frames.SAME:
            continue
        key = batch.keys[index]
        if is_identity(record) or store.elements.is_divided(key):
            # A stand-in has only what it took in for others, so it usually knows less.
            if peer in batch.route.primary_set or not context_of(record).is_within(context_of(own[index])):
                unequal.setdefault(key, set()).add(peer)
            records[index] = frames.SAME
        elif is_identity(own[index]):
            whole = store.get_whole(key)
            for known in (batch.best, *(answer for _, answer in batch.answers)):
                if is_identity(known[index]):
                    known[index] = whole
    return [own[index] if record == frames.SAME else record for index, record in enumerate(records)]
