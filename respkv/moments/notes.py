"""Notes: log records that tell where a moment lies in the log, and the node's ring and config at that time. Pure.

    clock   b"c" | the hybrid clock at the end of the turn (u64) | the wall time in unix ms (u64)
    state   b"s" | `NodeState` in msgpack
    flush   b"f" | a byte for each database, which is 1 if the node now begins to delete its keys one by one
    backlog b"b" | `BacklogNote` in msgpack: what the node still has to tell its change streams

Notes have the kind LOG_CONFIRMED, whose other records have 8 bytes. All earlier releases take a longer body for the
number of an unknown checkpoint and ignore it, so notes need no new format number.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

import msgspec

from respkv.config import shared_config
from respkv.databases import DATABASES
from respkv.errors import DamageError, PeerProtocolError
from respkv.placement.decoding import decode_ring
from respkv.storage.log_format import LOG_CONFIRMED
from respkv.versions.clock import LOGIC_BITS

_CLOCK: Final = struct.Struct(">cQQ")
_CLOCK_TAG: Final = b"c"
_STATE_TAG: Final = b"s"
_FLUSH_TAG: Final = b"f"
_BACKLOG_TAG: Final = b"b"
_CONFIRMATION_BYTES: Final = 8


class Clocks(NamedTuple):
    """The two clocks of a node at the end of a turn."""

    stamp: int
    wall_ms: int


class NodeState(msgspec.Struct, frozen=True):
    """What a cut needs of a node besides its records."""

    ring: bytes
    config: bytes
    libraries: list[bytes]
    """The texts of the libraries in the config, as far as the node has them."""
    distrust: str = ""
    """Why the records of this node must not be used, or empty."""


class Changes(msgspec.Struct):
    """What has changed in the databases that have change streams."""

    names: dict[int, list[bytes]] = {}
    """By database, the keys as clients name them."""
    rescans: list[int] = []
    """The databases of which any key may have changed."""


class BacklogNote(msgspec.Struct, frozen=True):
    """The changes that are not in their streams yet (see `node.upkeep.change_streams`)."""

    changes: Changes = msgspec.field(default_factory=Changes)
    patterns: dict[int, bytes] = {}
    flush_stamps: dict[int, bytes] = {}
    """The pattern and the last flush of each database that the changes cover."""
    epoch: int = 0
    """The last ring that they cover. Release 0.9.0 ignores this field, and does not write it."""


_decode_backlog: Final = msgspec.msgpack.Decoder(BacklogNote).decode
_decode_state: Final = msgspec.msgpack.Decoder(NodeState).decode


def check_state(state: NodeState) -> None:
    """Raise DamageError if the ring or the config cannot be decoded, for example because it has a later format."""
    try:
        decode_ring(state.ring)
        shared_config.decode(state.config)
    except (msgspec.DecodeError, PeerProtocolError) as error:
        raise DamageError(f"this release cannot read the ring or the config of a node: {error}") from None


def moment_of(stamp: int) -> int:
    """Return the first moment that includes a stamp. Moments are the last stamps of milliseconds."""
    return stamp | ((1 << LOGIC_BITS) - 1)


def clock_note(stamp: int, wall_ms: int) -> tuple[int, bytes]:
    return LOG_CONFIRMED, _CLOCK.pack(_CLOCK_TAG, stamp, wall_ms)


def state_note(state: NodeState) -> tuple[int, bytes]:
    return LOG_CONFIRMED, _STATE_TAG + msgspec.msgpack.encode(state)


def flush_note(database: int) -> tuple[int, bytes]:
    return LOG_CONFIRMED, _FLUSH_TAG + bytes([each == database for each in range(DATABASES)])


def backlog_note(note: BacklogNote) -> tuple[int, bytes]:
    return LOG_CONFIRMED, _BACKLOG_TAG + msgspec.msgpack.encode(note)


def backlog_in(kind: int, body: bytes) -> BacklogNote | None:
    """Return what a backlog note says, or None for any other record. Raises the errors of msgspec."""
    return _decode_backlog(body[len(_BACKLOG_TAG) :]) if is_note(kind, body) and body.startswith(_BACKLOG_TAG) else None


def is_note(kind: int, body: bytes) -> bool:
    return kind == LOG_CONFIRMED and len(body) > _CONFIRMATION_BYTES


def clocks_in(kind: int, body: bytes) -> Clocks | None:
    """Return what a clock note says, or None for any other record."""
    if kind != LOG_CONFIRMED or len(body) != _CLOCK.size or not body.startswith(_CLOCK_TAG):
        return None
    return Clocks(*_CLOCK.unpack(body)[1:])


def flushed_in(kind: int, body: bytes) -> list[int]:
    """Return the databases that a flush note names, or an empty list for any other record."""
    if not is_note(kind, body) or not body.startswith(_FLUSH_TAG):
        return []
    return [database for database, is_flushed in enumerate(body[len(_FLUSH_TAG) :]) if is_flushed]


def state_in(kind: int, body: bytes) -> NodeState | None:
    """Return what a state note says, or None for any other record. Raises DamageError."""
    if not is_note(kind, body) or not body.startswith(_STATE_TAG):
        return None
    try:
        return _decode_state(body[len(_STATE_TAG) :])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamageError(f"a note in the log cannot be read: {error}") from None
