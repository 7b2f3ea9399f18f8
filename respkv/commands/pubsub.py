"""Publishing messages, and subscribing to them. See the package `pubsub`.

On a shard port, each subscriber is counted by exactly one master, because cluster clients add up the counts:

Rule 1: A node counts its own subscribers of channels and patterns, as in Redis.
Rule 2: The master of slot 0 also counts those on the nodes that the map lacks: in other regions, or without the port.
Rule 3: The master of a shard channel's slot counts all its subscribers, as if they were connected to it.
"""

from __future__ import annotations

from collections.abc import Collection

from respkv.commands.cluster.masters import SWITCH_CHANNEL
from respkv.commands.shared.ports import master_of_name, offered_ports, slot_masters
from respkv.config.ports import SHARD
from respkv.engine.context import Request
from respkv.engine.declare import at_leader, command, container
from respkv.engine.spec import ALL, FIRST
from respkv.engine.table import wrong_subcommand
from respkv.errors import ClientError
from respkv.ids import NodeId
from respkv.keyspace.events import Message
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.host import scripts_in
from respkv.pubsub.subscriptions import CHANNEL, PATTERN, SHARD_CHANNEL
from respkv.resp.glob import PATTERN_BYTES_MAX, matches
from respkv.resp.writer import array, bulk, bulks, integer

_FLAGS = "pubsub noscript loading stale"
_PUBLISHING = "pubsub loading stale fast"
_INTROSPECTION = "pubsub loading stale"
_KINDS = {
    **dict.fromkeys((b"SUBSCRIBE", b"UNSUBSCRIBE", b"PUBLISH", b"CHANNELS", b"NUMSUB"), CHANNEL),
    **dict.fromkeys((b"PSUBSCRIBE", b"PUNSUBSCRIBE"), PATTERN),
    **dict.fromkeys((b"SSUBSCRIBE", b"SUNSUBSCRIBE", b"SPUBLISH", b"SHARDCHANNELS", b"SHARDNUMSUB"), SHARD_CHANNEL),
}
"""What each command is about."""

# --- subscribing


@command(
    "SSUBSCRIBE shardchannel ...",
    flags=_FLAGS,
    keys=ALL,
    group="pubsub",
    since="7.0.0",
    waits=True,
    channels=ALL,
    subscribes=True,
    key_flags="not_key",
)
@command(
    "PSUBSCRIBE pattern:pattern ...",
    flags=_FLAGS,
    group="pubsub",
    since="2.0.0",
    waits=True,
    channels=ALL,
    subscribes=True,
    has_patterns=True,
)
@command(
    "SUBSCRIBE channel ...", flags=_FLAGS, group="pubsub", since="2.0.0", waits=True, channels=ALL, subscribes=True
)
def subscribe(request: Request) -> bytes:
    """Has this connection receive what is published on any node to these channels, or to matches of patterns."""
    kind = _KINDS[request.words[0].upper()]
    if kind == SHARD_CHANNEL and not request.may_wait:
        raise ClientError("SSUBSCRIBE isn't allowed for a DENY BLOCKING client")
    client, names = request.connection, request.words[1:]
    if max(map(len, names)) > PATTERN_BYTES_MAX:
        raise ClientError(f"names and patterns of subscriptions have at most {PATTERN_BYTES_MAX} bytes")
    confirmations = []
    for name in names:
        request.context.subscriptions.add(client, kind, name)
        confirmations.append(_confirmation(request, kind, name))
    return b"".join(confirmations)


@command(
    "SUNSUBSCRIBE [shardchannel ...]",
    flags=_FLAGS,
    keys=ALL,
    group="pubsub",
    since="7.0.0",
    waits=True,
    subscribes=True,
    key_flags="not_key",
)
@command("PUNSUBSCRIBE [pattern:pattern ...]", flags=_FLAGS, group="pubsub", since="2.0.0", waits=True, subscribes=True)
@command("UNSUBSCRIBE [channel ...]", flags=_FLAGS, group="pubsub", since="2.0.0", waits=True, subscribes=True)
def unsubscribe(request: Request) -> bytes:
    """Ends the named subscriptions of this connection, or without names all of that kind."""
    kind = _KINDS[request.words[0].upper()]
    client = request.connection
    names: list[bytes | None] = [*request.words[1:]] or [name for each, name in client.topics if each == kind] or [None]
    confirmations = []
    for name in names:
        if name is not None:
            request.context.subscriptions.remove(client, kind, name)
        confirmations.append(_confirmation(request, kind, name))
    return b"".join(confirmations)


def _confirmation(request: Request, kind: int, name: bytes | None) -> bytes:
    """Return the reply for one channel or pattern, with the number of subscriptions that the client has now."""
    client = request.connection
    count = client.shard_channels_count if kind == SHARD_CHANNEL else len(client.topics) - client.shard_channels_count
    word = request.words[0].lower()
    parts = bulk(word) + bulk(name, request.resp) + integer(count)
    return (b">3\r\n" if request.resp == 3 else b"*3\r\n") + parts


