"""Sends commands inside scripts, so that every check of a command also holds in a short script and in a long one.

The clock of scripts advances by `TICK_S` whenever it is read. So a script takes long if it begins with many calls.
Half of the short scripts do not declare their keys, so the leader has to compare summaries or start them again.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from typing import Final

from respkv.engine.table import find_with_subcommand
from respkv.placement.slots import key_slot

TICK_S: Final = 0.002
CALLS: Final = (70, 70, 270)
"""The numbers of calls that prolong a script. 70 are enough to move it to a thread, unless it has a large
collection."""
LONG_RATIO: Final = 0.15
SHORT_RATIO: Final = 0.1
_LOOP: Final = b"for _ = 1, "
_FORWARDING: Final = b"return redis.pcall(unpack(ARGV))"
_AFTER_ANOTHER_KEY: Final = b"redis.call('EXISTS', ARGV[1]) return redis.pcall(unpack(ARGV, 2))"
"""In the distributed database, the version check names the first key that a script uses."""


def ticking_clock() -> Callable[[], float]:
    ticks = itertools.count()
    return lambda: next(ticks) * TICK_S


def prolonged(script: bytes, rng: random.Random) -> bytes:
    """Return a script that does the same, and takes long."""
    return b"%b%d do redis.call('PING') end %b" % (_LOOP, rng.choice(CALLS), script)


def is_prolonged(words: list[bytes]) -> bool:
    return words[0] == b"EVAL" and words[1].startswith(_LOOP)


def maybe_in_script(words: list[bytes], rng: random.Random, *, is_single_leader: bool) -> list[bytes]:
    """Return the command itself, or sometimes a script with the same effect and reply."""
    kind = rng.random()
    is_long = kind < LONG_RATIO
    if words[0] == b"EVAL":
        return [b"EVAL", prolonged(words[1], rng), *words[2:]] if is_long else words
    if kind >= LONG_RATIO + SHORT_RATIO:
        return words
    if kind >= LONG_RATIO + SHORT_RATIO / 2:
        return with_undeclared_keys(words, is_single_leader=is_single_leader)
    keys = _keys_in_script(words, is_single_leader=is_single_leader)
    if not keys:
        return words
    script = prolonged(_FORWARDING, rng) if is_long else _FORWARDING
    return [b"EVAL", script, b"%d" % len(keys), *keys, *words]


def with_undeclared_keys(words: list[bytes], *, is_single_leader: bool) -> list[bytes]:
    """Return a script that runs a command and declares no keys, or the command itself if that is not possible.

    Such a script waits for the earlier commands of its connection.
    """
    keys = _keys_in_script(words, is_single_leader=is_single_leader)
    if not keys:
        return words
    other = keys[0] + b"other" if b"{" in keys[0] else b"{%b}other" % keys[0]
    if not is_single_leader and key_slot(other) != key_slot(keys[0]):
        return words
    return [b"EVAL", _AFTER_ANOTHER_KEY, b"0", other, *words]


def _keys_in_script(words: list[bytes], *, is_single_leader: bool) -> list[bytes]:
    """Return the keys of a command, or an empty list if the command would behave differently in a script."""
    command = find_with_subcommand(words)
    if command is None or "noscript" in command.flags or ("blocking" in command.flags and words[0] != b"XREADGROUP"):
        return []
    keys = command.keys.of(words)
    return keys if is_single_leader or len(keys) == 1 else []
