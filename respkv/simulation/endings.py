"""Clients that send one pipeline, and end their connection at any moment: by a half-close, a full close or a reset.

A pipeline stays in one scope, and each of its writes has a key of its own. The checks also see the replies that the
node sends after the client has left.

Check 1: Each reply belongs to its command. In particular, a wait without a timeout never gets nil.
Check 2: The writes that have run are a prefix of the pipeline. Only one with an error reply may be missing from it.
Check 3: While nothing fails, all commands that reached the node run, except a wait and what follows it. With narrow
lanes that holds only for a client that leaves at once, because one that gives up in a queue is closed.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import hiredis

from respkv.node import turns
from respkv.resp.writer import bulks
from respkv.simulation.features import Feature
from respkv.simulation.long_scripts import prolonged
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import World

PAGE: Final = b"{e}page"
PAGE_BYTES: Final = (10, 50_000, 400_000)
"""A leader ends a mix after 2 MB of replies (see `node.clients.mixes`), and the rest is sent again."""
PIPELINE_LEN_MAX: Final = 40
ENDS: Final = ("half-close", "full close", "reset", "eviction")
"""In an eviction, the server closes the socket, as for `maxmemory-clients`."""
DELAYS_S: Final = (0.001, 0.02, 0.3, 0.6)
"""The longest time from the last command to the end. A client that has waited for 0.1 s has given up."""
AT_ONCE_S: Final = 0.09
SETTLE_S: Final = 30.0
_SET: Final = b"return redis.call('SET', KEYS[1], 1)"
_NO_REPLY: Final = object()
_WAITS: Final = (
    b"BLPOP {e}list 0",
    b"BZPOPMIN {e}scores 0",
    b"BLMOVE {e}list {e}other LEFT LEFT 0",
    b"XREAD BLOCK 0 STREAMS {e}stream $",
)


@dataclass(frozen=True, slots=True)
class _Command:
    """A command, the reply that it must get unless it fails, and the key that it creates."""

    words: list[bytes]
    reply: object
    creates: bytes = b""


class _Client:
    """A connection with one pipeline. It records all that the node sends."""

    def __init__(self, world: World, process: Process, *, database: int, end: str) -> None:
        self.process, self.database, self.end = process, database, end
        self.commands = [_Command([b"SELECT", b"%d" % database], b"OK")]
        self.replies: list[object] = []
        self.waited_s = 0.0
        """The time from its last command to the end."""
        self._world, self._reader = world, hiredis.Reader()
        self._resets_at_reply = False
        client_id = process.open_channel(self)
        assert client_id is not None
        self._client_id = client_id
        self._connection = process.incarnation, client_id

    @property
    def is_open(self) -> bool:
        return self._client_id in self.process.channels

    def send(self, commands: list[_Command], *, fragment: bytes = b"") -> None:
        self.commands += commands
        self.process.client_data(*self._connection, b"".join(bulks(each.words) for each in self.commands) + fragment)

    def set_reading(self, *, is_on: bool) -> None:
        if self.is_open:
            self.process.deliver(turns.ClientHeld(self._client_id, is_held=not is_on))

    def leave(self) -> None:
        if self.end == "eviction":
            self.process.close_channel(*self._connection)
        elif self.end == "reset":
            self.process.reset_channel(*self._connection)
        else:
            self.process.end_channel(*self._connection)
            self._resets_at_reply = self.end == "full close"

    def receive(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self.replies.append(reply)
        if self._resets_at_reply:
            self._resets_at_reply = False
            self._world.schedule.after(self._world.client_delay(), self.process.reset_channel, *self._connection)

    def hang_up(self, *, process_died: bool = False, power_lost: bool = False) -> None:
        """Ignore that the node has closed the connection."""

    def __str__(self) -> str:
        lines = [
            f"\n  {b' '.join(command.words)[:60]!r} -> {reply!r:.40}"
            for command, reply in zip(self.commands, [*self.replies, "no reply"], strict=False)
        ]
        return f"n{self.process.index}, {self.end}:{''.join(lines)}"


class Endings(Programs):
    """The clients that end their connections."""

    def __init__(self, world: World, *, databases: Sequence[int], count: int, is_calm: bool) -> None:
        """`is_calm` promises that no node fails, and that none pauses for long."""
        super().__init__(world, random.Random(f"endings {world.scenario.seed}"))
        self._databases, self._count, self._is_calm = databases, count, is_calm
        # In a flood, sending long values would cost more CPU time than all commands.
        self._page = b"x" * (self.rng.choice(PAGE_BYTES) if world.scenario.flood is None else PAGE_BYTES[0])
        self._numbers = itertools.count()
        self._clients: list[_Client] = []

    def prepare(self) -> None:
        """Write the value that the pipelines read. Call it before the load."""
        for database in self._databases:
            assert self.read_at_rest(database, [[b"SET", PAGE, self._page]]) == [b"OK"]

    def programs(self) -> list[Program]:
        return [self._client() for _ in range(self._count)]

    def check(self) -> Iterator[str]:
        self.world.wait(lambda: "open" * any(client.is_open for client in self._clients), SETTLE_S)
        for client in self._clients:
            if problem := self._judge(client):
                yield f"{problem}: {client}"

    def _client(self) -> Program:
        rng, schedule = self.rng, self.world.schedule
        yield rng.uniform(0.0, self.end - schedule.now)
        process, _ = rng.choice(self.world.nodes())
        client = _Client(self.world, process, database=rng.choice(self._databases), end=rng.choice(ENDS))
        self._clients.append(client)
        # A reset drops what the client's kernel has not sent yet, so the input can end inside a command.
        client.send(self._draw_pipeline(), fragment=b"*3\r\n$3\r\nSE" if client.end == "reset" else b"")
        if rng.random() < 0.3:
            schedule.after(rng.uniform(0.0, 0.01), partial(client.set_reading, is_on=False))
            schedule.after(rng.uniform(0.01, 0.5), partial(client.set_reading, is_on=True))
        client.waited_s = rng.uniform(0.0, rng.choice(DELAYS_S))
        yield client.waited_s
        client.leave()

    def _draw_pipeline(self) -> list[_Command]:
        rng, commands = self.rng, []
        is_plain = rng.random() < 0.6
        if rng.random() < 0.6:
            # The end of the connection then often meets a pipeline that is under way.
            commands += self._draw_write(rng.choice(("script", "long script")))
            commands.append(_Command([b"WAIT", b"9", b"%d" % rng.randint(1, 300)], int))
        for _ in range(rng.randint(1, PIPELINE_LEN_MAX // 2)):
            kind = "SET" if is_plain else rng.choice(("SET", "SET", "INCR", "HSET", "script", "transaction"))
            commands += [self._draw_read(commands), *self._draw_write(kind)]
        if rng.random() < 0.25:
            place = rng.choice([place for place, each in enumerate(commands) if each.words[0] == b"GET"])
            commands.insert(place, _Command(rng.choice(_WAITS).split(), _NO_REPLY))
        return commands

    def _draw_read(self, earlier: list[_Command]) -> _Command:
        if earlier and earlier[-1].words[0] == b"SET" and self.rng.random() < 0.3 and self._is_calm:
            return _Command([b"GET", earlier[-1].creates], earlier[-1].words[2])
        return _Command([b"GET", PAGE], self._page)

    def _draw_write(self, kind: str) -> list[_Command]:
        number = next(self._numbers)
        key, value = b"{e}%d" % number, b"%d" % number
        if kind == "SET":
            return [_Command([b"SET", key, value], b"OK", key)]
        if kind == "HSET":
            return [_Command([b"HSET", key, b"f", value], 1, key)]
        if kind == "INCR":
            return [_Command([b"INCRBY", key, value], number, key)]
        if kind == "transaction":
            queued = _Command([b"INCRBY", key, value], b"QUEUED")
            return [_Command([b"MULTI"], b"OK"), queued, _Command([b"EXEC"], [number], key)]
        is_long = kind == "long script" and Feature.LONG_SCRIPTS in self.world.scenario.features
        return [_Command([b"EVAL", prolonged(_SET, self.rng) if is_long else _SET, b"1", key], b"OK", key)]

    def _judge(self, client: _Client) -> str:
        """Return what is wrong with the outcome of a pipeline, or nothing."""
        commands, replies = client.commands, client.replies
        if client.is_open:
            return "the connection stays open"
        failed = {place for place, reply in enumerate(replies) if isinstance(reply, hiredis.ReplyError)}
        for place, reply in enumerate(replies):
            due = commands[place].reply if place < len(commands) else _NO_REPLY
            is_expected_error = place in failed and (due is _NO_REPLY or not self._is_calm)
            if not (is_expected_error or reply == due or (due is int and isinstance(reply, int))):
                return f"reply {place + 1} does not belong to its command"
        writes = [place for place, each in enumerate(commands) if each.creates and place not in failed]
        found = self.read_at_rest(client.database, [[b"PING"], *([b"EXISTS", commands[at].creates] for at in writes)])
        missing = [place for place, count in zip(writes, found[1:], strict=True) if count != 1]
        if not missing:
            return ""
        if missing != writes[-len(missing) :] or missing[0] < len(replies):
            return f"command {missing[0] + 1} has not run, although it has a reply or a later one has run"
        follows_wait = any(each.reply is _NO_REPLY for each in commands[: missing[0]])
        may_be_closed = client.end == "eviction" or (self.world.scenario.narrow_lanes and client.waited_s > AT_ONCE_S)
        if self._is_calm and not may_be_closed and not follows_wait:
            return f"the commands from {missing[0] + 1} on were dropped"
        return ""
