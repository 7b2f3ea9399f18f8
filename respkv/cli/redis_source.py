"""Reads the keys of one server: a Redis, or a node of respkv.

Values travel in batches, with DUMP. Large collections travel in pieces, because such long commands would hold up both
sides. Only a list that changes meanwhile is read at once.

Rule: A value and its expiry belong to the same moment. A lock that is taken between two commands would otherwise never
expire.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import redis
from redis.exceptions import AskError

from respkv.cli.connection import UnreachableError
from respkv.cli.redis_node import COUNT_MAX, Command, RedisNode, batched, is_unknown
from respkv.cli.tally import ONLY_NEWEST, Tally
from respkv.config.quoting import printable
from respkv.datatypes.dumps import rereading_for
from respkv.datatypes.kinds.base import Kind, Pieces, Rereading
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb.encoding import sealed
from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX
from respkv.errors import ClientError, RespkvError
from respkv.placement.slots import key_slot

SCAN_COUNT: Final = 500
UNKNOWN_BYTES: Final = 256 << 10
"""The assumed size of a value if the server has no MEMORY USAGE."""
PIECE_BYTES: Final = 1 << 20
BATCH_BYTES_MAX: Final = 4 << 20
"""A batch ends when its values take this much memory. A collection that takes more travels in pieces."""
READS_MAX: Final = 20
"""How often a key is read that gains or loses its expiry each time."""
NO_EXPIRY, MISSING = -1, -2
"""What PTTL and similar commands return instead of a time."""
_SCRIPT: Final = b"return {redis.call(ARGV[1], KEYS[1]), redis.call('DUMP', KEYS[1])}"
_EXACT_IN_LUA: Final = range(MISSING, 1 << 53)


class LeftOutError(RespkvError):
    """A collection cannot be copied whole. The text is the reason."""


class Item(NamedTuple):
    """A key on its way."""

    key: bytes
    expiry: int
    """In milliseconds, as RESTORE takes it: 0 if the key does not expire."""
    payload: bytes
    """What DUMP returns."""


class Large(NamedTuple):
    """A collection that travels in pieces. Reading its elements or its expiry may raise LeftOutError."""

    key: bytes
    pieces: Pieces[Any]
    elements: Iterable[tuple[bytes, ...]]
    """As `pieces` describes them. A scan may return one twice."""
    expiry: Callable[[], int | None]
    """To be called after the last element. None means that the key is gone, so the elements are only a part of it."""


class KeyReader:
    """Reads the keys of a server, and notes those that it cannot read."""

    def __init__(self, node: RedisNode, tally: Tally, *, expiry: bytes) -> None:
        """`expiry` is PTTL, or PEXPIRETIME, which old servers lack."""
        self._node = node
        self._tally = tally
        self._expiry_verb = expiry
        self._runs_scripts = True
        (policies,) = node.ask([b"CONFIG", b"GET", b"conflict-resolution*"])
        self._keeps_siblings = isinstance(policies, list) and b"siblings" in b" ".join(policies).split()

    def read(self, match: str | None, slots: Container[int] | None) -> Iterator[list[Item | Large]]:
        """Yield the keys in batches that fit into memory: all, or those of some slots."""
        for found in scan_names(self._node, (match or "*").encode("utf-8", "surrogateescape")):
            yield from self.read_keys(found if slots is None else [key for key in found if key_slot(key) in slots])

    def read_keys(self, keys: list[bytes]) -> Iterator[list[Item | Large]]:
        """Yield those of some keys that exist, in batches that fit into memory."""
        sizes: dict[bytes, int] = {}
        for key, size in zip(keys, self._sizes_of(keys), strict=True):
            if size > BATCH_BYTES_MAX and (large := self._large(key, size)) is not None:
                yield [large]
            elif size > BATCH_BYTES_MAX and (item := self._in_chunks(key)) is not None:
                yield [item]
            else:
                sizes[key] = size
        for batch in batched(sizes, sizes.__getitem__, BATCH_BYTES_MAX):
            small = [key for key in batch if sizes[key] <= PIECE_BYTES]
            items = self._dump_in_scripts(small) if self._runs_scripts else {}
            others = self._between_expiries([key for key in batch if key not in items], b"DUMP")
            yield self._readable([*filter(None, items.values()), *others])
            if self._keeps_siblings:
                self._note_siblings(batch)

    def read_in_pieces(self, key: bytes) -> Large | None:
        """Return a collection of any size, or None if the key is missing or has another type."""
        return self._large(key, max(*self._sizes_of([key]), 1))

    def _sizes_of(self, keys: list[bytes]) -> list[int]:
        usages = self._node.ask(*[[b"MEMORY", b"USAGE", key] for key in keys])
        return [UNKNOWN_BYTES if isinstance(usage, Exception) else usage or 0 for usage in usages]

    # --- whole values

    def _dump_in_scripts(self, keys: list[bytes]) -> dict[bytes, Item | None]:
        """Read each key atomically.

        None means that it is gone. Keys for which the script has failed are missing in the result.
        """
        items: dict[bytes, Item | None] = {}
        for key, reply in zip(
            keys, self._node.ask(*[[b"EVAL_RO", _SCRIPT, b"1", key, self._expiry_verb] for key in keys]), strict=True
        ):
            if isinstance(reply, Exception):
                # The error names the command if the server is older than 7.0, or the user may not run it.
                self._runs_scripts &= "eval_ro" not in str(reply).lower()
            elif reply[0] in _EXACT_IN_LUA:
                items[key] = (
                    None if reply[0] == MISSING or reply[1] is None else Item(key, expiry_of(reply[0]), reply[1])
                )
        return items

    def _readable(self, items: list[Item]) -> list[Item | Large]:
        """Read the values again whose payloads have a version that respkv does not know, if their type has a way."""
        found: list[Item | Large] = []
        again: dict[Rereading, list[bytes]] = {}
        for item in items:
            if (way := rereading_for(item.payload)) is None:
                found.append(item)
            else:
                again.setdefault(way, []).append(item.key)
        for way, keys in again.items():
            read = self._between_expiries(keys, way.verb)
            found += [item._replace(payload=sealed(way.dump(item.payload))) for item in read]
        return found

    def _between_expiries(self, keys: list[bytes], reading: bytes) -> Iterator[Item]:
        """Read the expiry before and after each value, and again if the key has gained or lost it meanwhile."""
        verbs = (self._expiry_verb, reading, self._expiry_verb)
        for _ in range(READS_MAX):
            if not keys:
                return
            replies = self._node.ask(*[[verb, key] for key in keys for verb in verbs], together=len(verbs))
            changed: list[bytes] = []
            for key, before, payload, after in zip(keys, replies[::3], replies[1::3], replies[2::3], strict=True):
                if errors := [reply for reply in (payload, before, after) if isinstance(reply, Exception)]:
                    if not _has_moved_on(errors[0]):
                        self._tally.fail(key, self._answered(errors[0]))
                elif payload is None or after == MISSING:
                    continue
                elif before == after or min(before, after) >= 0:
                    yield Item(key, expiry_of(after), payload)
                else:
                    changed.append(key)
            keys = changed
        for key in keys:
            self._tally.fail(key, "its expiry changed whenever it was read")

    def _note_siblings(self, keys: list[bytes]) -> None:
        """Name the strings of respkv that have concurrent values, because DUMP only returns the newest.

        Other types answer WRONGTYPE.
        """
        for key, reply in zip(keys, self._node.ask(*[[b"RESPKV", b"SIBLINGS", key] for key in keys]), strict=True):
            if isinstance(reply, Exception):
                if not str(reply).startswith("WRONGTYPE"):
                    self._tally.fail_in_part(key, f"it may have concurrent values, and {self._answered(reply)}")
            elif len(set(reply[1])) > 1:
                self._tally.fail_in_part(key, ONLY_NEWEST)

    # --- pieces

    def _kind_of(self, key: bytes) -> Kind[Any, Any] | None:
        (name,) = self._node.ask([b"TYPE", key])
        return KINDS.visible.get(KINDS.named(name)) if isinstance(name, bytes) else None

    def _in_chunks(self, key: bytes) -> Item | None:
        """Read a large value with the commands of its type. If that fails, DUMP is tried, which also says why."""
        kind = self._kind_of(key)
        with suppress(AskError, LeftOutError, ClientError):
            body = None if kind is None else kind.dump_in_chunks(key, self._need)
            if body is not None and (expiry := self._last_expiry(key)) is not None:
                return Item(key, expiry, sealed(body))
        return None

    def _large(self, key: bytes, size: int) -> Large | None:
        kind = self._kind_of(key)
        if kind is None or kind.pieces is None:
            return None
        return Large(key, kind.pieces, self._elements(key, size, kind.pieces), partial(self._last_expiry, key))

    def _elements(self, key: bytes, size: int, pieces: Pieces[Any]) -> Iterator[tuple[bytes, ...]]:
        with suppress(AskError):  # The key has moved on, and `_last_expiry` will say that it is gone.
            count = min(max(PIECE_BYTES * self._need(pieces.measure, key) // size, 1), COUNT_MAX)
            if pieces.scan == b"LRANGE":
                yield from zip(self._list(key, count))
                return
            for words in _scan(self._need, [pieces.scan, key], b"COUNT", count):
                found = list(zip(*[iter(words)] * pieces.words_count, strict=True))
                yield from self._with_expiries(key, found) if pieces.scan == b"HSCAN" and found else found

    def _with_expiries(self, key: bytes, pairs: list[tuple[bytes, ...]]) -> Iterator[tuple[bytes, ...]]:
        """Yield the fields of a hash that still exist, with their expiry, which HSCAN does not tell."""
        names = [name for name, _ in pairs]
        (reply,) = self._node.ask(_asking_expiries(key, names))
        if is_unknown(reply) or set(self._checked(reply)) == {NO_EXPIRY}:
            yield from pairs
            return
        # The values are read again, between two looks at their expiry.
        for _ in range(READS_MAX):
            asking = _asking_expiries(key, names)
            replies = self._node.ask(asking, [b"HMGET", key, *names], asking, together=3)
            changed: list[bytes] = []
            for name, before, value, after in zip(names, *map(self._checked, replies), strict=False):
                if value is None or after == MISSING:
                    continue
                if before == after or min(before, after) >= 0:
                    yield (name, value) if after == NO_EXPIRY else (name, value, b"%d" % min(after, DEADLINE_MS_MAX))
                else:
                    changed.append(name)
            if not changed:
                return
            names = changed
        raise LeftOutError("the expiry of a field changed whenever it was read")

    def _list(self, key: bytes, count: int) -> list[bytes]:
        """Return a list as it was at one moment.

        Pieces are read by index, so they only fit together if the list did not change.
        """
        try:
            with suppress(redis.RedisError), self._node.client.pipeline() as watcher:
                watcher.watch(key)
                starts = range(0, self._need(b"LLEN", key), count)
                words = [word for start in starts for word in self._need(b"LRANGE", key, start, start + count - 1)]
                # This raises WatchError if the list has changed.
                watcher.execute()
                return words
            return list(self._need(b"LRANGE", key, 0, -1))
        except (UnreachableError, LeftOutError) as error:
            advice = (
                "A long list that is in use is read at once, "
                "and may need a higher request-timeout or client-output-buffer-limit."
            )
            raise type(error)(f"cannot read the list {printable(key)}: {str(error).rstrip('.')}. {advice}") from None

    def _last_expiry(self, key: bytes) -> int | None:
        with suppress(AskError):
            reply = self._need(self._expiry_verb, key)
            return None if reply == MISSING else expiry_of(reply)
        return None

    def _need(self, *command: bytes | int) -> Any:
        """Run a command without which a collection cannot be copied."""
        return self._checked(self._node.ask(command)[0])

    def _checked(self, reply: Any) -> Any:
        if isinstance(reply, Exception):
            raise reply if _has_moved_on(reply) else LeftOutError(self._answered(reply))
        return reply

    def _answered(self, error: Exception) -> str:
        return f"{self._node.address} answered: {error}"


def scan_names(node: RedisNode, pattern: bytes) -> Iterator[list[bytes]]:
    """Yield the names that match, as SCAN returns them."""
    options: Command = [] if pattern == b"*" else [b"MATCH", pattern]
    return _scan(node.demand, [b"SCAN"], *options, b"COUNT", SCAN_COUNT)


def _scan(run: Callable[..., Any], command: Command, *options: bytes | int) -> Iterator[list[bytes]]:
    cursor: bytes | int = 0
    while cursor != b"0":
        cursor, words = run(*command, cursor, *options)
        yield words


def _asking_expiries(key: bytes, names: list[bytes]) -> Command:
    return [b"HPEXPIRETIME", key, b"FIELDS", len(names), *names]


def _has_moved_on(error: Exception) -> bool:
    """Return whether a key has left a slot that is being migrated. The node that receives the slot is read later."""
    return type(error) is AskError


def expiry_of(reply: int) -> int:
    """Return what RESTORE expects: 0 for a key that does not expire, and at least 1 for others."""
    return 0 if reply == NO_EXPIRY else max(reply, 1)
