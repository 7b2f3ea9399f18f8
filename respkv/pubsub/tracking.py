"""Client-side caching (CLIENT TRACKING): tells clients when keys change that they have read. Pure.

Every replica reports the keys that it changes to the nodes with tracking clients, and these tell their clients.
While there are such clients, it takes the keys from the feed of its store, which has every change.

Rule 1: A replica reports a change over the same link as its answers to reads. So the report arrives after any answer
with the old value, and no cached value stays outdated.
Rule 2: An invalidation is sent after the pending replies, because one of them may have the old value.
Rule 3: If reports may be lost, because a link was broken or its queue is full, clients are told to forget everything.
Rule 4: As in Redis, keys are tracked by their names alone. A change in any database invalidates the name, except
for clients whose user may not use the key in that database.
Rule 5: A write is reported in each region when it has entered there. Only the keys of linearizable databases are
reported to other regions, because only these are read from there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from respkv.config.settings import Settings
from respkv.databases import begins_with_any, is_hidden, is_linearizable, shown
from respkv.ids import NodeId
from respkv.pubsub.subscriptions import TRACKING, Subscriptions
from respkv.resp.writer import bulk, bulks, integer, null
from respkv.storage.changes import ChangedKeys
from respkv.storage.store import Store
from respkv.transport import codec, frames
from respkv.transport.turn import Turn

CHANNEL: Final = b"__redis__:invalidate"
"""The channel whose subscribers in RESP2 get the invalidations of other connections (REDIRECT)."""
_decode_keys: Final = codec.decoder(list[bytes])
_encode: Final = msgspec.msgpack.Encoder().encode


class Mode(NamedTuple):
    """What a client has chosen with CLIENT TRACKING and CLIENT CACHING."""

    is_broadcast: bool = False
    is_optin: bool = False
    is_optout: bool = False
    is_noloop: bool = False
    is_caching: bool = False
    """Whether CLIENT CACHING makes an exception for the next command."""
    redirect: int = 0
    """The id of the client that gets the invalidations, or 0."""
    prefixes: tuple[bytes, ...] = ()
    """With BCAST, how the keys begin whose changes the client is told."""

    @property
    def remembers(self) -> bool:
        """Whether the keys that the next command reads are tracked."""
        return not self.is_broadcast and (self.is_caching if self.is_optin else not self.is_caching)


class TrackingClient(Protocol):
    """What this file uses of a client."""

    id: int
    resp: int
    topics: dict[tuple[int, bytes], None]
    tracking: Mode | None

    def push(self, message: bytes) -> None:
        """Send a message that is no reply to a command."""

    def push_behind(self, message: bytes) -> None:
        """Send it after the pending replies."""


class Tracking:
    """The keys that clients of this node may have cached."""

    def __init__(
        self, subscriptions: Subscriptions, *, store: Store, clients: Mapping[int, Any], settings: Settings, turn: Turn
    ) -> None:
        """All `clients` are `TrackingClient`s."""
        self._subscriptions = subscriptions
        self._store = store
        self._clients = clients
        self._settings = settings
        self._turn = turn
        self.readers: dict[bytes, set[int]] = {}
        """The ids of the clients that have read each key since it was last invalidated. Some may be gone."""
        self.items_count = 0
        """How many ids there are for all keys."""
        self._changed = ChangedKeys()
        """The stored names of the keys that this turn has to report."""
        self._behind: set[NodeId] = set()
        """Nodes that have missed a report."""
        self._prefixes: list[bytes] = []
        self._prefixes_as_of = 0
        """What `_broadcast_prefixes` has found, and `Subscriptions.tracking_changes_total` at that time."""

    def follow(self, client: TrackingClient, keys: Iterable[bytes], *, reads: bool, writes: bool) -> None:
        """Remember which keys a client is about to read. With NOLOOP, forget those that it is about to write."""
        mode = client.tracking
        assert mode is not None
        if reads and mode.remembers:
            self.remember(client, keys)
        elif writes and mode.is_noloop:
            for key in map(shown, keys):
                readers = self.readers.get(key, set())
                self.items_count -= client.id in readers
                readers.discard(client.id)

    def remember(self, client: TrackingClient, keys: Iterable[bytes]) -> None:
        """Tell a client of the next change of these keys."""
        for key in map(shown, keys):
            readers = self.readers.setdefault(key, set())
            self.items_count += client.id not in readers
            readers.add(client.id)
        while len(self.readers) > self._settings.tracking_table_max_keys > 0:
            self._evict(next(iter(self.readers)))

    def _evict(self, name: bytes) -> None:
        """Stop following a name. Its database is unknown, so a limited user learns it only if it has read it."""
        if not self._subscriptions.checks_users:
            self._invalidate([name])
            return
        readers = self.readers.pop(name)
        self.items_count -= len(readers)
        for client_id in readers:
            client = self._clients.get(client_id)
            if client is not None and client.tracking is not None:
                user = self._clients.get(client.tracking.redirect, client).user
                self._tell(client, None if user.has_database_rules and user != client.user else [name])

    def followed(self, client: TrackingClient, keys: Iterable[bytes]) -> list[bytes]:
        """Return the keys for whose next change the client will get an invalidation."""
        return [key for key in keys if client.id in self.readers.get(shown(key), ())]

    def end_exception(self, client: TrackingClient) -> None:
        """End the effect of CLIENT CACHING, which is for one command or a whole transaction."""
        if client.tracking is not None and client.tracking.is_caching:
            client.tracking = client.tracking._replace(is_caching=False)

    def listen(self) -> None:
        """Begin or cease to listen to the store, because the first tracking client has come or the last has gone."""
        if self._subscriptions.is_tracked:
            self._store.feed.collect_keys(self._changed)
        else:
            self._store.feed.collect_keys(None)
            self._changed = ChangedKeys()
            self.forget_all()

    def expired(self, key: bytes) -> None:
        """Report a key that has expired although its record has to stay as it is."""
        if self._subscriptions.is_tracked:
            self._changed.note_certain(key)

    def send_collected(self) -> None:
        """Report what this turn has changed on this node."""
        if not self._subscriptions.is_tracked:
            return
        if self._changed.has_flushed:
            self._changed.has_flushed = False
            self.forget_all()
        changed = _without_hidden(self._changed.take(self._store.held)) if self._changed.has_notes() else []
        if not (changed or self._behind):
            return
        self._invalidate_stored(changed)
        near: list[NodeId] = []
        far: list[NodeId] = []
        for node in self._subscriptions.tracking_nodes():
            (far if self._subscriptions.is_far(node) else near).append(node)
        if near:
            self._report(changed, near)
        if far:
            shared = [key for key in changed if is_linearizable(key)]
            self._report(shared, far if shared else [node for node in far if node in self._behind])

    def _report(self, changed: list[bytes], nodes: list[NodeId]) -> None:
        report = _encode(changed)
        for node in nodes:
            if not self._turn.make_room(node, len(report)):
                self._behind.add(node)
            elif node in self._behind:
                self._behind.discard(node)
                self._turn.post(node, frames.CHANGED, 0, _encode([]))
            elif changed and node in self._turn.messages:
                # The frame may wait for the answer to the last one. Hurrying it would make all batches smaller.
                self._turn.add(node, frames.pack_message(frames.CHANGED, 0, report))
            elif changed:
                self._turn.post(node, frames.CHANGED, 0, report)

    def receive(self, peer: NodeId, sequence: int, body: bytes) -> None:
        """Invalidate the keys that another node has changed. An empty list means that some reports were lost."""
        keys = _decode_keys(body)
        if keys:
            self._invalidate_stored(keys)
        else:
            self.forget_all()

    def forget_all(self) -> None:
        """Tell all clients that any key may have changed."""
        self.readers.clear()
        self.items_count = 0
        for client in self._subscriptions.here[TRACKING].get(b"", ()):
            self._tell(client, None)

    def tell_to_forget(self, client: TrackingClient) -> None:
        """Tell one client that any key may have changed."""
        self._tell(client, None)

    def _invalidate_stored(self, keys: list[bytes]) -> None:
        """Every write of the cluster comes here, and usually no client of this node follows its key."""
        readers, prefixes = self.readers, self._broadcast_prefixes()
        has_readers, has_prefixes = len(readers) > 0, len(prefixes) > 0
        if not (has_readers or has_prefixes):
            return
        followed: dict[bytes, None] = {}
        for key in keys:
            name = shown(key)
            if (has_readers and name in readers) or (has_prefixes and begins_with_any(name, prefixes)):
                followed[name] = None
        if followed and self._subscriptions.checks_users:
            self._invalidate_checked([key for key in keys if shown(key) in followed])
        elif followed:
            self._invalidate(list(followed))

    def _invalidate_checked(self, keys: list[bytes]) -> None:
        """Like `_invalidate`, for stored names. A client that may not be told of a key goes on following its name."""
        found: dict[int, list[bytes]] = {}
        tracking: Iterable[Any] = self._subscriptions.here[TRACKING].get(b"", ())
        listeners = [client for client in tracking if client.tracking is not None and client.tracking.is_broadcast]
        for key in keys:
            name = shown(key)
            readers = self.readers.get(name, set())
            told = {each for each in readers if each not in self._clients or self._clients[each].user.may_track(key)}
            readers -= told
            self.items_count -= len(told)
            if not readers:
                self.readers.pop(name, None)
            for client in listeners:
                if name.startswith(client.tracking.prefixes) and client.user.may_track(key):
                    told.add(client.id)
            for client_id in told:
                found.setdefault(client_id, []).append(key)
        for client_id, changed in found.items():
            client = self._clients.get(client_id)
            if client is not None and client.tracking is not None:
                # If the connection of REDIRECT may not learn the names, it still has to empty its cache.
                target = self._clients.get(client.tracking.redirect, client)
                is_allowed = target is client or all(target.user.may_track(key) for key in changed)
                self._tell(client, list(dict.fromkeys([shown(key) for key in changed])) if is_allowed else None)

    def _broadcast_prefixes(self) -> list[bytes]:
        """Return the prefixes of all clients with BCAST."""
        subscriptions = self._subscriptions
        if self._prefixes_as_of != subscriptions.tracking_changes_total:
            self._prefixes_as_of = subscriptions.tracking_changes_total
            clients: Iterable[Any] = subscriptions.here[TRACKING].get(b"", ())
            modes = [client.tracking for client in clients if client.tracking is not None]
            self._prefixes = sorted({prefix for mode in modes for prefix in mode.prefixes})
        return self._prefixes

    def _invalidate(self, keys: list[bytes]) -> None:
        found: dict[int, list[bytes]] = {}
        for key in keys:
            readers = self.readers.pop(key, set())
            self.items_count -= len(readers)
            for client_id in readers:
                found.setdefault(client_id, []).append(key)
        for client in self._subscriptions.here[TRACKING].get(b"", ()):
            mode = client.tracking
            if mode is not None and mode.is_broadcast:
                found[client.id] = [key for key in keys if key.startswith(mode.prefixes)]
        for client_id, changed in found.items():
            client = self._clients.get(client_id)
            if client is not None and changed:
                self._tell(client, changed)

    def _tell(self, client: Any, keys: list[bytes] | None) -> None:
        """Send an invalidation to a client, or to the one that it has chosen (REDIRECT).

        Without `keys`, any key may have changed.
        """
        mode = client.tracking
        if mode is None:
            return
        target = self._clients.get(mode.redirect) if mode.redirect else client
        if target is None:
            if client.resp == 3:
                client.push(b">2\r\n" + bulk(b"tracking-redir-broken") + integer(mode.redirect))
        elif target.resp == 3:
            message = b">2\r\n" + bulk(b"invalidate") + (null(3) if keys is None else bulks(keys))
            (target.push_behind if target is client else target.push)(message)
        elif mode.redirect and target.topics:
            target.push(b"*3\r\n" + bulk(b"message") + bulk(CHANNEL) + (null(2) if keys is None else bulks(keys)))


def _without_hidden(keys: list[bytes]) -> list[bytes]:
    """Leave out the records about databases, which no client can name."""
    for key in keys:
        if is_hidden(key):
            return [each for each in keys if not is_hidden(each)]
    return keys
