"""Decodes replies, and leaves out the parts that cannot be compared."""

from __future__ import annotations

import re
from typing import Any

import hiredis
import msgspec

from respkv.commands.cluster.reports import Whereabouts
from tests.support.harness import Connection, split_replies
from tools.programs import redis_version


def decoded(replies: bytes) -> list[Any]:
    reader = hiredis.Reader()
    reader.feed(replies)
    return [reader.gets() for _ in split_replies(replies)]


def without_times(reply: bytes) -> bytes:
    """Leave out times, Redis's layout of a stream, and what 7.0 counts differently: consumers and deleted entries."""
    older = rb"|\r\nconsumers|\r\nlag|\r\nentries-read" if redis_version() < "7.2" else b""
    return re.sub(rb"(\r\n\$1\r\n[cd]|\r\nradix-tree-[a-z]+%b)\r\n(:-?\d+|\$-1|_)" % older, rb"\1", reply)


def pairs(flat: list[Any]) -> dict[str, Any]:
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def whereabouts(client: Connection, key: str) -> Whereabouts:
    return msgspec.json.decode(client("RESPKV", "KEY", key), type=Whereabouts)


def plain(reply):
    """Return a reply without the bytes of an error that are no text, which respkv replaces."""
    if isinstance(reply, list):
        return [plain(each) for each in reply]
    return str(reply).partition(" key ")[0] if isinstance(reply, Exception) else reply


def code_of(reply):
    return str(reply).split()[0] if isinstance(reply, Exception) else reply
