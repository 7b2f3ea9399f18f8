"""Finds out whether a value fits into a request to the target of an export.

A server closes the connection if a request exceeds its limits. That looks like an outage, and does not tell which key
of a batch was too long. So the length of each value is checked before it is sent.
"""

from __future__ import annotations

from typing import Final

from respkv.client.connection import UnreachableError
from respkv.client.redis_node import RedisNode
from respkv.copying.export_target import Target
from respkv.copying.redis_source import LeftOutError

SAFE_BYTES: Final = 64 << 10
"""Every target is assumed to accept a value of this length."""
_FRAMING_BYTES: Final = {"proto-max-bulk-len": 0, "client-query-buffer-limit": 2}
"""The directives that limit a value, and how many bytes each counts besides the value."""
_TRIALS: Final = 2
"""A single closed connection may be a network fault."""


class RequestLimits:
    """The limits of all masters of a target, from CONFIG GET or from trials."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._accepted_bytes = SAFE_BYTES
        """The longest value that is known to fit. Refusals are not remembered, because the user may raise a limit."""

    def check(self, length: int) -> None:
        """Raise LeftOutError if the target does not accept a value of this length."""
        if length <= self._accepted_bytes:
            return
        for node in self._target.parts():
            if limit := _exceeded_limit(node, length):
                raise LeftOutError(f"the value is longer than {limit}, and run again with --replace")
        self._accepted_bytes = length


def _exceeded_limit(node: RedisNode, length: int) -> str:
    """Return the limit that a value exceeds, with advice, or an empty string."""
    replies = node.ask(*[[b"CONFIG", b"GET", name.encode()] for name in _FRAMING_BYTES])
    limits = {
        name: int(reply[1])
        for name, reply in zip(_FRAMING_BYTES, replies, strict=True)
        if isinstance(reply, list) and reply
    }
    exceeded = [f"{name} ({limit} bytes)" for name, limit in limits.items() if length + _FRAMING_BYTES[name] > limit]
    if exceeded:
        return f"the target's {' and '.join(exceeded)}. Raise that"
    if len(limits) == len(_FRAMING_BYTES) or any(_accepts(node, length) for _ in range(_TRIALS)):
        return ""
    return f"the target accepts: it drops a request of {length} bytes. Raise its {' and '.join(_FRAMING_BYTES)}"


def _accepts(node: RedisNode, length: int) -> bool:
    """Try a command that changes nothing, because managed services refuse CONFIG. Raises UnreachableError."""
    trial = RedisNode(node.address)
    trial.ask_once([[b"PING"]])
    try:
        (reply,) = trial.ask_once([[b"EXISTS", b"x" * length]])
    except UnreachableError:
        RedisNode(node.address).ask_once([[b"PING"]])  # Raises if the cause is an outage.
        return False
    return "Protocol error" not in str(reply)
