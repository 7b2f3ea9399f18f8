"""When tombstones, expired records and the vectors of siblings can be deleted. Pure.

A tombstone keeps an older copy of a deleted value from coming back, so purging ("reaping") it too early undoes the
deletion. This file has the rules and the checks of single records. `reaper` runs the protocol.

Rule 1: a tombstone may be purged when all replicas have it, and when nothing older is left anywhere: no hint, no copy
on a fallback, no request in flight. This applies across all regions. Age alone is never enough: a replica that was down
for longer would bring the deleted value back.
Rule 2: this takes three steps:

    look   The leader of the partition (its first primary) asks all members. Each primary says whether it has exactly
           this record on its disk. Every member says whether it has a hint or a fallback's copy for the key.
    rest   The leader waits until messages that were sent before have arrived. A link that is silent for longer is
           closed.
    reap   All replicas delete the record if they still have exactly this one.

If a node was down during the rest, or hints were held, an old write may have become a hint since the look. Then the
look is repeated.

Rule 3: a replica that missed the last step, or lost it in a power failure, brings the tombstone back by anti-entropy.
The tombstone is then reaped again.
Rule 4: in the same way, all replicas shorten the vectors of siblings and the contexts of collections to what is still
needed. The leader shortens its own copy in the turn in which it asks the others. So its next write reaches them after
that.
Rule 5: a tombstone keeps the expiry of its key for concurrent writes. If that time is still ahead, the three steps
first only remove the expiry, and the next pass purges the tombstone. Purged at once, a tombstone that returns by rule 3
would give its expiry to the key's next life. Nodes of respkv 0.10.0 do not agree to this, and wait for the expiry.
"""

from __future__ import annotations

from typing import Final

from respkv.errors import PeerProtocolError
from respkv.storage.log_format import LOG_REAPED
from respkv.storage.store import Store
from respkv.transport.turn import Turn
from respkv.versions.clock import HybridClock, milliseconds
from respkv.versions.records import (
    FORM_AT,
    SIBLINGS,
    STAMP_BYTES,
    expiry_of,
    holds_value,
    is_collection,
    is_reapable,
    newest_stamp_of,
    pack_stamp,
    reapable_since_ms,
    siblings_in,
)
from respkv.versions.vectors import settled

KEEP: Final = 0
REAP: Final = 1
SETTLE: Final = 2
"""Shorten the vectors of siblings, or the context of a collection."""
RAISE_FLOOR: Final = 3
"""Replaces SETTLE for a collection in the last step, where SETTLE means `Collection.collapse`, which can undo a
deletion. Nodes of respkv 0.1.0 ignore this plan, and get the floor by repair."""
END_EXPIRY: Final = 4
"""Remove the future expiry of a tombstone (rule 5)."""


def plan(record: bytes, *, wall_ms: int) -> int:
    """Return what to do with a record once all replicas have it: KEEP, REAP, END_EXPIRY or SETTLE."""
    if not is_reapable(record):
        return KEEP
    if not holds_value(record):
        if _expired_at(record) <= wall_ms:
            return REAP
        # The value of a string may have expired only by the clock of another node.
        return END_EXPIRY if record[FORM_AT] != SIBLINGS and reapable_since_ms(record) <= wall_ms else KEEP
    return SETTLE if is_collection(record) or settled(record) != record else KEEP


def _expired_at(record: bytes) -> int:
    """Return when the last value of a record expired, or 0 if it was deleted."""
    if record[FORM_AT] != SIBLINGS:
        return expiry_of(record) or 0
    return max((expiry_of(part) or 0 for part in siblings_in(record)), default=0)


def is_ripe(record: bytes, *, clock: int, wall_ms: int, grace_ms: int) -> bool:
    """Return whether a record is so old that no request can still bring an older one. `clock` is the present stamp."""
    if milliseconds(clock) - milliseconds(newest_stamp_of(record)) < grace_ms:
        return False
    return holds_value(record) or not 0 <= wall_ms - _expired_at(record) < grace_ms


def stamp_above(record: bytes) -> bytes:
    """Return the stamp below which writes of this key must be refused once the record has been purged."""
    return pack_stamp(newest_stamp_of(record) + 1)


def check_reaped_stamp(below: bytes, *, clock: HybridClock) -> None:
    """Raise PeerProtocolError if another node cannot have deleted tombstones up to this stamp. It may be empty."""
    if below and (len(below) != STAMP_BYTES or int.from_bytes(below) > clock.last):
        msg = "an impossible stamp of deleted tombstones"
        raise PeerProtocolError(msg)


def raise_reaped_stamp(below: bytes, *, store: Store, turn: Turn) -> None:
    """Refuse writes of absent keys below this stamp, because the tombstones that would hide them are gone."""
    if store.raise_reaped(below):
        turn.log.append((LOG_REAPED, below))
