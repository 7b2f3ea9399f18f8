"""Plays a conversation between several clients and a cluster, so that a test can be read line by line.

    0 SET k 1 -> OK                       client 0 sends a command to node 0, and gets this reply
    1 MULTI | INCR k | EXEC -> ... [2]    client 1 sends three commands in one packet; `...` stands for any text
    k = left right                        a key has these siblings
    wait 2.5                              seconds pass

Client n is connected to node n, or to node n modulo the number of nodes.
"""

from __future__ import annotations

import re
from typing import Any

import hiredis

from respkv.config.quoting import split_words
from tests.support.harness import Connection, World
from tests.support.stock import StockConnection


def play(world: World, script: str) -> None:
    """Play the lines one after the other, and compare the replies."""
    clients: dict[str, Connection] = {}
    for line in map(str.strip, script.splitlines()):
        if not line or line.startswith("#"):
            continue
        subject, _, text = line.partition(" ")
        if subject == "wait":
            world.run(float(text))
        elif text.startswith("="):
            assert siblings(world, subject) == set(text[1:].split()), line
        else:
            if subject not in clients:
                clients[subject] = world.connect(int(subject) % len(world.nodes))
            check(clients[subject], line)


def check(client: Connection | StockConnection, line: str) -> None:
    """Send the commands of a line, and compare the replies."""
    request, arrow, expected = line.partition(" -> ")
    replies = " ".join(show(reply) for reply in ask(client, *request.partition(" ")[2].split(" | ")))
    pattern = ".*".join(map(re.escape, expected.split("...")))
    assert not arrow or re.fullmatch(pattern, replies, re.DOTALL), f"{line}\n{replies}"


def ask(client: Connection | StockConnection, *lines: str) -> list[Any]:
    """Send commands in one packet, and return their decoded replies. Words may be quoted as in redis-cli."""
    reader = hiredis.Reader()
    reader.feed(client.ask(*[split_words(line.encode()) or [] for line in lines]))
    return [reader.gets() for _ in lines]


def show(reply: Any) -> str:
    """Write a reply as in scripts."""
    match reply:
        case None:
            return "nil"
        case bytes():
            return reply.decode() or '""'
        case dict():
            return "{" + " ".join(f"{show(name)}={show(value)}" for name, value in reply.items()) + "}"
        case list():
            return f"[{' '.join(map(show, reply))}]"
        case hiredis.ReplyError():
            return f"-{reply}"
        case _:
            return str(reply)


def siblings(world: World, key: str) -> set[str]:
    """Return all values of a key, as a new client sees them."""
    ((_, values),) = ask(world.connect(), f"RESPKV SIBLINGS {key}")
    return {value.decode() for value in values}
