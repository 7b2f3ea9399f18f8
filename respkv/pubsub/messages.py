"""Delivers messages to subscribers. Pure.

A client can publish on any node. `Messages` passes the message to the local subscribers and to the other nodes, and
delivers what those nodes publish.

Rule 1: A message is encoded once for all subscribers of one protocol version, and sent once to each node that has
subscribers.
Rule 2: Messages of one publisher arrive in order. Clients of this node get them at once, and another node gets all of
them over one link.
Rule 3: Nothing waits for a slow node or client. What does not fit into the queue of a link is dropped and counted, and
a client that does not read is disconnected (`client-output-buffer-limit`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Literal

import msgspec

from respkv.ids import NodeId
from respkv.pubsub.subscriptions import CHANNEL, PATTERN, SHARD_CHANNEL, Subscriber, Subscriptions
from respkv.resp.glob import matches
from respkv.resp.writer import bulk
from respkv.transport import codec, frames
from respkv.transport.bounds import MESSAGE_BYTES_MAX
from respkv.transport.turn import Turn

BACKLOG_BYTES_MAX: Final = 32 << 20
"""While more bytes wait for a node, it gets no messages. The rest of its queue is kept free for data."""
SHARED_BYTES_MIN: Final = 1024
_Batch = list[tuple[int, bytes, bytes]]
"""The messages of a turn for one node: the kind of channel, its name, and the text."""
_decode: Final = codec.decoder(list[tuple[Literal[0, 2], bytes, bytes]])
_WORDS: Final = {CHANNEL: bulk(b"message"), SHARD_CHANNEL: bulk(b"smessage")}
_PATTERN_WORD: Final = bulk(b"pmessage")
_ARRAY_HEADERS: Final = {3: b"*3\r\n", 4: b"*4\r\n"}
_PUSH_HEADERS: Final = {3: b">3\r\n", 4: b">4\r\n"}


class Messages:
    """Publishes messages, and receives those that other nodes publish."""

    def __init__(
        self, subscriptions: Subscriptions, *, turn: Turn, hears_of: Callable[[Subscriber, bytes], bool] | None
    ) -> None:
        """`hears_of` tells whether a client gets the keyspace events of a key. Without it, all do."""
        self._hears_of = hears_of
        self._subscriptions = subscriptions
        self._turn = turn
        self._outgoing: dict[NodeId, _Batch] = {}
        self.dropped_total = 0
        """Messages that did not fit into the queue of a link."""

    def publish(self, kind: int, channel: bytes, text: bytes) -> int:
        """Send a message to all subscribers. Returns how many there are, as far as this node knows."""
        subscriptions = self._subscriptions
        count = self._deliver(kind, channel, text)
        for node, others_count in subscriptions.nodes_for(kind, channel):
            self._outgoing.setdefault(node, []).append((kind, channel, text))
            count += others_count
        return count

    def _deliver(self, kind: int, channel: bytes, text: bytes) -> int:
        """Send a message to the subscribers of this node.

        A client gets it once for each of its subscriptions that match.
        """
        here = self._subscriptions.here
        clients = here[kind].get(channel)
        count = 0
        if clients:
            count = len(clients)
            _push(self._hearing(clients, kind, channel, text), 3, _WORDS[kind], bulk(channel) + bulk(text))
        if kind == CHANNEL and here[PATTERN]:
            body = b""
            for pattern, clients in here[PATTERN].items():
                if matches(pattern, channel):
                    count += len(clients)
                    body = body or bulk(channel) + bulk(text)
                    _push(self._hearing(clients, kind, channel, text), 4, _PATTERN_WORD + bulk(pattern), body)
        return count

    def _hearing(self, clients: Iterable[Subscriber], kind: int, channel: bytes, text: bytes) -> Iterable[Subscriber]:
        """Leave out the clients that may not get this keyspace event, or get it from another node."""
        if kind != CHANNEL or not channel.startswith(b"__key"):
            return clients
        if self._subscriptions.checks_users:
            sessions: Iterable[Any] = clients
            clients = [client for client in sessions if client.user.may_know_of(channel)]
        hears_of = self._hears_of
        if hears_of is None:
            return clients
        if channel.startswith(b"__keyevent@"):
            key = text
        elif channel.startswith(b"__keyspace@"):
            key = channel.partition(b":")[2]
        else:
            return clients
        return [client for client in clients if hears_of(client, key)]

    def tell_each(self, channel: bytes, text_for: Callable[[Subscriber], bytes]) -> None:
        """Send each subscriber of this node a text of its own. Other nodes get nothing.

        Watchers get it too. An empty text is not sent.
        """
        for here in (self._subscriptions.here, self._subscriptions.watchers):
            for client in here[CHANNEL].get(channel, ()):
                if text := text_for(client):
                    _push([client], 3, _WORDS[CHANNEL], bulk(channel) + bulk(text))
            for pattern, clients in here[PATTERN].items():
                for client in list(clients) if matches(pattern, channel) else []:
                    if text := text_for(client):
                        _push([client], 4, _PATTERN_WORD + bulk(pattern), bulk(channel) + bulk(text))

    def send_collected(self) -> None:
        """Send the messages of this turn to other nodes, all together for each node."""
        if self._outgoing:
            outgoing, self._outgoing = self._outgoing, {}
            for node, messages in sorted(outgoing.items()):
                self._send(node, messages)

    def _send(self, node: NodeId, messages: _Batch) -> None:
        lengths = [len(channel) + len(text) for _, channel, text in messages]
        for part in frames.parts(lengths, bytes_max=MESSAGE_BYTES_MAX):
            if self._turn.backlog.get(node, 0) <= BACKLOG_BYTES_MAX and self._turn.make_room(
                node, sum(lengths[part.start : part.stop])
            ):
                self._turn.post(node, frames.MESSAGES, 0, msgspec.msgpack.encode(messages[part.start : part.stop]))
            else:
                self.dropped_total += len(part)

    def receive(self, peer: NodeId, sequence: int, body: bytes) -> None:
        for kind, channel, text in _decode(body):
            self._deliver(kind, channel, text)


def _push(clients: Iterable[Subscriber], count: int, head: bytes, body: bytes) -> None:
    """Send an array to clients of both protocol versions.

    A long body is not copied, because it may match any number of patterns.
    """
    is_long = len(body) > SHARED_BYTES_MIN
    parts = head if is_long else head + body
    as_array = as_push = b""
    for client in clients:
        if client.resp == 3:
            as_push = as_push or _PUSH_HEADERS[count] + parts
            client.push(as_push)
        else:
            as_array = as_array or _ARRAY_HEADERS[count] + parts
            client.push(as_array)
        if is_long:
            client.push(body)
