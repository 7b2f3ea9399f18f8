"""Fetches the large collections that the leader of a group lacks, while another replica leads. Pure.

No command may run on an incomplete collection, and completing one can take minutes.

Rule 1: The leader abstains (see `abstention`) if a replica that has the collection can lead instead.
Rule 2: The node leads again once it has these collections, and anti-entropy has compared it with the replicas that had
them. Otherwise each further incomplete collection would change the leader twice.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.ids import NodeId
from respkv.linearizable.abstention import LAGGING, Abstention
from respkv.repair.anti_entropy.collection_sync import CollectionSyncs
from respkv.transport.steps import Pause, Step, Steps, Until

PATIENCE_S: Final = 0.1
"""How long commands wait for a collection, if another replica could run them."""
LOOK_S: Final = 0.25
COMPARISON_S_MAX: Final = 60.0
"""How long a lagging node waits for anti-entropy before it leads again (rule 2). Anti-entropy may be turned off."""

Sources = Mapping[bytes, set[NodeId]]
"""For each collection, the replicas that have parts of it which this node lacks."""


class Lagging:
    """Fetches the collections that this node lacks in one group."""

    def __init__(self, group: int, local: LocalNode, syncs: CollectionSyncs, abstention: Abstention) -> None:
        self._home = local.store.layout.first(group)
        self._local = local
        self._turn = local.turn
        self._syncs = syncs
        self._abstention = abstention
        self._wanted: dict[bytes, set[NodeId]] = {}
        """The collections that are being fetched, one after the other, each with the replicas to fetch it from."""
        self._since = 0.0

    def complete(self, sources: Sources) -> Generator[Step, Any, bool]:
        """Fetch some collections. Returns False if commands cannot wait any longer; the fetching then goes on.

        The time limit counts from the first fetch. It does not start again for later commands, because all commands of
        the group wait behind them.
        """
        was_idle = not self._wanted
        for key, peers in sources.items():
            self._wanted.setdefault(key, set()).update(peers)
        if was_idle:
            self._since = self._turn.now
            self._local.operations.start(self._take_all())
        patience_s = PATIENCE_S if self.has_deputy(sources) else self._local.coordinator.request_timeout_s / 2
        return bool((yield Until(lambda: self._wanted.keys().isdisjoint(sources), self._since + patience_s)))

    def _take_all(self) -> Steps:
        try:
            while self._wanted:
                key = next(iter(self._wanted))
                peers, table = self._wanted[key], self._local.table
                peers &= table.usable.intersection(table.stored(self._home))
                if not peers or not table.holds[self._home]:
                    del self._wanted[key]
                elif (yield from self._syncs.sync_collection(peer := min(peers), key, gives=False)):
                    peers.discard(peer)
                else:
                    yield Pause(self._turn.now + LOOK_S)
        finally:
            self._wanted.clear()
        return b""

    def has_deputy(self, sources: Sources) -> bool:
        """Return whether a replica that has what this node lacks would lead if this node abstained."""
        local = self._local
        able = set(local.table.primaries(self._home)) & local.table.usable & set().union(*sources.values())
        return any(map(self._abstention.is_willing, able))

    def abstain(self, sources: Sources) -> None:
        """Let the next replica lead until this node has caught up. Do not call this while a frame is handled."""
        if LAGGING not in self._abstention.reasons:
            self._abstention.follow(LAGGING, applies=True)
            self._local.operations.start(self._catch_up(set().union(*sources.values())))

    def _catch_up(self, peers: set[NodeId]) -> Steps:
        turn, live = self._turn, self._local.live
        deadline, is_compared = turn.now + COMPARISON_S_MAX, False
        while self._wanted or not is_compared:
            yield Pause(turn.now + LOOK_S)
            is_compared = turn.now >= deadline or live.are_in_step([self._local.me, *(peers & live.usable())])
        self._abstention.follow(LAGGING, applies=False)
        return b""
