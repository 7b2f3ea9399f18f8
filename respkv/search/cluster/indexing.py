"""Builds the parts of this package, and connects them with the rest of a node. Pure.

`Indexing` is the node's entry point to search. It always has the catalog and the cursors, and creates its `Parts` only
when the first index is defined.

Rule: A node without an index imports neither numpy nor the stemmer. So only `_build` uses the modules that need them. A
thread imports those modules first, because the import would block the event loop for too long.
"""

from __future__ import annotations

import importlib
import math
from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from respkv.background.local_node import LocalNode
from respkv.errors import ClientError
from respkv.leader.executor import Executor
from respkv.search.cluster.catalog import Catalog, Place
from respkv.search.cluster.cursor_store import ClientConnection, CursorStore
from respkv.search.cluster.questions import FIND, GATHER, LOADING, REDUCE, STATUS, TAGS, Question
from respkv.search.cluster.slices import Slices
from respkv.transport.rpc_methods import RpcHandler
from respkv.transport.steps import RpcRequest, Step, Until

if TYPE_CHECKING:
    from respkv.search.cluster.indexes import Indexes
    from respkv.search.cluster.queries import Queries
    from respkv.search.cluster.server import IndexServer

IMPORT_S: Final = 10.0
"""How long a query waits for the import."""


class Parts(NamedTuple):
    """The objects that a node builds when its first index is defined."""

    indexes: Indexes
    server: IndexServer
    queries: Queries


class Indexing:
    """The node's entry point to search. The node calls `tick` when `next_due` has come."""

    def __init__(
        self,
        local: LocalNode,
        executor: Executor,
        *,
        run_in_thread: Callable[[Callable[[], None], Callable[[], object]], None],
        is_connected: Callable[[ClientConnection], bool],
    ) -> None:
        self._local = local
        self._executor = executor
        self._run_in_thread = run_in_thread
        self.catalog = Catalog(local)
        self.cursors = CursorStore(local, is_connected)
        self._slices = Slices(local.turn)
        self.parts: Parts | None = None
        self._started_at = local.turn.now
        self._has_begun_import = False
        self._import_problem = ""
        self._from_start: set[Place] | None = None
        """The indexes that were defined when this node started, and that it may not have built yet."""

    def follow_config(self) -> None:
        self.cursors.follow_users()
        has_changed = self.catalog.follow_config()
        if has_changed:
            self.cursors.keep_only(self.catalog.defined)
        if self._from_start is None:
            self._from_start = set(self.catalog.defined)
        if self.parts is not None:
            if has_changed:
                self.parts.indexes.follow_definitions(self.catalog.defined)
            self.parts.indexes.follow_settings()
        elif has_changed and not self._has_begun_import:
            self._has_begun_import = True
            self._run_in_thread(self._import, self._build)

    def _import(self) -> None:
        try:
            for name in ("server", "queries"):
                importlib.import_module(f"respkv.search.cluster.{name}")
        except Exception as error:
            # numpy raises RuntimeError if the processor is too old. Uncaught, that would crash every such node, and
            # again after each restart.
            self._import_problem = f"node {self._local.me[:8]} cannot search: {error}. Check its numpy and PyStemmer"

    def _build(self) -> None:
        local = self._local
        if self._import_problem:
            local.turn.events.append(("warning", self._import_problem))
            return
        from respkv.search.cluster.indexes import Indexes  # noqa: PLC0415
        from respkv.search.cluster.queries import Queries  # noqa: PLC0415
        from respkv.search.cluster.server import IndexServer  # noqa: PLC0415

        indexes = Indexes(local)
        server = IndexServer(
            local,
            indexes,
            self._slices,
            has_unsent_changes=self._executor.has_unsent_changes,
            started_at=self._started_at,
        )
        self.parts = Parts(indexes, server, Queries(local, self.catalog, self._slices))
        self.follow_routes()
        indexes.follow_definitions(self.catalog.defined)

    def follow_routes(self) -> None:
        if self.parts is not None:
            local = self._local
            led = [partition for partition, leader in enumerate(local.table.first_live) if leader == local.me]
            self.parts.indexes.follow_routes(frozenset(led))
            self.parts.server.follow_routes()

    def wait_for_queries(self) -> Generator[Step, Any, Queries]:
        """Wait for the import, and return the `Queries`. Call only while an index is defined. Raises ClientError."""
        if self.parts is None:
            yield Until(lambda: self.parts is not None or bool(self._import_problem), self._local.turn.now + IMPORT_S)
        return self._built().queries

    def _built(self) -> Parts:
        if self._import_problem:
            raise ClientError(self._import_problem)
        if self.parts is None:
            raise ClientError(f"node {self._local.me[:8]} has yet to build its indexes. Try again later", code=LOADING)
        return self.parts

    def unready(self) -> tuple[set[Place], set[Place]]:
        """Return the indexes that this node builds, and those that it has given up."""
        if self.parts is not None:
            return self.parts.indexes.building(), self.parts.indexes.lacking()
        defined = set(self.catalog.defined)
        return (set(), defined) if self._import_problem else (defined, set())

    # INFO indexes: Search indexes that are defined.
    # INFO index_aliases: Aliases of search indexes.
    # INFO indexes_building: Search indexes that this node is building.
    # INFO indexes_building_since_start: Search indexes that this node has been building since it started.
    # INFO indexes_lacking: Search indexes that this node has given up.
    # INFO index_bytes: Memory of the search indexes.
    # INFO index_backlog: Changed keys that are not indexed yet.
    def info(self) -> dict[str, int]:
        """Return the fields of INFO."""
        defined, indexes = self.catalog.defined, self.parts and self.parts.indexes
        building, lacking = self.unready()
        if self._from_start:
            self._from_start &= building
        return {
            "indexes": len(defined),
            "index_aliases": len(self.catalog.aliases),
            "indexes_building": len(building),
            "indexes_building_since_start": len(self._from_start or ()),
            "indexes_lacking": len(lacking),
            "index_bytes": self._local.store.elements.index_bytes,
            "index_backlog": indexes.backlog() if indexes else 0,
        }

    def rpc_handlers(self) -> list[RpcHandler]:
        methods = FIND, GATHER, REDUCE, STATUS, TAGS
        served = [method.served_by(partial(self._serve, method.name)) for method in methods]
        return [*served, *self.cursors.rpc_handlers()]

    def _serve(self, name: str, request: RpcRequest, question: Question) -> None:
        self._local.operations.start(self._built().server.answer(name, question), on_done=request.answer)

    def next_due(self) -> float:
        if self.parts is None:
            return math.inf
        return min(self._slices.next_due(), self.parts.indexes.next_due(), self.cursors.next_due)

    def tick(self) -> None:
        assert self.parts is not None
        if self.parts.indexes.next_due() <= self._local.turn.now:
            self.parts.indexes.tick()
        self._slices.tick()
        self.cursors.expire()
