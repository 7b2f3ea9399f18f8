"""Keyspace notifications: messages about what commands do to keys (`notify-keyspace-events`). Pure.

The leader of a key runs the commands on it, and publishes their events once the changes have a quorum. Subscribers on
all nodes get them. While notifications are on, every write runs on the leader, even a plain SET.

A key expires in every region, so only the first live one publishes `expired`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from respkv.config.directive import USUAL_EVENTS
from respkv.config.settings import Settings
from respkv.coordinator.route_table import RouteTable
from respkv.databases import database_of, is_linearizable, shown
from respkv.keyspace import hashes
from respkv.keyspace.events import CALLED, Event, Message
from respkv.keyspace.keyspace import Keyspace, Run
from respkv.pubsub.messages import Messages
from respkv.pubsub.subscriptions import CHANNEL

EXPIRED: Final = b"@EXPIRED"
"""The internal command that removes a key that has expired."""
NO_EVENT: Final = ""

_CLASSES: Final = {
    "g": "del expire persist rename_from rename_to move_from move_to copy_to restore",
    "$": "set append setrange incrby incrbyfloat setbit pfadd",
    "l": "lpush rpush lpop rpop linsert lset lrem ltrim sortstore",
    "s": "sadd srem spop sinterstore sunionstore sdiffstore",
    "h": "hset hincrby hincrbyfloat hdel hexpire hpersist hexpired",
    "z": "zadd zincr zrem zpopmin zpopmax zremrangebyscore zremrangebyrank zremrangebylex "
    "zunionstore zinterstore zdiffstore zrangestore geosearchstore georadiusstore",
    "t": "xadd xdel xtrim xsetid xgroup-create xgroup-destroy xgroup-setid xgroup-createconsumer xgroup-delconsumer",
    "x": "expired",
    "e": "evicted",
    "n": "new",
}
CLASS_OF: Final = {event: letter for letter, events in _CLASSES.items() for event in events.split()}
_REPLACING: Final = frozenset(("rename_to", "copy_to", "move_to", "restore"))
"""A key with such an event is `new` even if it existed, and that comes before all other events of the command."""


@dataclass(frozen=True, slots=True)
class KeyEvents:
    """The events that a command declares. It also has `new` for a key that it creates, and `del` for one it removes."""

    names: str | Callable[[list[bytes]], str]
    """The event, or two: one for the first key and one for all others. Commas join several events of one key.

    A function is given the words of the command.
    """
    names_before: Callable[[Keyspace, list[bytes]], str] | None = None
    """Replaces `names` if they depend on what the key held before the command."""
    is_reversed: bool = False
    """Whether the second key has its event first."""
    omits_del: bool = False
    """Whether a key that is gone afterwards has no event `del`."""
    only_del: bool = False
    """Whether a key that is gone afterwards has only the event `del`."""
    even_unchanged: bool = False
    """Whether the first key has its event whenever it exists."""
    unless_reply: bytes | None = None
    """The reply that tells that elements only got new versions, which no client sees."""
    state: Callable[[Keyspace, list[bytes]], object] | None = None
    """Returns what clients see of the key. There is no event if the command leaves that as it was."""
    repeats: bool = False
    """Whether a key that is named twice has its events twice."""


_EXPIRY: Final = KeyEvents("expired", omits_del=True)


class Notifications:
    """Finds the events of commands, and publishes those of the chosen classes."""

    def __init__(
        self,
        messages: Messages,
        *,
        show_line: Callable[[bytes], None],
        events_of: Callable[[list[bytes]], KeyEvents | None],
    ) -> None:
        """`show_line` sends a line to the clients that use MONITOR. `events_of` looks a command up in the table."""
        self._events_of = events_of
        self._messages = messages
        self._show_line = show_line
        self._flags = ""
        self._is_first_region = True

    def use_routes(self, table: RouteTable) -> None:
        self._is_first_region = table.is_first_region

    def apply_settings(self, settings: Settings) -> None:
        """Take over `notify-keyspace-events`."""
        self._flags = settings.notify_keyspace_events.replace("A", USUAL_EVENTS)

    @property
    def is_on(self) -> bool:
        return not {"K", "E"}.isdisjoint(self._flags)

    def publish(self, events: Iterable[Event | Message]) -> None:
        """Publish events and messages whose changes have a quorum."""
        flags, publish = self._flags, self._messages.publish
        for each in events:
            if len(each) == 3:
                publish(*each)
                continue
            event, key = each
            if event == CALLED:
                self._show_line(key)
            elif CLASS_OF[event] in flags and (event != "expired" or self._is_first_region or is_linearizable(key)):
                if "K" in flags:
                    publish(CHANNEL, b"__keyspace@%d__:%b" % (database_of(key), shown(key)), event.encode())
                if "E" in flags:
                    publish(CHANNEL, b"__keyevent@%d__:%b" % (database_of(key), event.encode()), shown(key))

    def watch(self, run: Run, db: Keyspace, words: list[bytes], names: list[bytes]) -> bytes:
        """Run a command, and add its events to those of the keyspace. `names` are its keys."""
        declared = _EXPIRY if words[0] == EXPIRED else self._events_of(words)
        if declared is None:
            # The commands inside it are watched one by one.
            return run(db, words)
        before = {key: db.exists(key) for key in names}
        ended = {key: _end_of(db, key) for key in names if not before[key]} if declared is not _EXPIRY else {}
        named = declared.names if declared.names_before is None else declared.names_before(db, words)
        state = None if declared.state is None else declared.state(db, words)
        pairs_count, events_count = len(db.pairs), len(db.events)
        reply = run(db, words)
        changed = db.changed_since(pairs_count)
        db.end()
        if declared.even_unchanged and before[names[0]]:
            changed.add(names[0])
        if (
            not changed
            or reply == declared.unless_reply
            or (declared.state is not None and state == declared.state(db, words))
        ):
            return reply
        # The command has added some events itself. They come last, unless it has overwritten expired fields.
        further = db.events[events_count:]
        del db.events[events_count:]
        events = (named if isinstance(named, str) else named(words)).split(" ")
        found = [(key, events[min(place, len(events) - 1)]) for place, key in enumerate(names)]
        done: set[tuple[bytes, str]] = set()
        for key, event in found[::-1] if declared.is_reversed else found:
            if key not in changed:
                continue
            exists = db.exists(key)
            if (key, event) not in done:
                done.add((key, event))
                first = ended.get(key) or [each for each in further if each == ("hexpired", key)][:1]
                if exists and (not before[key] or event in _REPLACING):
                    first.append(("new", key))
                start = events_count if event in _REPLACING else len(db.events)
                db.events[start:start] = first
            elif not (declared.repeats and exists):
                continue
            db.events += _events_on(declared, key, event, exists=exists)
        db.events += [each for each in further if each[0] != "hexpired"]
        return reply


def _end_of(db: Keyspace, key: bytes) -> list[Event | Message]:
    """Return the events that are still due for a key that does not exist."""
    if db.has_expired(key):
        return [("expired", key)]
    return [("hexpired", key), ("del", key)] if hashes.has_only_expired_fields(db, key) else []


def _events_on(declared: KeyEvents, key: bytes, event: str, *, exists: bool) -> Iterator[Event]:
    has_only_del = not exists and (event == "expire" or declared.only_del)
    if event not in {NO_EVENT, "del"} and not has_only_del:
        for name in event.split(","):
            yield name, key
    if not exists and not declared.omits_del:
        yield "del", key
