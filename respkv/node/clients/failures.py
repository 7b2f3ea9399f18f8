"""Finds the error replies for which `close-on-timeout` closes the connection instead of sending them. Pure.

A client of Redis learns of a dead server by a lost connection, so libraries recover from that, and not from an error.

Rule 1: -NOQUORUM counts like -TIMEOUT. The death of a node causes both, and libraries know neither.
Rule 2: An error that a script has made up, or a value that looks like an error, closes nothing.
Rule 3: A reply that was only too long stays an error. The client would repeat the write, and fail again.
"""

from __future__ import annotations

from typing import Final

from respkv.coordinator.refusals import is_from_respkv
from respkv.errors import Outcome
from respkv.resp.replies import end_of_reply

_CODES: Final = (b"-TIMEOUT ", b"-NOQUORUM ")
_ABORTED: Final = b"-EXECABORT "
_TOO_LONG: Final = Outcome.COMMAND_CARRIED_OUT.phrase.encode()
_UNCONFIRMED_WAIT: Final = b"no leader has confirmed"


def find_failure(replies: bytes) -> int:
    """Return where the first reply begins that reports such an error, or -1. Joined commands have several replies."""
    if not _has_code(replies):
        return -1
    start = 0
    while (end := end_of_reply(replies, start)) > start:
        reply = replies[start:end]
        if _is_failure(reply) or (reply.startswith(b"*") and _has_failed_element(reply)):
            return start
        start = end
    return -1


def _has_code(data: bytes) -> bool:
    return b"TIMEOUT " in data or b"NOQUORUM " in data


def _has_failed_element(array: bytes) -> bool:
    """The commands of a transaction with several leaders fail one by one."""
    start = array.index(b"\r\n") + 2
    while (end := end_of_reply(array, start)) > start:
        if _is_failure(array[start:end]):
            return True
        start = end
    return False


def _is_failure(reply: bytes) -> bool:
    if not (reply.startswith(_CODES) or (reply.startswith(_ABORTED) and _has_code(reply))):
        return False
    return (is_from_respkv(reply) or _UNCONFIRMED_WAIT in reply) and _TOO_LONG not in reply
