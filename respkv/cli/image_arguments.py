"""Lets the container image take the arguments that the Redis image takes. It imports little, so nodes start quickly."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

IMAGE_VARIABLE: Final = "RESPKV_IMAGE_VOLUME"
"""The environment variable with which conf/Dockerfile names its volume. It is unset outside the image."""
_OWN_OPTIONS: Final = frozenset({"--help", "-h", "--version"})
_SERVERS: Final = frozenset({"redis-server", "valkey-server"})
_PROGRAMS: Final = frozenset({"sh", "bash", "python", "redis-cli", "redis-benchmark"})


def is_program(word: str) -> bool:
    """Return whether the first argument names another program of the image, as in `docker run respkv redis-cli`."""
    return word in _PROGRAMS or (word.startswith(("/bin/", "/usr/bin/")) and os.access(word, os.X_OK))


def with_command(arguments: list[str], *, volume: str) -> list[str]:
    """Return the arguments of `respkv`. Options and configuration files without a command are those of `server`."""
    first, *rest = arguments or ["server"]
    if first == "respkv":
        return rest
    if first in _SERVERS:
        return ["server", *_with_file_in(volume, rest)]
    if (first.startswith("-") and first not in _OWN_OPTIONS) or first.endswith(".conf") or "/" in first:
        return ["server", *_with_file_in(volume, [first, *rest])]
    return [first, *rest]


def _with_file_in(volume: str, arguments: list[str]) -> list[str]:
    """Look for the configuration file in the volume too, which is the working directory of the Redis image."""
    if not arguments or arguments[0].startswith("-") or Path(arguments[0]).exists():
        return arguments
    return [str(Path(volume, arguments[0])), *arguments[1:]]
