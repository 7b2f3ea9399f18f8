"""Recognizes errors that promise that nothing was done, and rewrites them if a part of the command was done. Pure.

Some commands run in several steps. A step that is refused says that nothing was done, but earlier steps may have taken
effect. Clients retry a refused command, which would repeat those steps. So such a refusal becomes a TIMEOUT.

These functions read the bytes of a reply, with patterns that are built from `Outcome`. Errors of other nodes are only
bytes, and an error that quotes one of them inherits its promise, even if it has no outcome of its own.
"""

from __future__ import annotations

import re
from typing import Final

from respkv.errors import NO_EFFECT, Outcome

_CODES: Final = ("NOQUORUM", "BUSY", "OOM", "CLOCKSKEW", "TOOMANYSIBLINGS", "MOVED", "CLUSTERDOWN", "EXECABORT")
"""The codes which promise that nothing was done, whatever the text says."""
_PREFIXES: Final = tuple(f"-{code} ".encode() for code in _CODES)
_WORDS: Final = re.compile("|".join("[;,]" + re.escape(outcome.words[1:]) for outcome in NO_EFFECT).encode())
_ALL_OR_NONE: Final = Outcome.ALL_OR_NONE.words.encode()
_LATE: Final = Outcome.LEADER_DID_NOTHING.phrase.encode()
_CARRIED_OUT: Final = Outcome.COMMAND_CARRIED_OUT.phrase.encode()
_IN_PART: Final = b"-TIMEOUT " + Outcome.IN_PART.words.encode()
_CAUSES: Final = r"(?:got \d+|stored it|did not answer) in time|reaches no other node"
"""Matches the errors that state no outcome, such as the timeout of a read."""
_FROM_RESPKV: Final = re.compile("|".join([*(re.escape(outcome.phrase) for outcome in Outcome), _CAUSES]).encode())
"""Each NOQUORUM, CLUSTERDOWN and TIMEOUT that respkv can give for a script has to match this."""


def is_from_respkv(error: bytes) -> bool:
    """Return whether the NOQUORUM, CLUSTERDOWN or TIMEOUT of a script is from respkv, and not the script's own.

    A leader sends both as the same kind of reply, so only the words tell them apart.
    """
    return _FROM_RESPKV.search(error) is not None


def denies_effect(reply: bytes) -> bool:
    """Return whether a reply is an error that says, by its code or in words, that nothing was done."""
    return reply.startswith(_PREFIXES) or (reply.startswith(b"-") and _WORDS.search(reply) is not None)


def may_have_effect(error: bytes) -> bool:
    """Return whether a single command that has failed may take effect nevertheless."""
    return error.startswith(b"-TIMEOUT") and not denies_effect(error)


def is_late(reply: bytes) -> bool:
    """Return whether a leader has dropped a command without running it, because its time was up."""
    return reply.startswith(b"-TIMEOUT") and _LATE in reply


def blames_cluster(reply: bytes) -> bool:
    """Return whether a command has failed because a leader or a quorum was missing, so that another try may succeed."""
    if reply.startswith(b"-NOQUORUM"):
        return is_from_respkv(reply)
    return is_late(reply) or (may_have_effect(reply) and is_from_respkv(reply) and _CARRIED_OUT not in reply)


def promises_all_or_none(error: bytes) -> bool:
    """Return whether an error says that a write takes effect as a whole, or not at all."""
    return _ALL_OR_NONE in error


def in_part(error: bytes) -> bytes:
    """Return the reply to a command that has failed after some of its steps may have taken effect."""
    reason = _WORDS.sub(b"", error[1:].removeprefix(b"TIMEOUT ")).replace(_ALL_OR_NONE, b"")
    return _IN_PART + reason


def after_effect(reply: bytes) -> bytes:
    """Return the reply of a step that follows one with an effect. A refusal becomes a TIMEOUT."""
    return in_part(reply) if denies_effect(reply) else reply
