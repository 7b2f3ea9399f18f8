"""Tells from the arguments whether `respkv server` runs a node. It imports nothing, so that nodes start quickly."""

from __future__ import annotations

HELP_WORDS = frozenset({"--help", "-h"})
INSTEAD_OF_SERVER = frozenset({"--version", "-v", "--test-memory", "--check-system"})
"""Options of redis-server that start no server."""


def wants_server(arguments: list[str]) -> bool:
    """Return whether to run a node, rather than to show its help."""
    return arguments[:1] == ["server"] and not (len(arguments) > 1 and arguments[1] in HELP_WORDS)
