"""Make the new records of keys that keep siblings: the coordinator's part of dotted version vectors. Pure.

*Siblings* are concurrent versions of a key, and an *actor* is a node's id in their version vectors. `LocalActor` holds
this node's actor, and gives each write a version that replaces the siblings that its client has seen.

Rule 1: only a node that holds a copy of the key coordinates such a write. It merges the new version into its copy in
the same turn, so an actor never claims to have seen a version that it has not.
Rule 2: in a partition where this node has lost copies, it continues as a new actor. Under the old one, its next version
would cover writes of its own that it no longer knows (Riak's kv679). Elsewhere it keeps its actor, because each one
adds an entry to the vectors.
"""

from __future__ import annotations

import random

from respkv.config.settings import Settings
from respkv.errors import NoQuorumError, Outcome, RefusalError
from respkv.ids import new_actor
from respkv.storage.store import Store
from respkv.transport.bounds import siblings_bytes_max
from respkv.transport.turn import Turn
from respkv.versions.clock import CLOCK_AHEAD_MAX_MS, HybridClock, milliseconds
from respkv.versions.policy import ConflictPolicy
from respkv.versions.records import newest_stamp_of, restamped, siblings_in, string_tail
from respkv.versions.vectors import successor

CONTEXT_AHEAD_MAX_MS = CLOCK_AHEAD_MAX_MS // 2
"""A client's context that is further in the future is refused as forged, because it would advance every node's clock.
This is half of what other nodes accept."""


class LocalActor:
    """Holds this node's actor, its id in version vectors, and makes the new records of keys that keep siblings."""

    def __init__(self, *, actor: bytes, store: Store, clock: HybridClock, turn: Turn, rng: random.Random) -> None:
        """`rng` generates the ids for `renew_actor`."""
        self._store = store
        self._clock = clock
        self._turn = turn
        self.actor = actor
        self.string_tail = string_tail(actor)
        """What stands between the stamp and the value in the record of a plain SET."""
        self.is_written_here: list[bool] = []
        """For each partition: whether this node holds a copy that gets its writes."""
        self.policy = ConflictPolicy()
        self.siblings_max = 100
        self.bytes_max = siblings_bytes_max(64 << 20)
        """The maximum size of a record with siblings. A longer one could not be sent to the other replicas."""
        self.refused_total = 0
        """Writes that were refused because the key had too many siblings, or too long ones."""
        self.rng = rng

    def apply_settings(self, settings: Settings) -> None:
        self.policy = ConflictPolicy(settings.conflict_resolution, settings.conflict_resolution_prefix)
        self.siblings_max = settings.max_siblings
        self.bytes_max = siblings_bytes_max(settings.proto_max_bulk_len)

    def renew_actor(self) -> None:
        """Continue as a new actor, because this node no longer knows everything that the old one wrote."""
        self.actor = new_actor(self.rng)
        self.string_tail = string_tail(self.actor)

    def replaced(self, key: bytes, plain: bytes, seen: bytes | None) -> bytes:
        """Return the record that results from writing a plain record over a key's siblings. The key must be in memory.

        `seen` is what the writer has seen of the key, or None for what this node holds. Raises ClientError before any
        effect.
        """
        store, clock = self._store, self._clock
        partition = store.partition(key)
        if not self.is_written_here[partition]:
            raise NoQuorumError(
                "this node holds no copy of the key, as it sees the cluster now", outcome=Outcome.NOTHING_DONE
            )
        if store.needs_new_actor(partition):
            self.renew_actor()
        held = store.get(key)
        context = held if seen is None else seen
        newest = newest_stamp_of(context)
        if newest > clock.last and milliseconds(newest) > self._turn.wall_ms + CONTEXT_AHEAD_MAX_MS:
            raise RefusalError("invalid context: its timestamp is in the future")
        clock.absorb(max(newest, newest_stamp_of(held)))
        record = successor(held, context, restamped(plain, clock.next(), self.actor))
        # Expired siblings count as well: they stay in the record until a writer replaces them or all have expired.
        count = len(siblings_in(record))
        if count > self.siblings_max and count > len(siblings_in(held)):
            self.refused_total += 1
            raise _too_many_siblings(f"{self.siblings_max} siblings (max-siblings)")
        if len(record) > self.bytes_max and count > 1 and len(record) > len(held):
            self.refused_total += 1
            raise _too_many_siblings(f"{self.bytes_max >> 20} MB of siblings, and no more can be sent to a replica")
        return record


def _too_many_siblings(limit: str) -> RefusalError:
    """Return the error for a key that has reached a limit, such as "100 siblings (max-siblings)"."""
    return RefusalError(
        f"the key has {limit}: read it, or RESPKV RESOLVE it", outcome=Outcome.NOTHING_DONE, code="TOOMANYSIBLINGS"
    )
