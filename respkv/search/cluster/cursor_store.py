"""Keeps the state of cursors on several nodes of a region, so that any node can continue one. Pure.

A cursor lets a client read a long result page by page. The client may send each read to a different node, and the node
that served the last page may be down.

Rule 1: After each page, the state goes to all nodes that have a copy, and to further ones until there are `COPIES`.
Rule 2: Each read asks all live nodes, because the local copy may be outdated.
Rule 3: Saving never fails. Otherwise a read could fail after it has advanced some copies.
Rule 4: The state is only in memory. A cursor is lost if all nodes with a copy stop between two reads.
Rule 5: A node that learns of a user's deletion marks that user's copies as deleted. It keeps them until they expire,
because they overrule the copy of a node that has missed the deletion.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Generator
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from respkv.background.local_node import LocalNode
from respkv.config.shared_config import users_in
from respkv.errors import NoQuorumError, RefusalError
from respkv.ids import NodeId
from respkv.search.results import CursorCounts, Progress
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest, Step

COPIES: Final = 3
CURSOR_BYTES_MAX: Final = 16 << 20
"""The limit on the query, the position and the stored rows of one cursor."""
BYTES_MAX: Final = 128 << 20
"""The limit on all cursors of a node."""
CURSORS_MAX: Final = 10_000
ENDED_MS: Final = 30_000
"""How long a cursor is kept after its last page, in case the client has to ask for that page again."""
Rows = list[bytes]
"""Rows that were computed when the cursor was opened, each in msgpack."""


class ClientConnection(msgspec.Struct, array_like=True, frozen=True):
    """Identifies the connection of a client in the whole cluster."""

    node: NodeId
    started_wall_ms: int
    """When the node started. Each start assigns the same numbers again."""
    number: int


class Cursor(msgspec.Struct, array_like=True, kw_only=True):
    """The state of a cursor. The ID that a client gets consists of `number` and `tag`."""

    number: int
    version: int = 0
    database: int
    index: bytes
    definition_length: int
    definition_digest: int
    """The digest of the first `definition_length` words of the definition. FT.ALTER only appends words."""
    user: bytes
    words: list[bytes]
    count: int
    idle_ms: int
    has_rows: bool = False
    tag: int = 0
    progress: Progress
    """Where the page of `tag` begins."""
    asked_tag: int = -1
    asked_progress: Progress | None = None
    """Where the latest page began. The client asked for it with `asked_tag`."""
    reader: ClientConnection | None = None
    """The connection that got the latest page."""
    repeats: int = 0
    """How many times the latest page was sent again."""
    follows_ids: bool = False
    """Whether the client has sent an ID other than the first."""
    reuses_id: bool = False
    """Whether the client ignores new IDs, and keeps sending the same one."""
    is_deleted: bool = False

    @property
    def is_open(self) -> bool:
        return not (self.is_deleted or self.progress.is_done)


class _Copy(NamedTuple):
    cursor: Cursor
    rows: Rows | None
    size: int
    expires_at: float


FETCH: Final = RpcMethod("cursor-fetch", argument=packed(tuple[int, bool]), answer=packed(tuple[Cursor | None, Rows]))
"""Returns the copy of a cursor if the node has one. The argument is its number, and whether to send its rows."""
KEEP: Final = RpcMethod("cursor-keep", argument=packed(tuple[Cursor, Rows | None]), answer=packed(bool))
"""Returns whether the node has stored the copy. The rows are sent only to nodes that have no copy yet."""
IS_CONNECTED: Final = RpcMethod("cursor-reader", argument=packed(ClientConnection), answer=packed(bool))
"""Returns whether a connection to the node is still open."""


def _size_of(cursor: Cursor, rows: Rows | None) -> int:
    return 1000 + len(msgspec.msgpack.encode(cursor)) + (sum(map(len, rows)) + 40 * len(rows) if rows else 0)


class CursorStore:
    """The copies of cursors on this node, and the access to those on others."""

    def __init__(self, local: LocalNode, is_connected: Callable[[ClientConnection], bool]) -> None:
        self._local = local
        self._is_connected = is_connected
        self._users: set[bytes] = set()
        """The users that existed at the last call of `follow_users`."""
        self._copies: dict[int, _Copy] = {}
        self._bytes = 0
        self.next_due = math.inf
        """No copy expires earlier."""

    def counts(self, database: int, index: bytes) -> CursorCounts:
        self.expire()
        places = [(copy.cursor.database, copy.cursor.index) for copy in self._copies.values() if copy.cursor.is_open]
        limit = self._local.cluster.settings.search_index_cursor_limit
        return CursorCounts(len(places), places.count((database, index)), limit)

    def check_room(self, cursor: Cursor, rows: Rows | None) -> None:
        """Raise a RefusalError if this node cannot open another cursor."""
        self.expire()
        size, limit = _size_of(cursor, rows), self._local.cluster.settings.search_index_cursor_limit
        if size > CURSOR_BYTES_MAX:
            raise RefusalError(f"a cursor is limited to {CURSOR_BYTES_MAX} bytes of query and stored rows. Use LIMIT")
        place = cursor.database, cursor.index
        held = [copy.cursor for copy in self._copies.values()]
        if sum([each.is_open and (each.database, each.index) == place for each in held]) >= limit:
            raise RefusalError(
                f"Too many cursors allocated for index: the limit is {limit} (search-index-cursor-limit). "
                "Delete unused ones with FT.CURSOR DEL"
            )
        if not self._make_room(size):
            raise RefusalError(f"the cursors of a node are limited to {CURSORS_MAX}, and to {BYTES_MAX} bytes")

    def fetch(self, number: int) -> Generator[Step, Any, dict[NodeId, Cursor]]:
        """Return the copies of a cursor by node (rule 2). Raises NoQuorumError if only silent nodes can have one."""
        answers = yield from FETCH.ask([self._local.me, *self._peers()], (number, False))
        copies = {node: cursor for node, (cursor, _) in answers.good.items() if cursor}
        if not copies and answers.missing:
            raise NoQuorumError("a node that may have the cursor did not answer. Try again")
        return copies

    def fetch_rows(self, number: int, holders: list[NodeId]) -> Generator[Step, Any, Rows]:
        """Return the stored rows of a cursor. Raises NoQuorumError."""
        if (copy := self._copies.get(number)) and copy.rows:
            return copy.rows
        for node in holders:
            answer = yield from FETCH.ask_node(node, (number, True))
            if answer is not None and answer[1]:
                return answer[1]
        raise NoQuorumError("no node with the rows of the cursor has answered. Try again")

    def has_connected_reader(self, cursor: Cursor, holders: list[NodeId]) -> Generator[Step, Any, bool]:
        """Return whether the connection that got the latest page is known to be open."""
        reader = cursor.reader
        if reader is None or reader.node not in holders:
            return False
        return (yield from IS_CONNECTED.ask_node(reader.node, reader)) is True

    def save(self, cursor: Cursor, rows: Rows | None, holders: list[NodeId]) -> Generator[Step, Any]:
        """Store a new state (rules 1 and 3). `holders` are the nodes that have a copy."""
        me, peers = self._local.me, self._peers()
        start = cursor.number % max(len(peers), 1)
        others = [node for node in peers[start:] + peers[:start] if node not in holders]
        missing = COPIES - self._keep(cursor, rows)
        if known := [node for node in holders if node != me]:
            kept = yield from KEEP.ask(known, (cursor, None))
            missing -= sum(kept.good.values())
        while missing > 0 and others and not cursor.is_deleted:
            asked, others = others[:missing], others[missing:]
            kept = yield from KEEP.ask(asked, (cursor, rows))
            missing -= sum(kept.good.values())

    def keep_only(self, indexes: Container[tuple[int, bytes]]) -> None:
        """Forget the cursors of indexes that were dropped."""
        for number, copy in list(self._copies.items()):
            if (copy.cursor.database, copy.cursor.index) not in indexes:
                self._forget(number)

    def follow_users(self) -> None:
        """End the cursors of users that were deleted (rule 5)."""
        # The default user exists even if the shared config has no rules for it.
        users = {b"default", *[name.encode() for name in users_in(self._local.cluster.config)]}
        deleted, self._users = self._users - users, users
        if deleted:
            for number, copy in self._copies.items():
                if copy.cursor.user in deleted:
                    cursor = replace(copy.cursor, is_deleted=True, words=[])
                    self._copies[number] = ended = _Copy(cursor, None, _size_of(cursor, None), copy.expires_at)
                    self._bytes += ended.size - copy.size

    def expire(self) -> None:
        now = self._local.turn.now
        if now >= self.next_due:
            for number in [number for number, copy in self._copies.items() if copy.expires_at <= now]:
                self._forget(number)
            self.next_due = min([copy.expires_at for copy in self._copies.values()], default=math.inf)

    def rpc_handlers(self) -> list[RpcHandler]:
        return [
            FETCH.served_by(self._on_fetch),
            KEEP.served_by(self._on_keep),
            IS_CONNECTED.served_by(self._on_is_connected),
        ]

    def _on_fetch(self, request: RpcRequest, argument: tuple[int, bool]) -> None:
        self.expire()
        number, wants_rows = argument
        copy = self._copies.get(number)
        request.answer(FETCH.encode_answer((copy.cursor, (wants_rows and copy.rows) or []) if copy else (None, [])))

    def _on_keep(self, request: RpcRequest, argument: tuple[Cursor, Rows | None]) -> None:
        request.answer(KEEP.encode_answer(self._keep(*argument)))

    def _on_is_connected(self, request: RpcRequest, connection: ClientConnection) -> None:
        request.answer(IS_CONNECTED.encode_answer(self._is_connected(connection)))

    def _peers(self) -> list[NodeId]:
        local = self._local
        return sorted(local.live.near() - {local.me})

    def _keep(self, cursor: Cursor, rows: Rows | None) -> bool:
        if old := self._copies.get(cursor.number):
            if old.cursor.is_deleted or (old.cursor.version >= cursor.version and not cursor.is_deleted):
                return False
            rows = old.rows
            self._forget(cursor.number)
        if cursor.is_deleted:
            rows = None
        elif cursor.has_rows and rows is None:
            return False
        size = _size_of(cursor, rows)
        if not self._make_room(size):
            return False
        idle_ms = cursor.idle_ms if cursor.is_open else min(cursor.idle_ms, ENDED_MS)
        copy = self._copies[cursor.number] = _Copy(cursor, rows, size, self._local.turn.now + idle_ms / 1000)
        self._bytes += size
        self.next_due = min(self.next_due, copy.expires_at)
        return True

    def _make_room(self, size: int) -> bool:
        """Return whether another copy fits. If necessary, forget the cursors that have ended."""
        if len(self._copies) >= CURSORS_MAX or self._bytes + size > BYTES_MAX:
            for number in [number for number, copy in self._copies.items() if not copy.cursor.is_open]:
                self._forget(number)
        return len(self._copies) < CURSORS_MAX and self._bytes + size <= BYTES_MAX

    def _forget(self, number: int) -> None:
        self._bytes -= self._copies.pop(number).size
