"""Hand over the writes that only this node may have, before it sets aside its data for a rebuild. Pure.

A node is not marked if, given its W, it may have the only copy of an acknowledged write. But the others cannot know of
a W that was lowered on this node during a network partition, by CONFIG SET or by a connection.

Rule 1: only records that were written after W was lowered are sent. Older ones may have been deleted, and their
tombstones purged. For the same reason, a record from the first seconds is sent only if it has a hint: without one, the
others may have received it.
Rule 2: the data is set aside only when all live replicas, and at least one, have logged these records. The replicas of
other regions are used only if this region has no other replica.
Rule 3: a node with an outdated directory does not know which of its records the others lack. It sends all of them, and
the replicas drop those that may have been deleted (see `coordinator.old_copies`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.background.pace import PeerBackoffs
from respkv.background.rows import Rows
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.ids import NodeId
from respkv.repair.rebalancing.giving import give_records
from respkv.repair.rebuilding.lowest_quorums import LowestQuorums
from respkv.transport.steps import Pause, Step, Steps
from respkv.versions.clock import LOGIC_BITS
from respkv.versions.records import newest_stamp_of

ROWS_PER_STEP: Final = 200
ANSWER_S: Final = 5.0
RETRY_S: Final = 1.0


class LoneWrites:
    """Sends the other replicas the records that only this node may have, once."""

    def __init__(self, local: LocalNode, quorums: LowestQuorums) -> None:
        self._local = local
        self._quorums = quorums
        self._backoff = PeerBackoffs(local.turn, ANSWER_S)
        self._is_running = self._has_sent_all = False

    def are_handed_over(self) -> bool:
        """Return whether this node, which is marked, may set aside its data. If not, begin to send the records."""
        if self._quorums.unheard_since and not self._is_running:
            self._is_running = True
            self._local.operations.start(self._hand_over(self._quorums.unheard_since), on_done=self._ended)
        # The next start sets aside the data only if the file says that this is done.
        return not self._quorums.unheard_since and self._quorums.file.is_saved

    def is_all_handed_over(self, takers: Callable[[int], list[NodeId]]) -> bool:
        """Return whether all records of an outdated directory were sent. If not, begin to send them.

        `takers` returns the nodes that receive the records of a partition.
        """
        if not self._has_sent_all and not self._is_running:
            self._is_running = True
            self._local.operations.start(self._hand_over_all(takers), on_done=self._ended)
        return self._has_sent_all

    def _ended(self, _: bytes) -> None:
        self._is_running = False

    def _hand_over(self, since: int) -> Steps:
        local, count = self._local, 0
        alone_since = since + (int(1000 * self._quorums.heard_after_s()) << LOGIC_BITS)

        def is_lone(key: bytes, record: bytes) -> bool:
            return newest_stamp_of(record) >= (since if local.hints.is_held(key) else alone_since)

        def live_replicas(partition: int) -> list[NodeId]:
            near = set(local.table.primaries(partition)) - {local.me}
            return sorted(local.live.usable().intersection(near or local.far_replicas(partition)))

        # Wait for the writes in flight, which may still become hints.
        yield Pause(local.turn.now + local.coordinator.request_timeout_s)
        for partition in local.cluster.ring.partitions:
            if not local.table.routes[partition].is_linearizable:
                count += yield from self._send_partition(partition, is_wanted=is_lone, takers=live_replicas)
        if count:
            text = f"handed over {count} keys that this node may have acknowledged alone, with a lowered write quorum"
            local.turn.events.append(("warning", text))
        self._quorums.note_handed_over()
        return b""

    def _hand_over_all(self, takers: Callable[[int], list[NodeId]]) -> Steps:
        local = self._local
        text = "the other replicas may lack some of this node's old records, so it offers them all of these first"
        local.turn.events.append(("notice", text))
        for partition in local.cluster.ring.partitions:
            # Skip the copies that this node kept as a fallback if no replica can take them. Those replicas may be
            # waiting for this node.
            if local.replica.holds[partition] or takers(partition):
                yield from self._send_partition(partition, is_wanted=lambda _key, _record: True, takers=takers)
        self._has_sent_all = True
        return b""

    def _send_partition(
        self, partition: int, *, is_wanted: Callable[[bytes, bytes], bool], takers: Callable[[int], list[NodeId]]
    ) -> Generator[Step, Any, int]:
        """Send the wanted records of a partition, and return their number.

        Retries until there is at least one taker, and all takers have the records.
        """
        local, count = self._local, 0
        next_hash: int | None = 0
        while next_hash is not None:
            rows, next_hash = yield from local.rows.fetch(partition, next_hash, ROWS_PER_STEP)
            wanted = [row for row in rows if is_wanted(*row)]
            while wanted and not (yield from self._send_to_all(takers(partition), wanted)):
                yield Pause(local.turn.now + RETRY_S)
            count += len(wanted)
            if rows:
                yield from local.background.step()
        return count

    def _send_to_all(self, nodes: list[NodeId], rows: Rows) -> Generator[Step, Any, bool]:
        try:
            for node in nodes:
                # A record that is too long for a frame stays in the directory that is set aside, and the log names it.
                yield from give_records(self._local, node, rows, self._backoff)
        except RpcFailedError, PeerProtocolError:
            return False
        return bool(nodes)
