"""A blocking command, such as BLPOP, in the form in which the client's node sends it to the leader. Pure."""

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
    """How long the leader keeps the wait at most, before the client's node has to retry it."""
    needs_keys: bool = False
    """Whether the command fails if a key is deleted or changes its type. Otherwise it keeps waiting."""
    has_lost_leader: bool = False
    """Whether the wait's previous leader did not answer, or does not lead the key any more."""
    is_renewed: bool = False
    """Whether the client's node will retry the wait after `milliseconds`, because the client's timeout is longer."""

    def words(self) -> list[bytes]:
        """Return the internal command that carries this wait to the leader."""
        return [WAIT, msgspec.msgpack.encode(self)]


decode_wait: Final = codec.decoder(Wait)