# --- publishing


@command(
    "SPUBLISH shardchannel message",
    flags=_PUBLISHING,
    keys=FIRST,
    group="pubsub",
    since="7.0.0",
    waits=True,
    channels=FIRST,
    may_replicate=True,
    key_flags="not_key",
)
@command(
    "PUBLISH channel message",
    flags=_PUBLISHING,
    group="pubsub",
    since="2.0.0",
    waits=True,
    channels=FIRST,
    may_replicate=True,
)
def publish(request: Request) -> bytes:
    """Delivers a message at most once to a channel's subscribers on all nodes, and counts them."""
    name, channel, message = request.words
    kind = _kind_to_publish(name, channel)
    count = request.context.messages.publish(kind, channel, message)
    if uncounted := _uncounted_nodes(request, kind):
        count = request.context.subscriptions.receivers(kind, channel, without=uncounted)
    return integer(count)


@at_leader("SPUBLISH")
@at_leader("PUBLISH")
def publish_led(db: Keyspace, words: list[bytes]) -> bytes:
    """Publish a message together with the changes of a script or a transaction."""
    name, channel, message = words
    kind = _kind_to_publish(name, channel)
    db.add_event(Message(kind, channel, message))
    return integer(scripts_in(db).node.receivers(kind, channel))


def _kind_to_publish(name: bytes, channel: bytes) -> int:
    kind = _KINDS[name.upper()]
    # Clients of Sentinel connect to the address in such a message, and send their password to it.
    if channel == SWITCH_CHANNEL and kind == CHANNEL:
        raise ClientError("only nodes publish to +switch-master")
    return kind


# --- PUBSUB

container("PUBSUB", group="pubsub", since="2.8.0")


def _uncounted_nodes(request: Request, kind: int) -> Collection[NodeId]:
    """Return the other nodes whose subscribers another master counts (rules 1 and 2)."""
    context = request.context
    if kind == SHARD_CHANNEL or not request.mode.divides_subscribers:
        return ()
    is_first = slot_masters(context, request.mode)[0] == context.me
    return offered_ports(context, SHARD) if is_first else context.live.links


def _counted_names(request: Request, kind: int, names: Collection[bytes]) -> Collection[bytes]:
    """Leave out the shard channels that another master counts (rule 3)."""
    if kind != SHARD_CHANNEL or not request.mode.divides_subscribers:
        return names
    masters = slot_masters(request.context, request.mode)
    return [name for name in names if master_of_name(masters, name) == request.context.me]


def _known_names(request: Request, names: Collection[bytes]) -> Collection[bytes]:
    """Leave out the channels of keyspace events in other users' databases, because they name keys."""
    if request.client is None or not request.client.user.has_database_rules:
        return names
    return list(filter(request.client.user.may_know_of, names))


@command("PUBSUB|SHARDCHANNELS [pattern:pattern]", flags=_INTROSPECTION, since="7.0.0")
@command("PUBSUB|CHANNELS [pattern:pattern]", flags=_INTROSPECTION, since="2.8.0")
def pubsub_channels(request: Request) -> bytes:
    """Names the channels that have a subscriber on any reachable node, or only those that fit a glob."""
    subcommand, *patterns = request.words[1:]
    if len(patterns) > 1:
        raise wrong_subcommand(request.words)
    kind = _KINDS[subcommand.upper()]
    names = _counted_names(
        request, kind, request.context.subscriptions.names(kind, without=_uncounted_nodes(request, kind))
    )
    names = _known_names(request, names)
    return bulks([name for name in names if not patterns or matches(patterns[0], name)])


@command("PUBSUB|SHARDNUMSUB [shardchannel ...]", flags=_INTROSPECTION, since="7.0.0")
@command("PUBSUB|NUMSUB [channel ...]", flags=_INTROSPECTION, since="2.8.0")
def pubsub_numsub(request: Request) -> bytes:
    """Returns how many subscribers each of the channels has."""
    kind = _KINDS[request.words[1].upper()]
    subscriptions, names, uncounted = request.context.subscriptions, request.words[2:], _uncounted_nodes(request, kind)
    counted = _known_names(request, _counted_names(request, kind, names))
    counts = {name: subscriptions.count(kind, name, without=uncounted) for name in counted}
    return array([part for name in names for part in (bulk(name), integer(counts.get(name, 0)))])


@command("PUBSUB|NUMPAT", flags=_INTROSPECTION, since="2.8.0")
def pubsub_numpat(request: Request) -> bytes:
    """Tells how many different patterns the clients of all reachable nodes have given to PSUBSCRIBE."""
    return integer(len(request.context.subscriptions.names(PATTERN, without=_uncounted_nodes(request, PATTERN))))
