"""The messages of gossip: their fields, limits and encoding.

One exchange of gossip has up to three messages, with which two nodes bring each other up to date.

Rule 1: everything from outside is checked here, before it reaches a table.
Rule 2: new fields are added at the end. Nodes skip fields that they do not know.

    Digest    how new the sender's knowledge of each member is
    Reply     answers a digest: what the sender of the digest lacks, and requests for what this node lacks
    Deltas    answers the requests of a reply

All messages carry the sender's wall clock. Most carry its accusations: the peers that it takes for dead. Digests and
deltas also carry its `Report` on who is fit to lead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, cast

import msgspec
from msgspec import Meta

from respkv.cluster.members import (
    APPLICATION_KEY_LEN_MAX,
    APPLICATION_KEYS_MAX,
    APPLICATION_TEXT_LEN_MAX,
    SHORT_ID_BYTES,
)
from respkv.errors import PeerProtocolError
from respkv.transport import codec

PAYLOAD_BYTES_MAX = 128 * 1024
ENTRIES_MAX = 256
"""Members in one message. In a larger cluster, each message names a random selection."""
DELTA_BYTES_SOFT_MAX = 48 * 1024
"""Beyond this size, further deltas wait for a later round."""
GENERATION_MAX = 2**47
"""The year 6429. A greater generation is wrong, and there is still room above for the node to exceed it."""
HEARTBEAT_MAX = 2**53
TERM_MAX = 2**53
FAULTS_MAX = 8
FAULT_LEN_MAX = 200

ShortId = Annotated[bytes, Meta(min_length=SHORT_ID_BYTES, max_length=SHORT_ID_BYTES)]
FullId = Annotated[bytes, Meta(min_length=20, max_length=20)]
Generation = Annotated[int, Meta(ge=0, le=GENERATION_MAX)]
Heartbeat = Annotated[int, Meta(ge=0, le=HEARTBEAT_MAX)]
WallMs = Annotated[int, Meta(ge=0, le=HEARTBEAT_MAX)]
Port = Annotated[int, Meta(ge=0, le=65535)]
Host = Annotated[str, Meta(min_length=1, max_length=255, pattern="^[^\\s\\x00-\\x1f\\x7f]*$")]
"""Has no blanks or line ends, because it is shown in lines of words."""
Zone = Annotated[str, Meta(max_length=255)]
Key = Annotated[str, Meta(min_length=1, max_length=APPLICATION_KEY_LEN_MAX)]
Text = Annotated[str, Meta(max_length=APPLICATION_TEXT_LEN_MAX)]

Entry = tuple[ShortId, Generation, Heartbeat, Heartbeat]
"""(node, generation, heartbeat, state version)"""
Request = tuple[ShortId, Heartbeat]
"""(node, the state version that the asking node has; 0 requests everything)"""
Accusation = tuple[ShortId, Generation]
Complaint = tuple[ShortId, Generation, int]
"""(node, generation, symptom)"""
Term = tuple[ShortId, Generation, Annotated[int, Meta(ge=0, le=TERM_MAX)]]
FaultKind = Annotated[str, Meta(max_length=APPLICATION_KEY_LEN_MAX, pattern="^[a-z_]+\\Z")]
FaultText = Annotated[str, Meta(max_length=FAULT_LEN_MAX, pattern="^[ -~]+\\Z")]
Item = tuple[Key, Heartbeat, int | float | Text]
"""(key, version, value)"""

Entries = Annotated[list[Entry], Meta(max_length=ENTRIES_MAX)]
Requests = Annotated[list[Request], Meta(max_length=ENTRIES_MAX)]
Accusations = Annotated[list[Accusation], Meta(max_length=ENTRIES_MAX)]
Items = Annotated[list[Item], Meta(max_length=APPLICATION_KEYS_MAX)]
Location = tuple[Host, Port, Port, Zone]
"""(host, port, cluster port, zone)"""


class Delta(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The values of a member that changed after version `since`, with its address if that is 0."""

    node: FullId
    generation: Generation
    heartbeat: Heartbeat
    state_version: Heartbeat
    since: Heartbeat
    location: Location | None
    items: Items


DeltaList = Annotated[list[Delta], Meta(max_length=ENTRIES_MAX)]


class Report(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What the sender knows about who is fit to lead (see `fitness`). Releases up to 0.7.0 send none."""

    generation: Generation
    serial: Heartbeat
    """Grows with each change of the other fields."""
    complaints: Annotated[list[Complaint], Meta(max_length=ENTRIES_MAX)]
    terms: Annotated[list[Term], Meta(max_length=ENTRIES_MAX)]
    faults: Annotated[dict[FaultKind, FaultText], Meta(max_length=FAULTS_MAX)]
    """What the sender has found wrong with itself."""


class Digest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """How new the sender's knowledge of each member is."""

    wall_ms: WallMs
    entries: Entries
    accusations: Accusations
    report: Report | None = None


class Reply(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """The answer to a digest."""

    wall_ms: WallMs
    entries: Entries
    accusations: Accusations
    deltas: DeltaList
    requests: Requests
    digest_wall_ms: WallMs = 0
    """Repeats the clock in the digest, so that its sender can measure the round trip. 0 from nodes that do not know
    this field."""
    ignored_ms: Annotated[int, Meta(ge=-GENERATION_MAX, le=GENERATION_MAX)] = 0
    """How far the clock of the sender's machine is ahead of `wall_ms`, if the sender ignores it for long."""


class Deltas(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """The answer to the requests of a reply, or news that must not wait for a round."""

    wall_ms: WallMs
    deltas: DeltaList
    report: Report | None = None


Message = Digest | Reply | Deltas

_ENCODER = msgspec.msgpack.Encoder()
_read: Callable[[bytes], Message] = codec.decoder(cast("Any", Message))


def encode(message: Message) -> bytes:
    return _ENCODER.encode(message)


def decode(payload: bytes) -> Message:
    """Decode a message, or raise `PeerProtocolError`."""
    if len(payload) > PAYLOAD_BYTES_MAX:
        raise PeerProtocolError(f"gossip of {len(payload)} bytes; at most {PAYLOAD_BYTES_MAX} are read")
    return _read(payload)
