"""Reads keys from a running Redis or a cluster of respkv, and writes keys into a cluster. Of a Redis Cluster it reads all masters."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from respkv.cli.connection import CONNECT_TIMEOUT_S, PASSWORD_ADVICE, Address, connect, explained, pairs_of
from respkv.cli.output import refuse

REPLY_TIMEOUT_S: Final = 60.0
PORT_DEFAULT: Final = 6379
URL_ADVICE: Final = "Put it into the URL: redis://user:password@host"
SCAN_COUNT: Final = 500
UNKNOWN_BYTES: Final = 256 << 10
"""The assumed size of a value if the server has no MEMORY USAGE."""
PIECE_BYTES: Final = 1 << 20
PIECE_ELEMENTS_MAX: Final = 1000
GROUP_BYTES_MAX: Final = 4 << 20
"""A group ends when its values take this much memory. A collection that takes more travels in pieces."""
REPEATS_MAX: Final = 20
REPEAT_DELAY_MAX_S: Final = 2.0
REPEATED: Final = ("BUSY", "NOQUORUM", "TIMEOUT")
"""What a cluster answers while it is overloaded or nodes are down."""

Command = Sequence[bytes | int]


class Verbs(NamedTuple):
    """How a collection is measured, read in pieces, and written."""

    length: bytes
    scan: bytes
    write: bytes


COLLECTIONS: Final = {
    b"list": Verbs(b"LLEN", b"LRANGE", b"RPUSH"),
    b"set": Verbs(b"SCARD", b"SSCAN", b"SADD"),
    b"hash": Verbs(b"HLEN", b"HSCAN", b"HSET"),
    b"zset": Verbs(b"ZCARD", b"ZSCAN", b"ZADD"),
}


def _may_repeat(command: Command, reply: Any) -> bool:
    """Return whether a command failed and can be repeated. An RPUSH that has timed out may have taken effect."""
    code = str(reply).partition(" ")[0] if isinstance(reply, redis.ResponseError) else ""
    return code in REPEATED and not (code == "TIMEOUT" and command[0] == b"RPUSH")


class RedisNode:
    """A server from which keys are read, or to which they are written."""

    def __init__(self, address: Address, options: dict[str, Any] | None = None) -> None:
        """`options` are those of a connection of redis-py, for a server that was named by a URL."""
        self.address = address
        self._advice = URL_ADVICE if options else PASSWORD_ADVICE
        self._client: Any = _connect_with(options) if options else connect(address, reply_timeout_s=REPLY_TIMEOUT_S)
        # Replies stay as the server sends them.
        self._client.response_callbacks.clear()

    def ask(self, *commands: Command) -> list[Any]:
        """Run commands in one round trip, and repeat those that a cluster has refused for the moment. Returns replies and errors."""
        replies = self._send(commands)
        for repeat in range(REPEATS_MAX):
            places = [place for place, reply in enumerate(replies) if _may_repeat(commands[place], reply)]
            if not places:
                break
            time.sleep(min(0.05 * 2**repeat, REPEAT_DELAY_MAX_S))
            for place, reply in zip(places, self._send([commands[place] for place in places]), strict=True):
                replies[place] = reply
        return replies

    def _send(self, commands: Sequence[Command]) -> list[Any]:
        with explained(self.address, advice=self._advice):
            pipeline = self._client.pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command)
            replies: list[Any] = pipeline.execute(raise_on_error=False)
        return replies

    def demand(self, *command: bytes | int) -> Any:
        """Run a command without which the copying cannot go on."""
        (reply,) = self.ask(command)
        with explained(self.address, advice=self._advice):
            if isinstance(reply, Exception):
                raise reply
        return reply

    def count(self) -> int:
        return int(self.demand(b"DBSIZE"))

    def scan(self, match: str | None) -> Iterator[list[bytes]]:
        """Return all keys in groups."""
        options = [b"MATCH", match.encode()] if match else []
        cursor: bytes | int = 0
        while cursor != b"0":
            cursor, keys = self.demand(b"SCAN", cursor, *options, b"COUNT", SCAN_COUNT)
            yield keys

    def groups(self, keys: list[bytes]) -> Iterator[tuple[list[bytes], Iterator[Command] | None]]:
        """Divide keys into groups that fit into memory. A large collection comes alone, with the commands that write it in pieces."""
        group: list[bytes] = []
        group_bytes = 0
        for key, size in zip(keys, self.sizes(keys), strict=True):
            if size > GROUP_BYTES_MAX and (pieces := self.pieces(key, size)) is not None:
                yield [key], pieces
                continue
            group.append(key)
            group_bytes += size
            if group_bytes > GROUP_BYTES_MAX:
                yield group, None
                group, group_bytes = [], 0
        yield group, None

    def sizes(self, keys: list[bytes]) -> list[int]:
        """Return about how much memory the keys take."""
        sizes = self.ask(*[[b"MEMORY", b"USAGE", key] for key in keys])
        return [UNKNOWN_BYTES if isinstance(size, Exception) else size or 0 for size in sizes]

    def dumps(self, keys: list[bytes], *, expiry: bytes = b"PTTL") -> list[tuple[int, Any]]:
        """Return for each key its expiry, and its value or an error. The value is None if the key is gone.

        `expiry` is the command for it: PTTL, or PEXPIRETIME, which old servers lack.
        """
        replies = self.ask(*[command for key in keys for command in ([expiry, key], [b"DUMP", key])])
        return list(zip(map(_expiry, replies[::2]), replies[1::2], strict=True))

    def expiry(self, key: bytes, command: bytes = b"PTTL") -> int:
        """Return when a key expires, as in `dumps`, or 0 if it does not."""
        return _expiry(self.demand(command, key))

    def pieces(self, key: bytes, size: int) -> Iterator[Command] | None:
        """Return the commands that write a collection of this size, without the key, or None for other types."""
        verbs = COLLECTIONS.get(self.demand(b"TYPE", key))
        if verbs is None:
            return None
        length = int(self.demand(verbs.length, key))
        count = min(max(PIECE_BYTES * length // size, 1), PIECE_ELEMENTS_MAX)
        return self._list_pieces(key, verbs, count) if verbs.scan == b"LRANGE" else self._scanned_pieces(key, verbs, count)

    def _list_pieces(self, key: bytes, verbs: Verbs, count: int) -> Iterator[Command]:
        start = 0
        while elements := self.demand(verbs.scan, key, start, start + count - 1):
            yield [verbs.write, *elements]
            start += count

    def _scanned_pieces(self, key: bytes, verbs: Verbs, count: int) -> Iterator[Command]:
        cursor: bytes | int = 0
        while cursor != b"0":
            cursor, elements = self.demand(verbs.scan, key, cursor, b"COUNT", count)
            if elements:
                # ZSCAN returns members before their scores, and ZADD wants them behind.
                yield [verbs.write, *(reversed(elements) if verbs.scan == b"ZSCAN" else elements)]


class Writer:
    """Writes keys into a cluster, and counts them."""

    def __init__(self, cluster: RedisNode) -> None:
        self._cluster = cluster
        self._payload_bytes_max = int(cluster.demand(b"CONFIG", b"GET", b"proto-max-bulk-len")[1])
        self.count = 0
        self.failed: defaultdict[str, list[bytes]] = defaultdict(list)
        """The keys that were not written, by the reason."""

    def write(self, values: Iterable[tuple[bytes, int, bytes]], *options: bytes) -> None:
        """Write keys with their expiry and payload in one round trip. `options` are those of RESTORE."""
        commands: dict[bytes, Command] = {}
        for key, expiry, payload in values:
            if len(payload) > self._payload_bytes_max:
                self.failed["the value is longer than proto-max-bulk-len of the cluster"].append(key)
            else:
                commands[key] = [b"RESTORE", key, expiry, payload, b"REPLACE", *options]
        for key, reply in zip(commands, self._cluster.ask(*commands.values()) if commands else [], strict=True):
            self._count(key, reply)

    def write_in_steps(self, key: bytes, commands: Iterable[Command]) -> None:
        """Write a key with several commands, up to the first that fails."""
        replies = (self._cluster.ask(command)[0] for command in commands)
        self._count(key, next((reply for reply in replies if isinstance(reply, Exception)), b"OK"))

    def _count(self, key: bytes, reply: Any) -> None:
        if isinstance(reply, Exception):
            is_strange = str(reply) == "Bad data format"
            self.failed["respkv cannot hold values of this type" if is_strange else f"the cluster answered: {reply}"].append(key)
        else:
            self.count += 1


def _expiry(reply: Any) -> int:
    """Return what RESTORE expects: 0 for a key that does not expire, and at least 1 for others."""
    return max(reply, 1) if isinstance(reply, int) and reply >= 0 else 0


def _connect_with(options: dict[str, Any]) -> redis.Redis:
    timeouts: dict[str, Any] = {
        "socket_connect_timeout": CONNECT_TIMEOUT_S,
        "socket_timeout": REPLY_TIMEOUT_S,
        "retry": Retry(NoBackoff(), 0),
    }
    return redis.Redis(connection_pool=redis.ConnectionPool(**(timeouts | options), protocol=2))


def nodes_of(url: str) -> list[RedisNode]:
    """Connect to a Redis, and find the other masters if it is a Redis Cluster."""
    parse_url: Callable[[str], dict[str, Any]] = redis.connection.parse_url
    try:
        options = parse_url(url)
    except ValueError:
        # Neither the URL nor the error is shown, because both may have the password.
        text = "this is not the URL of a Redis, such as redis://user:password@10.0.0.1:6379/0. Write / in a password as %2F, and @ as %40."
        raise SystemExit(refuse(text)) from None
    address = Address(options.setdefault("host", "localhost"), options.setdefault("port", PORT_DEFAULT))
    first = RedisNode(address, options)
    fields = pairs_of(first.demand(b"INFO"))
    # Every node of respkv has all keys, unless its `scan-scope` says otherwise.
    has_all = first.ask([b"CONFIG", b"GET", b"scan-scope"]) == [[b"scan-scope", b"cluster"]]
    if fields.get("cluster_enabled") == "1" and not has_all:
        masters = {(master[0].decode() or address.host, master[1]) for _, _, master, *_ in first.demand(b"CLUSTER", b"SLOTS")}
        return [RedisNode(Address(host, port), options | {"host": host, "port": port}) for host, port in sorted(masters)]
    databases = {int(name[2:]): text for name, text in fields.items() if name[:2] == "db" and name[2:].isdigit()}
    if "db" not in options and databases.keys() - {0}:
        held = ", ".join(f"{number} ({text.partition(',')[0].partition('=')[2]} keys)" for number, text in databases.items())
        text = (
            f"{address} has keys in these databases: {held}. respkv has only one, so name the one to copy: "
            f"redis://{address}/{min(databases)}. "
            "Copy others with --prefix, such as db1:, if their keys may have the same names."
        )
        raise SystemExit(refuse(text))
    return [first]
