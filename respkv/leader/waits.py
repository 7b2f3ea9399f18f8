"""A command that waits until a key holds something, as the node of its client sends it to the leader. Pure."""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.leader.internal_names import WAIT
from respkv.transport import codec


class Wait(msgspec.Struct, array_like=True, frozen=True):
    """A command that waits until one of its keys holds something."""

    commands: dict[bytes, list[bytes]]
    """What to run for each key, in the order in which they are tried. XREAD has one command for all, at the first
    key."""
    kind: int
    """The type that the keys must have."""
    token: bytes
    since: int
    """When the client began to wait: a stamp of the clock that all nodes share."""
    milliseconds: int
    """How long it waits at most before its node repeats it."""
    needs_keys: bool = False
    """Whether it fails if a key is gone or has another type. All others go on to wait."""
    has_lost_leader: bool = False
    """Whether its last leader did not answer, or does not lead any more."""
    is_renewed: bool = False
    """Whether its node will repeat it after `milliseconds`, because the client waits longer."""

    def words(self) -> list[bytes]:
        """Return the command that brings it to the leader."""
        return [WAIT, msgspec.msgpack.encode(self)]


decode_wait: Final = codec.decoder(Wait)
