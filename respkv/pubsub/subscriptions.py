"""Knows the subscribers of all nodes. Pure.

Each node tells all others how many subscribers each of its channels and patterns has: all of them when a link opens,
then the changes of each turn. A link keeps the order, so the other node knows the present numbers as long as the link
exists.

Rule 1: A client gets the confirmation of its subscription when the other nodes of its region know of it. It receives
every message that is published after that, on whichever of them. Other regions learn of it half a round trip later.
Rule 2: A node that has not yet told its subscriptions gets all messages.
Rule 3: The first tracking client of a node is announced at once, so that the link has this before its reads. A replica
that learns of it later would not report what it has changed in between.
Rule 4: The subscriptions of a *watcher*, the client of a sentinel port, are neither told nor counted. Lettuce
subscribes to all channels there, and must not get the messages of applications.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, Literal, Protocol, cast

from respkv.cluster.live_nodes import LiveNodes
from respkv.coordinator.rpc import RpcClient
from respkv.ids import NodeId
from respkv.resp.glob import matches
from respkv.transport import frames
from respkv.transport.rpc_methods import RAW, Codec, RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest

CHANNEL: Final = 0
PATTERN: Final = 1
SHARD_CHANNEL: Final = 2
TRACKING: Final = 3
"""Not a channel: the clients that use CLIENT TRACKING, all under an empty name. See `tracking`."""
KINDS: Final = (CHANNEL, PATTERN, SHARD_CHANNEL, TRACKING)
_RPC_BYTES: Final = 128 * 1024
"""About how many bytes of names one RPC has."""

Topic = tuple[int, bytes]
"""The kind, and the name of the channel or the pattern."""
Count = tuple[int, bytes, int]
"""A topic, and how many subscribers it has."""
_TOLD: Final = cast(
    "Codec[tuple[bool, list[Count]]]", packed(tuple[bool, list[tuple[Literal[0, 1, 2, 3], bytes, int]]])
)
SUBSCRIPTIONS: Final = RpcMethod("subscriptions", argument=_TOLD, answer=RAW)
"""The argument tells whether the counts replace all earlier ones, and has the counts."""


class Subscriber(Protocol):
    """What this package uses of a client."""

    resp: int
    topics: dict[Topic, None]
    """What it has subscribed to."""
    shard_channels_count: int
    """How many of these are shard channels."""
    replies_awaiting_subscription: HeldReplies | None
    """The replies that wait until other nodes know of its subscriptions."""

    @property
    def is_watcher(self) -> bool:
        """Whether the client is on a sentinel port, so that it gets no messages of applications (rule 4)."""

    def push(self, message: bytes) -> None:
        """Send a message that is no reply to a command."""

    def drain(self) -> None:
        """Send the replies that may be sent now."""


class Announcement:
    """The changes of one turn, on their way to the other nodes."""

    __slots__ = ("_left", "_waiting", "is_known")

    def __init__(self) -> None:
        self.is_known = False
        """Whether all nodes of the region that can be reached know of the changes."""
        self._left = 0
        self._waiting: list[Subscriber] = []

    def hold(self, client: Subscriber) -> None:
        """Hold back the replies of a client until the changes are known."""
        assert not self.is_known, "rule 1: a client waits for an announcement that has its change"
        if client.replies_awaiting_subscription is None:
            client.replies_awaiting_subscription = HeldReplies(self)
        elif client.replies_awaiting_subscription.announcement is self:
            return
        client.replies_awaiting_subscription.announcement = self
        self._waiting.append(client)

    def sent(self, count: int) -> None:
        """Wait for this number of answers."""
        self._left = count
        self.is_known = not count

    def answered(self, _: NodeId, __: Any) -> None:
        """A node knows the changes, or has not answered in time, or its link is closed."""
        assert self._left > 0, "rule 1: each answer counts once"
        self._left -= 1
        if not self._left:
            self.is_known = True
            for client in self._waiting:
                client.drain()


class HeldReplies:
    """Confirmations of subscriptions that other nodes do not know yet, and all later replies to the same client."""

    __slots__ = ("announcement", "parts")

    def __init__(self, announcement: Announcement) -> None:
        self.announcement = announcement
        """The latest one."""
        self.parts: deque[tuple[Announcement, list[bytes]]] = deque()
        """Replies, and the announcement that they wait for."""

    def exchange(self, replies: list[bytes]) -> list[bytes]:
        """Hold the latest replies, and return those that can be sent now."""
        parts = self.parts
        parts.append((self.announcement, replies))
        ready: list[bytes] = []
        while parts and parts[0][0].is_known:
            ready += parts.popleft()[1]
        return ready


class Subscriptions:
    """The subscribers of all nodes."""

    def __init__(
        self, *, live: LiveNodes, rpc: RpcClient, on_new_link: Callable[[], None], on_tracked: Callable[[], None]
    ) -> None:
        """`on_new_link` is called when a node that reports changed keys has opened a link to this one.

        Some of what it sent before may be lost. `on_tracked` is called when `is_tracked` has changed.
        """
        self._on_tracked = on_tracked
        self._on_new_link = on_new_link
        self._live = live
        self._rpc = rpc
        self.here: tuple[dict[bytes, dict[Any, None]], ...] = ({}, {}, {}, {})
        """For each kind: the clients of this node by channel or pattern."""
        self.watchers: tuple[dict[bytes, dict[Any, None]], ...] = ({}, {})
        """For channels and for patterns: the clients of sentinel ports, by channel or pattern."""
        self.elsewhere: dict[NodeId, tuple[dict[bytes, int], ...]] = {}
        """For each node that has told its subscriptions, and each kind: the number of subscribers by channel or
        pattern."""
        self.is_tracked = False
        """Whether any node has tracking clients."""
        self.tracking_changes_total = 0
        """How often a client of this node has begun or ended tracking, or changed its options."""
        self.checks_users = False
        """Whether keyspace events and invalidations have to be checked against the user of each client."""
        self._changed: dict[Topic, None] = {}
        self._announcement = Announcement()

    def check_users(self) -> None:
        """Begin to check, because a user has rules about databases. It never ends: a closing client keeps its user."""
        self.checks_users = True

    def add(self, client: Subscriber, kind: int, name: bytes) -> None:
        if (kind, name) not in client.topics:
            client.topics[kind, name] = None
            client.shard_channels_count += kind == SHARD_CHANNEL
            if client.is_watcher:
                self.watchers[kind].setdefault(name, {})[client] = None
                return
            self.here[kind].setdefault(name, {})[client] = None
            self._changed[kind, name] = None
            self._announcement.hold(client)

    def track(self, client: Subscriber, *, is_on: bool) -> None:
        """Add or remove a client that is told when keys change.

        Nodes report changes to each other only while there is one.
        """
        clients = self.here[TRACKING].setdefault(b"", {})
        is_first = is_on and not clients
        self.tracking_changes_total += 1
        if is_on:
            clients[client] = None
            self._announcement.hold(client)
        else:
            clients.pop(client, None)
        self._changed[TRACKING, b""] = None
        self._update_is_tracked()
        if is_first:
            self.send_collected()

    def tracking_nodes(self) -> list[NodeId]:
        nodes = [node for node, told in self.elsewhere.items() if told[TRACKING] and node in self._live.links]
        nodes.sort()
        return nodes

    def is_far(self, node: NodeId) -> bool:
        return node in self._live.far_members()

    def _update_is_tracked(self) -> None:
        is_tracked = bool(self.here[TRACKING].get(b"")) or any(told[TRACKING] for told in self.elsewhere.values())
        if is_tracked != self.is_tracked:
            self.is_tracked = is_tracked
            self._on_tracked()

    def remove(self, client: Subscriber, kind: int, name: bytes) -> None:
        if (kind, name) in client.topics:
            del client.topics[kind, name]
            client.shard_channels_count -= kind == SHARD_CHANNEL
            by_name = (self.watchers if client.is_watcher else self.here)[kind]
            del by_name[name][client]
            if not by_name[name]:
                del by_name[name]
            if not client.is_watcher:
                self._changed[kind, name] = None

    def remove_all(self, client: Subscriber) -> None:
        for kind, name in list(client.topics):
            self.remove(client, kind, name)

    def names(self, kind: int, *, without: Collection[NodeId] = ()) -> set[bytes]:
        """Return the channels or patterns that have subscribers here, or on other nodes that can be reached."""
        return set(self.here[kind]).union(*[told[kind] for told in self._told(without)])

    def count(self, kind: int, name: bytes, *, without: Collection[NodeId] = ()) -> int:
        """Return how many subscribers a channel or pattern has here, and on other nodes that can be reached."""
        return len(self.here[kind].get(name, ())) + sum(told[kind].get(name, 0) for told in self._told(without))

    def receivers(self, kind: int, channel: bytes, *, without: Collection[NodeId] = ()) -> int:
        """Return how many clients get a message on this channel, as far as this node knows."""
        count = len(self.here[kind].get(channel, ()))
        count += sum([number for node, number in self.nodes_for(kind, channel) if node not in without])
        if kind == CHANNEL:
            count += sum(
                [len(clients) for pattern, clients in list(self.here[PATTERN].items()) if matches(pattern, channel)]
            )
        return count

    def _told(self, without: Collection[NodeId]) -> list[tuple[dict[bytes, int], ...]]:
        """Return the subscriptions on the other nodes that can be reached."""
        return [
            self.elsewhere[node] for node in list(self._live.links) if node in self.elsewhere and node not in without
        ]

    def nodes_for(self, kind: int, channel: bytes) -> list[tuple[NodeId, int]]:
        """Return the nodes that need a message on this channel, and how many subscribers each has."""
        found: list[tuple[NodeId, int]] = []
        for node in self._live.links:
            told = self.elsewhere.get(node)
            if told is None:
                found.append((node, 0))
                continue
            count = told[kind].get(channel, 0)
            if kind == CHANNEL and told[PATTERN]:
                count += sum([number for pattern, number in told[PATTERN].items() if matches(pattern, channel)])
            if count:
                found.append((node, count))
        return found

    # --- telling other nodes

    def link_opened(self, peer: NodeId) -> None:
        """Tell a node all subscriptions. They replace those that it may know from an earlier process of this node."""
        counts = [(kind, name, len(clients)) for kind in KINDS for name, clients in self.here[kind].items()]
        self._tell([peer], counts, Announcement(), is_all=True)

    def send_collected(self) -> None:
        """Tell all nodes what has changed in this turn."""
        if self._changed:
            changed, self._changed = self._changed, {}
            announcement, self._announcement = self._announcement, Announcement()
            counts = [(kind, name, len(self.here[kind].get(name, ()))) for kind, name in changed]
            self._tell(sorted(self._live.links), counts, announcement, is_all=False)

    def _tell(self, peers: Sequence[NodeId], counts: list[Count], announcement: Announcement, *, is_all: bool) -> None:
        parts = frames.parts([len(name) + 8 for _, name, _ in counts], bytes_max=_RPC_BYTES)
        near, far = [node for node in peers if not self.is_far(node)], [node for node in peers if self.is_far(node)]
        announcement.sent(len(parts) * len(near))
        for part in parts:
            told = (is_all and not part.start, counts[part.start : part.stop])
            self._rpc.make(SUBSCRIPTIONS.to(near, told), announcement.answered)
            if far:
                self._rpc.make(SUBSCRIPTIONS.to(far, told), lambda _node, _answer: None)

    def rpc_handlers(self) -> list[RpcHandler]:
        return [SUBSCRIPTIONS.served_by(self._serve)]

    def _serve(self, request: RpcRequest, argument: tuple[bool, list[Count]]) -> None:
        """Note which subscriptions another node has told."""
        is_all, counts = argument
        if is_all or request.source not in self.elsewhere:
            self.elsewhere[request.source] = ({}, {}, {}, {})
            if self._live.shares_databases() or not self.is_far(request.source):
                self._on_new_link()
        told = self.elsewhere[request.source]
        for kind, name, count in counts:
            if count:
                told[kind][name] = count
            else:
                told[kind].pop(name, None)
        self._update_is_tracked()
        request.answer(b"")
