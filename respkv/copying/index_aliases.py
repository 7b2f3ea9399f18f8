"""Reads the aliases of search indexes from a server."""

from __future__ import annotations

from typing import Any

from respkv.client.redis_node import RedisNode


def aliases_of(node: RedisNode, names: list[bytes]) -> dict[bytes, list[bytes]] | None:
    """Return the sorted aliases of each of some indexes, or None if the server does not list them.

    respkv lists those of one index, and so does Redis from 8.10 on. Valkey and MemoryDB list pairs of an alias and its
    index.
    """
    replies = node.ask(*[[b"FT.ALIASLIST", name] for name in names])
    if all(isinstance(reply, list) for reply in replies):
        return {name: sorted(reply) for name, reply in zip(names, replies, strict=True)}
    for reply in node.ask([b"FT.ALIASLIST"], [b"FT._ALIASLIST"]):
        if isinstance(reply, list):
            words: list[Any] = [word for each in reply for word in (each if isinstance(each, list) else [each])]
            pairs = sorted(zip(words[::2], words[1::2], strict=False))
            return {name: [alias for alias, index in pairs if index == name] for name in names}
    return None
