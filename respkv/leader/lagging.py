"""Completes the large collections that a linearizable database's leader lacks, while another replica leads. Pure.

No command may run on an incomplete collection, and completing one can take minutes. So the leader *abstains*: it
publishes that it does not want to lead the database, and all nodes follow the next replica.

Rule 1: Safety does not depend on this. The next replica takes over like any leader, and may abstain in its turn.
Rule 2: A node abstains only if a replica that has the collection can lead instead, and no live node is of a release
that ignores abstentions.
Rule 3: It leads again when it has these collections, and was compared with the replicas that had them. Otherwise each
further collection would change the leader twice.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from typing import Any, Final

from respkv.cluster import published
from respkv.ids import NodeId
from respkv.repair.collection_sync import CollectionSyncs
from respkv.repair.local_node import LocalNode
from respkv.transport.steps import Pause, Step, Steps, Until

PATIENCE_S: Final = 0.1
"""How long commands wait for a collection, if another replica could run them."""
LOOK_S: Final = 0.25
COMPARISON_S_MAX: Final = 60.0
"""How long a node waits for the comparison of rule 3. Anti-entropy may be turned off."""

Sources = Mapping[bytes, set[NodeId]]
"""For each collection, the replicas that have more of it than this node."""


class Lagging:
    """What this node lacks of one database."""

    def __init__(
        self, database: int, local: LocalNode, syncs: CollectionSyncs, *, announce: Callable[[], None]
    ) -> None:
        """`announce` applies a published abstention to the routes, and tells all nodes."""
        self._database = database
        self._home = local.store.layout.first(database)
        self._local = local
        self._turn = local.turn
        self._syncs = syncs
        self._announce = announce
        self._wanted: dict[bytes, set[NodeId]] = {}
        """The collections that are being taken, one after the other."""
        self._since = 0.0
        self._abstains = False

    def complete(self, sources: Sources) -> Generator[Step, Any, bool]:
        """Take some collections. Returns False if commands cannot wait for that; it goes on without them.

        Later commands get no time of their own, because all commands of the database wait behind them.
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
        """Return whether a replica that has more of these collections would lead if this node abstained."""
        local = self._local
        able = set(local.table.primaries(self._home)) & local.table.usable & set().union(*sources.values())
        value = local.membership.application_value
        return self._is_understood() and any(
            not value(node, published.REFUSES)
            and self._database not in published.decode_databases(value(node, published.ABSTAINS))
            for node in able
        )

    def _is_understood(self) -> bool:
        """A node that has just started may have published nothing yet."""
        value = self._local.membership.application_value
        return not any(
            value(node, published.FORMAT) is not None and value(node, published.ABSTAINS) is None
            for node in self._local.live.usable()
        )

    def abstain(self, sources: Sources) -> None:
        """Let the next replica lead until this node has caught up. Do not call this while a frame is handled."""
        if not self._abstains:
            self._publish(abstains=True, news="lacks part of a large collection, so another replica leads")
            self._local.operations.start(self._catch_up(sorted(set().union(*sources.values()))))

    def _catch_up(self, peers: list[NodeId]) -> Steps:
        turn, live = self._turn, self._local.live
        deadline = turn.now + COMPARISON_S_MAX
        while self._is_understood():
            yield Pause(turn.now + LOOK_S)
            is_compared = live.are_in_step([self._local.me, *live.usable().intersection(peers)])
            if not self._wanted and (is_compared or turn.now >= deadline):
                break
        self._publish(abstains=False, news="can again lead")
        return b""

    def _publish(self, *, abstains: bool, news: str) -> None:
        self._abstains, membership = abstains, self._local.membership
        others = published.decode_databases(membership.application_value(self._local.me, published.ABSTAINS))
        databases = others | {self._database} if abstains else others - {self._database}
        membership.publish(published.ABSTAINS, published.encode_databases(databases))
        self._turn.events.append(("notice", f"this node {news} the linearizable database {self._database}"))
        self._announce()
