"""Keyspace notifications: messages about what commands do to keys (`notify-keyspace-events`). Pure.

The leader of a key runs the commands on it, and publishes their events once the changes have a quorum. Subscribers on
all nodes get them. While notifications are on, every write runs on the leader, even a plain SET.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import takewhile
from typing import Final

from respkv.config.directive import USUAL_EVENTS
from respkv.config.settings import Settings
from respkv.leader.events import CALLED, Event
from respkv.leader.keyspace import Keyspace, Run
from respkv.pubsub.messages import Message, Messages
from respkv.pubsub.subscriptions import CHANNEL
from respkv.resp.writer import ZERO
from respkv.versions.records import LIST, SORTED_SET

TAKE: Final = b"@TAKE"
EXPIRED: Final = b"@EXPIRED"
"""Internal commands with events. They remove an element that was moved to another key, and a key that has expired."""

_CLASSES: Final = {
    "g": "del expire persist rename_from rename_to copy_to restore",
    "$": "set append setrange incrby incrbyfloat setbit pfadd",
    "l": "lpush rpush lpop rpop linsert lset lrem ltrim sortstore",
    "s": "sadd srem spop sinterstore sunionstore sdiffstore",
    "h": "hset hincrby hincrbyfloat hdel",
    "z": "zadd zincr zrem zpopmin zpopmax zremrangebyscore zremrangebyrank zremrangebylex "
    "zunionstore zinterstore zdiffstore zrangestore geosearchstore georadiusstore",
    "t": "xadd xdel xtrim xsetid xgroup-create xgroup-destroy xgroup-setid xgroup-createconsumer xgroup-delconsumer",
    "x": "expired",
    "n": "new",
}
CLASS_OF: Final = {event: letter for letter, events in _CLASSES.items() for event in events.split()}
_NAMES: Final = {
    "SET SETEX PSETEX SETNX GETSET MSET MSETNX BITOP": "set",
    "INCR DECR INCRBY DECRBY": "incrby",
    "BITFIELD": "setbit",
    "PFMERGE": "pfadd",
    "DEL UNLINK GETDEL": "del",
    "EXPIRE PEXPIRE EXPIREAT PEXPIREAT": "expire",
    "RENAME RENAMENX": "rename_from rename_to",
    "COPY": "copy_to",
    "SORT": "sortstore",
    "LPUSHX": "lpush",
    "RPUSHX": "rpush",
    "BLPOP": "lpop",
    "BRPOP": "rpop",
    "RPOPLPUSH BRPOPLPUSH": "rpop lpush",
    "SMOVE": "srem sadd",
    "HMSET HSETNX": "hset",
    "ZINCRBY": "zincr",
    "BZPOPMIN": "zpopmin",
    "BZPOPMAX": "zpopmax",
    "GEOADD": "zadd",
    "GEORADIUS GEORADIUSBYMEMBER": "georadiusstore",
    "@EXPIRED": "expired",
}
"""The event of each command whose name differs from it. If there are two, the second one is for the second key."""
EVENTS: Final = {name.encode(): events.split() for names, events in _NAMES.items() for name in names.split()}
_WITHOUT_DEL: Final = frozenset((b"SET", b"SETEX", b"PSETEX", b"RENAME", b"RENAMENX", EXPIRED))
"""Commands that have no event `del`, even if they leave no key."""
_SCRIPTS: Final = frozenset((b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO", b"FCALL", b"FCALL_RO"))
_EXPIRIES: Final = frozenset((b"EX", b"PX", b"EXAT", b"PXAT"))
_ZADD_OPTIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))
_SCORING: Final = frozenset((b"ZADD", b"ZINCRBY", b"GEOADD"))
_ONLY_DEL: Final = frozenset((b"BITOP", b"SORT", b"GEORADIUS", b"GEORADIUSBYMEMBER", b"GETEX"))
"""Commands that have only the event `del` if they leave no key. The same holds for EXPIRE, and for commands whose names
end with STORE."""


_PUSHES_FIRST: Final = frozenset((b"LMOVE", b"BLMOVE", b"RPOPLPUSH", b"BRPOPLPUSH"))
"""Commands whose second key has its event first."""


class Notifications:
    """Finds the events of commands, and publishes those of the chosen classes."""

    def __init__(self, messages: Messages, *, show_line: Callable[[bytes], None]) -> None:
        """`show_line` sends a line to the clients that use MONITOR."""
        self._messages = messages
        self._show_line = show_line
        self._flags = ""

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
            elif CLASS_OF[event] in flags:
                if "K" in flags:
                    publish(CHANNEL, b"__keyspace@0__:" + key, event.encode())
                if "E" in flags:
                    publish(CHANNEL, b"__keyevent@0__:" + event.encode(), key)

    def watch(self, run: Run, db: Keyspace, words: list[bytes], names: list[bytes]) -> bytes:
        """Run a command, and add its events to those of the keyspace. `names` are its keys."""
        name = words[0].upper()
        if (name.startswith(b"@") and name not in {TAKE, EXPIRED}) or name in _SCRIPTS:
            # The commands inside it are watched one by one.
            return run(db, words)
        before = {key: db.exists(key) for key in names}
        expired = [key for key in names if not before[key] and db.has_expired(key)] if name != EXPIRED else []
        taken = _take_events(db, words) if name == TAKE else None
        scores = _scores(db, words) if name in _SCORING else []
        pairs_count, events_count = len(db.pairs), len(db.events)
        reply = run(db, words)
        changed = db.changed_since(pairs_count)
        db.end()
        if name == b"LTRIM" and before[words[1]]:
            # Redis has this event even if nothing was removed.
            changed.add(words[1])
        if not changed or (name == b"SADD" and reply == ZERO) or (name in _SCORING and scores == _scores(db, words)):
            # The members of a set that exist already only get new versions, which no client sees.
            return reply
        # The command has added some events itself, which come last.
        further = db.events[events_count:]
        del db.events[events_count:]
        events = taken or _events_of(name, words)
        found = [(key, events[min(place, len(events) - 1)]) for place, key in enumerate(names)]
        for key, event in dict.fromkeys(found[::-1] if name in _PUSHES_FIRST else found):
            if key in changed:
                if key in expired:
                    db.events.append(("expired", key))
                db.events += _events_on(name, key, event, existed=before[key], exists=db.exists(key))
                if name in {b"SETEX", b"PSETEX"} or (
                    name == b"SET" and not _EXPIRIES.isdisjoint(word.upper() for word in words[3:])
                ):
                    db.events.append(("expire", key))
        db.events += further
        return reply


def _scores(db: Keyspace, words: list[bytes]) -> list[float | None]:
    """Return the scores of the members that a command names. Its other words may be members, too, but do not change."""
    members = db.read_sorted_set(words[1]) if db.kind(words[1]) == SORTED_SET else None
    return [None if members is None else members.score(word) for word in words[2:]]


def _events_on(name: bytes, key: bytes, event: str, *, existed: bool, exists: bool) -> Iterator[Event]:
    if exists and (not existed or event in {"rename_to", "copy_to"}):
        yield "new", key
    has_only_del = not exists and (event == "expire" or name in _ONLY_DEL or name.endswith(b"STORE"))
    if event in CLASS_OF and event != "del" and not has_only_del:
        yield event, key
    if not exists and name not in _WITHOUT_DEL:
        yield "del", key


def _events_of(name: bytes, words: list[bytes]) -> list[str]:
    """Return the event for each key of a command that has changed something.

    The last one is also for all further keys.
    """
    match name:
        case b"LMOVE" | b"BLMOVE":
            return [words[3].decode().lower()[0] + "pop", words[4].decode().lower()[0] + "push"]
        case b"LMPOP" | b"BLMPOP":
            return ["lpop" if _end_of(words) == b"LEFT" else "rpop"]
        case b"ZMPOP" | b"BZMPOP":
            return ["zpopmin" if _end_of(words) == b"MIN" else "zpopmax"]
        case b"XGROUP":
            return ["xgroup-" + words[1].decode("ascii", "replace").lower()]
        case b"ZADD":
            options = takewhile(_ZADD_OPTIONS.__contains__, (word.upper() for word in words[2:]))
            return ["zincr" if b"INCR" in options else "zadd"]
        case b"GETEX":
            return ["persist" if words[-1].upper() == b"PERSIST" else "expire"]
        case _:
            return EVENTS.get(name) or [name.decode("ascii", "replace").lower()]


def _end_of(words: list[bytes]) -> bytes:
    """Return the word after the keys of LMPOP and the like, which says at which end they take elements."""
    place = 2 if words[0].upper().startswith(b"B") else 1
    return words[place + 1 + int(words[place])].upper()


def _take_events(db: Keyspace, words: list[bytes]) -> list[str]:
    """Return the event of TAKE, which depends on the type of the key, and on the end at which the element was."""
    if db.kind(words[1]) != LIST:
        return ["srem"]
    return ["lpop" if words[4] == b"LEFT" else "rpop"]
