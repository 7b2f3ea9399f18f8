"""Sends commands inside scripts, so that every check of a command also holds in a short script and in a long one.

The clock of scripts advances by `TICK_S` whenever it is read. So a script takes long if it begins with many calls.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from typing import Final

from respkv.engine.table import find_with_subcommand

TICK_S: Final = 0.002
CALLS: Final = (70, 70, 270)
"""The first number is enough for a script to move to a thread, unless it has a large collection."""
LONG_RATIO: Final = 0.15
SHORT_RATIO: Final = 0.1
_FORWARDING: Final = b"return redis.pcall(unpack(ARGV))"


def ticking_clock() -> Callable[[], float]:
    ticks = itertools.count()
    return lambda: next(ticks) * TICK_S


def prolonged(script: bytes, rng: random.Random) -> bytes:
    """Return a script that does the same, and takes long."""
    return b"for _ = 1, %d do redis.call('PING') end %b" % (rng.choice(CALLS), script)


def maybe_in_script(words: list[bytes], rng: random.Random, *, is_together: bool) -> list[bytes]:
    """Return the command itself, or sometimes a script with the same effect and reply."""
    kind, command = rng.random(), find_with_subcommand(words)
    is_long = kind < LONG_RATIO
    if words[0] == b"EVAL":
        return [b"EVAL", prolonged(words[1], rng), *words[2:]] if is_long else words
    if kind >= LONG_RATIO + SHORT_RATIO or command is None or "noscript" in command.flags:
        return words
    if "blocking" in command.flags and words[0] != b"XREADGROUP":
        return words
    keys = command.keys.of(words)
    if not keys or (len(keys) > 1 and not is_together):
        return words
    script = prolonged(_FORWARDING, rng) if is_long else _FORWARDING
    return [b"EVAL", script, b"%d" % len(keys), *keys, *words]
