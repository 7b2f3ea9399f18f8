"""Answers which keys are hot on this node, and which are large. `commands.cluster.top_keys` asks. Pure."""

from __future__ import annotations

from functools import partial
from heapq import nsmallest
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.commands.cluster.top_keys import HOT_KEYS, LARGE_KEYS, HotAnswer, HotRequest, LargeAnswer, Measured, Scope
from respkv.commands.cluster.top_reports import COUNT_MAX, SECONDS_MAX
from respkv.databases import database_of, shown
from respkv.datatypes.kinds.table import KINDS
from respkv.engine.users import User, read_user
from respkv.errors import PeerProtocolError
from respkv.keyspace.heat import Heat, HotKeys, short_name
from respkv.storage.large_keys import Size
from respkv.transport.rpc_methods import RpcHandler
from respkv.transport.steps import Pause, RpcRequest, Steps
from respkv.versions.records import VERSION_BYTES

COUNTERS_SENT: Final = 8 * COUNT_MAX
"""More than a reply lists, because the rate of a key is the sum over all nodes."""
KEYS_PER_TURN: Final = 500
"""Measuring them takes a few milliseconds."""


class TopKeys:
    """Serves the RPCs "hot-keys" and "large-keys"."""

    def __init__(self, local: LocalNode, heat: Heat) -> None:
        self._local = local
        self._heat = heat

    def rpc_handlers(self) -> list[RpcHandler]:
        return [HOT_KEYS.served_by(self._serve_hot), LARGE_KEYS.served_by(self._serve_large)]

    def _admits(self, scope: Scope, user: User | None, key: bytes) -> bool:
        local, database = self._local, database_of(key)
        if scope.database is not None and database != scope.database:
            return False
        if user is not None and not user.may_read(shown(key), database):
            return False
        placements = local.coordinator.table.whole.placements
        return scope.node is None or scope.node in placements[local.store.partition(key)].stored

    def _serve_hot(self, request: RpcRequest, wanted: HotRequest) -> None:
        if not 0 < wanted.seconds <= SECONDS_MAX:
            raise PeerProtocolError("asks to count for too long, or for no time")
        self._local.operations.start(self._count(wanted), on_done=request.answer)

    def _count(self, wanted: HotRequest) -> Steps:
        turn, admits = self._local.turn, partial(self._admits, wanted.scope, _user_of(wanted.scope))
        sketch, began = HotKeys(admits=admits, partition_of=self._local.store.partition), turn.now
        self._heat.begin(sketch)
        try:
            yield Pause(began + wanted.seconds)
        finally:
            self._heat.end(sketch)
        milliseconds = round(1000 * (turn.now - began))
        return HOT_KEYS.encode_answer(HotAnswer(sketch.hottest(COUNTERS_SENT), sketch.total, milliseconds))

    def _serve_large(self, request: RpcRequest, scope: Scope) -> None:
        self._local.operations.start(self._measure(scope), on_done=request.answer)

    def _measure(self, scope: Scope) -> Steps:
        local, user, gap = self._local, _user_of(scope), self._gap()
        store, large_keys = local.store, local.store.large_keys
        candidates = large_keys.candidates()
        found: list[tuple[bytes, Size]] = []
        # An element takes at least the bytes of its version.
        missed_bytes, missed_elements = large_keys.gate_peak_bytes, large_keys.gate_peak_bytes // VERSION_BYTES
        for start in range(0, len(candidates), KEYS_PER_TURN):
            if start:
                yield Pause(local.turn.now)
            for key in candidates[start : start + KEYS_PER_TURN]:
                if not self._admits(scope, user, key):
                    continue
                group, size = large_keys.group_of(key), large_keys.size_of(key, local.turn.wall_ms)
                partition = store.partition(key)
                if group.missed_version > store.flush_stamps[partition]:
                    missed_bytes = max(missed_bytes, group.missed_bytes)
                    missed_elements = max(missed_elements, group.missed_elements)
                if size is not None and local.replica.holds[partition]:
                    found.append((key, size))
            found = _largest(found)
        keys = [
            Measured(
                short_name(key), store.partition(key), KINDS.visible[size.kind].name, size.value_bytes, size.elements
            )
            for key, size in found
        ]
        return LARGE_KEYS.encode_answer(LargeAnswer(keys, missed_bytes, missed_elements, gap or self._gap()))

    def _gap(self) -> str:
        """Return why this node may not know its largest keys, or nothing."""
        if self._local.replica.rebuilding:
            return "it is being rebuilt"
        if self._local.store.residency.unread or self._local.store.unswept:
            return "it is still counting its keys after a start or a flush"
        return ""


def _user_of(scope: Scope) -> User | None:
    return None if scope.permissions is None else read_user(b"", scope.permissions)


def _largest(found: list[tuple[bytes, Size]]) -> list[tuple[bytes, Size]]:
    """Return the keys with the most bytes, and those with the most elements. All replicas break ties alike."""
    by_bytes = nsmallest(COUNT_MAX, found, key=lambda each: (-each[1].value_bytes, each[0]))
    by_elements = nsmallest(COUNT_MAX, found, key=lambda each: (-each[1].elements, each[0]))
    return list(dict(by_bytes + [each for each in by_elements if each[1].elements]).items())
