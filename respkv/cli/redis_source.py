"""Reads keys from a running Redis or a cluster of respkv, and writes keys into a cluster. Of a Redis Cluster it reads all masters.

Values travel in groups, with DUMP and RESTORE. Large collections travel in pieces, because such long commands would hold up both sides.
Only a list that changes meanwhile is read at once.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeVar

import redis
from rich.text import Text

from respkv.cli.connection import Address, UnreachableError, connect, explained, pairs_of
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, RefusedError, print_parts
from respkv.cli.units import show_duration
from respkv.versions.records import HASH, LIST, SET, SORTED_SET

REPLY_TIMEOUT_S: Final = 60.0
PORT_DEFAULT: Final = 6379
URL_ADVICE: Final = "Put it into the URL: redis://user:password@host"
SCAN_COUNT: Final = 500
UNKNOWN_BYTES: Final = 256 << 10
"""The assumed size of a value if the server has no MEMORY USAGE."""
PIECE_BYTES: Final = 1 << 20
COUNT_MAX: Final = 1000
"""The most elements in a piece, and the most keys in a group."""
GROUP_BYTES_MAX: Final = 4 << 20
"""A group ends when its values take this much memory. A collection that takes more travels in pieces."""
REPEATS_MAX: Final = 20
REPEAT_DELAY_MAX_S: Final = 2.0
REPEATED: Final = ("BUSY", "NOQUORUM", "TIMEOUT")
"""What a cluster answers while it is overloaded or nodes are down."""
KEYS_SHOWN_MAX: Final = 3
RAISE_LIMITS: Final = "CONFIG SET proto-max-bulk-len 512mb peer-queue-limit 512mb client-query-buffer-limit 1gb request-timeout 30000"
"""Lets a node accept the longest RESTORE. Streams and strings cannot travel in pieces."""
COLLECTIONS: Final = {
    b"list": (LIST, b"LLEN", b"LRANGE"),
    b"set": (SET, b"SCARD", b"SSCAN"),
    b"hash": (HASH, b"HLEN", b"HSCAN"),
    b"zset": (SORTED_SET, b"ZCARD", b"ZSCAN"),
}
"""By the reply to TYPE: the kind, and the commands that measure it and read it in pieces."""
WRITES: Final = {LIST: b"RPUSH", SET: b"SADD", HASH: b"HSET", SORTED_SET: b"ZADD"}

Command = Sequence[bytes | int]
T = TypeVar("T")


class Large(NamedTuple):
    """A collection that travels in pieces."""

    kind: int
    elements: Iterable[tuple[bytes, ...]]
    """Each is a single word, a field with its value, or a member with the text of its score. A scan may return one twice."""


class Item(NamedTuple):
    """A key on its way."""

    key: bytes
    expiry: int
    """In milliseconds, as RESTORE takes it: 0 if the key does not expire."""
    value: bytes | Large
    """Bytes are what DUMP returns."""


class Tally:
    """Which keys were copied, and which were not."""

    def __init__(self, verb: str) -> None:
        self._verb = verb
        self._started = time.monotonic()
        self.count = 0
        self.failed: defaultdict[str, list[bytes]] = defaultdict(list)
        """By the reason."""

    def report(self, place: str, *notes: str) -> int:
        """Print the result, and return the exit code."""
        summary = f"{self.count} keys {self._verb} {place} in {show_duration(time.monotonic() - self._started)}"
        print_parts(*map(Text, [summary, *notes, *self.failures()]))
        return EXIT_PROBLEM if self.failed else EXIT_OK

    def failures(self) -> Iterator[str]:
        """Yield a line for each reason."""
        for reason, keys in self.failed.items():
            yield f"not {self._verb}: {show_keys(keys)}: {reason}"


def show_keys(keys: list[bytes]) -> str:
    shown = ", ".join(key.decode("utf-8", "backslashreplace") for key in keys[:KEYS_SHOWN_MAX])
    return f"{shown} and {len(keys) - KEYS_SHOWN_MAX} more" if len(keys) > KEYS_SHOWN_MAX else shown


def grouped(things: Iterable[T], size_of: Callable[[T], int], bytes_max: int) -> Iterator[list[T]]:
    """Divide keys or elements into groups for one round trip each."""
    group: list[T] = []
    group_bytes = 0
    for thing in things:
        group.append(thing)
        group_bytes += size_of(thing)
        if group_bytes > bytes_max or len(group) >= COUNT_MAX:
            yield group
            group, group_bytes = [], 0
    if group:
        yield group


def _may_repeat(command: Command, reply: Any) -> bool:
    """Return whether a command failed and can be repeated. An RPUSH that has timed out may have taken effect."""
    code = str(reply).partition(" ")[0] if isinstance(reply, redis.ResponseError) else ""
    return code in REPEATED and not (code == "TIMEOUT" and command[0] == b"RPUSH")


class RedisNode:
    """A server from which keys are read, or to which they are written."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._client = connect(address, timeout_s=REPLY_TIMEOUT_S)
        self._is_refusing = False
        """Whether the last request stayed refused. Then the next is not repeated, or an outage would cost half a minute per group."""

    def ask(self, *commands: Command) -> list[Any]:
        """Run commands in one round trip, and repeat those that a cluster has refused for the moment. Returns replies and errors."""
        replies = self._send(commands)
        for repeat in range(0 if self._is_refusing else REPEATS_MAX):
            places = [place for place, reply in enumerate(replies) if _may_repeat(commands[place], reply)]
            if not places:
                break
            time.sleep(min(0.05 * 2**repeat, REPEAT_DELAY_MAX_S))
            for place, reply in zip(places, self._send([commands[place] for place in places]), strict=True):
                replies[place] = reply
        self._is_refusing = any(map(_may_repeat, commands, replies))
        return replies

    def _send(self, commands: Sequence[Command]) -> list[Any]:
        with explained(self.address):
            pipeline = self._client.pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command)
            replies: list[Any] = pipeline.execute(raise_on_error=False)
        return replies

    def demand(self, *command: bytes | int) -> Any:
        """Run a command without which the copying cannot go on."""
        (reply,) = self.ask(command)
        with explained(self.address):
            if isinstance(reply, Exception):
                raise reply
        return reply

    def count(self) -> int:
        return int(self.demand(b"DBSIZE"))

    def read(self, match: str | None, tally: Tally, *, expiry: bytes) -> Iterator[list[Item]]:
        """Yield all keys in groups that fit into memory. `expiry` is PTTL, or PEXPIRETIME, which old servers lack."""
        for keys in self._scan([b"SCAN"], *([b"MATCH", match.encode()] if match else []), b"COUNT", SCAN_COUNT):
            sizes: dict[bytes, int] = {}
            for key, usage in zip(keys, self.ask(*[[b"MEMORY", b"USAGE", key] for key in keys]), strict=True):
                size = UNKNOWN_BYTES if isinstance(usage, Exception) else usage or 0
                if size > GROUP_BYTES_MAX and (verbs := COLLECTIONS.get(self.demand(b"TYPE", key))):
                    kind, measure, scan = verbs
                    count = min(max(PIECE_BYTES * self.demand(measure, key) // size, 1), COUNT_MAX)
                    # The expiry is read first. After the last piece the key may be gone, and the pieces would stay for ever.
                    yield [Item(key, _expiry(self.demand(expiry, key)), Large(kind, self._elements(scan, key, count)))]
                else:
                    sizes[key] = size
            for group in grouped(sizes, sizes.__getitem__, GROUP_BYTES_MAX):
                yield list(self._dumps(group, tally, expiry))

    def _dumps(self, keys: list[bytes], tally: Tally, expiry: bytes) -> Iterator[Item]:
        replies = self.ask(*[[verb, key] for key in keys for verb in (expiry, b"DUMP")])
        for key, expires, payload in zip(keys, replies[::2], replies[1::2], strict=True):
            if errors := [reply for reply in (payload, expires) if isinstance(reply, Exception)]:
                tally.failed[f"{self.address} answered: {errors[0]}"].append(key)
            elif payload is not None:
                yield Item(key, _expiry(expires), payload)

    def _elements(self, scan: bytes, key: bytes, count: int) -> Iterator[tuple[bytes, ...]]:
        if scan == b"LRANGE":
            yield from zip(self._list(key, count))
        else:
            for words in self._scan([scan, key], b"COUNT", count):
                yield from zip(words) if scan == b"SSCAN" else zip(words[::2], words[1::2], strict=True)

    def _list(self, key: bytes, count: int) -> list[bytes]:
        """Return a list as it was at one moment. Pieces are read by index, so they only fit together if the list did not change."""
        try:
            with suppress(redis.RedisError), self._client.pipeline() as watcher:
                watcher.watch(key)
                starts = range(0, self.demand(b"LLEN", key), count)
                words = [word for start in starts for word in self.demand(b"LRANGE", key, start, start + count - 1)]
                # This raises WatchError if the list has changed.
                watcher.execute()
                return words
            return list(self.demand(b"LRANGE", key, 0, -1))
        except UnreachableError as error:
            advice = "A long list that is in use is read at once, and may need a higher request-timeout or client-output-buffer-limit."
            raise UnreachableError(f"cannot read the list {show_keys([key])}: {str(error).rstrip('.')}. {advice}") from None

    def _scan(self, command: Command, *options: bytes | int) -> Iterator[list[bytes]]:
        cursor: bytes | int = 0
        while cursor != b"0":
            cursor, words = self.demand(*command, cursor, *options)
            yield words


class Writer:
    """Writes keys into a cluster. Every key is replaced as a whole, so it can be written again."""

    def __init__(self, cluster: RedisNode, tally: Tally, *, is_expiry_absolute: bool) -> None:
        self._cluster = cluster
        self._tally = tally
        self._is_expiry_absolute = is_expiry_absolute
        self._payload_bytes_max = int(cluster.demand(b"CONFIG", b"GET", b"proto-max-bulk-len")[1])

    def write(self, items: Iterable[Item]) -> None:
        """Write a group of keys. All but large collections take one round trip together."""
        commands: dict[bytes, Command] = {}
        for key, expiry, value in items:
            if isinstance(value, Large):
                replies = (self._cluster.ask(command)[0] for command in self._steps(key, expiry, value))
                self._count(key, next((reply for reply in replies if isinstance(reply, Exception)), b"OK"))
            elif len(value) > self._payload_bytes_max:
                advice = f"Send `{RAISE_LIMITS}` to this node, and run again (restore: with --replace)"
                self._tally.failed[f"the value is longer than proto-max-bulk-len of the cluster. {advice}"].append(key)
            else:
                commands[key] = [b"RESTORE", key, expiry, value, b"REPLACE", *([b"ABSTTL"] if self._is_expiry_absolute else [])]
        for key, reply in zip(commands, self._cluster.ask(*commands.values()), strict=True):
            self._count(key, reply)

    def _steps(self, key: bytes, expiry: int, value: Large) -> Iterator[Command]:
        began = time.monotonic()
        yield [b"DEL", key]
        for piece in grouped(value.elements, lambda element: sum(map(len, element)), PIECE_BYTES):
            words = [word for element in piece for word in element]
            # ZADD wants each score before its member.
            yield [WRITES[value.kind], key, *(reversed(words) if value.kind == SORTED_SET else words)]
        if expiry and self._is_expiry_absolute:
            yield [b"PEXPIREAT", key, expiry]
        elif expiry:
            # The time to live was read before the first piece.
            yield [b"PEXPIRE", key, max(expiry - int((time.monotonic() - began) * 1000), 1)]

    def _count(self, key: bytes, reply: Any) -> None:
        if isinstance(reply, Exception):
            is_strange = str(reply) == "Bad data format"
            self._tally.failed["respkv cannot hold values of this type" if is_strange else f"the cluster answered: {reply}"].append(key)
        else:
            self._tally.count += 1


def _expiry(reply: Any) -> int:
    """Return what RESTORE expects: 0 for a key that does not expire, and at least 1 for others."""
    return max(reply, 1) if isinstance(reply, int) and reply >= 0 else 0


def nodes_of(url: str) -> list[RedisNode]:
    """Connect to a Redis, and find the other masters if it is a Redis Cluster."""
    parse_url: Callable[[str], dict[str, Any]] = redis.connection.parse_url
    try:
        options = parse_url(url)
    except ValueError:
        # Neither the URL nor the error is shown, because both may have the password.
        text = "this is not the URL of a Redis, such as redis://user:password@10.0.0.1:6379/0. Write / in a password as %2F, and @ as %40."
        raise RefusedError(text) from None
    host, port = options.get("host", "localhost"), options.get("port", PORT_DEFAULT)
    # RESPKV_USER names a user of the cluster, not of the source.
    address = Address(host, port, options={"username": None, **options}, password_advice=URL_ADVICE)
    first = RedisNode(address)
    fields = pairs_of(first.demand(b"INFO"))
    # Every node of respkv has all keys, unless its `scan-scope` says otherwise.
    has_all = first.ask([b"CONFIG", b"GET", b"scan-scope"]) == [[b"scan-scope", b"cluster"]]
    if fields.get("cluster_enabled") == "1" and not has_all:
        masters = {(master[0].decode() or address.host, master[1]) for _, _, master, *_ in first.demand(b"CLUSTER", b"SLOTS")}
        return [RedisNode(replace(address, host=host, port=port)) for host, port in sorted(masters)]
    databases = {int(name[2:]): text for name, text in fields.items() if name[:2] == "db" and name[2:].isdigit()}
    if "db" not in options and databases.keys() - {0}:
        held = ", ".join(f"{number} ({text.partition(',')[0].partition('=')[2]} keys)" for number, text in databases.items())
        raise RefusedError(
            f"{address} has keys in these databases: {held}. respkv has only one, so name the one to copy: "
            f"redis://{address}/{min(databases)}. "
            "Copy others with --prefix, such as db1:, if their keys may have the same names."
        )
    return [first]
