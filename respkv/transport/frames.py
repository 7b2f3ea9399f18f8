"""Frames between nodes.

At the end of each turn a node sends at most one frame to each peer. It has a header and messages:

    header   clock u64, ring epoch u32, hash of the shared config u64
    message  kind u8, body length u32, sequence u32, body

The sender of a request chooses its sequence number, and the answer repeats it. A WRITE message has the same bytes for
every peer, so it is packed once. Its body is also the body of the log record.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from librt.strings import BytesWriter, read_u32_be, read_u64_be, write_u32_be, write_u64_be

from respkv.errors import PeerProtocolError
from respkv.transport.bounds import MESSAGE_BYTES_MAX

WRITE: Final = 1  # [key, record, key, record, ...]
WRITE_ACK: Final = 2  # [sequence, ...]: these writes are in the log
WRITE_ACK_NEWER: Final = 3  # [index, stamp, ...]: in the log, but the replica has newer versions, with these stamps
FALLBACK_WRITE: Final = 4  # count (1 byte), owners (20 bytes each), then as WRITE: store them with a hint per owner
READ: Final = 5  # [key, ...]
RECORDS: Final = 6  # [record, ...]
REQUEST: Final = 7  # [name, argument]: an RPC
RESULT: Final = 8  # the answer to a REQUEST
GOSSIP: Final = 9
REPAIR: Final = 10  # as WRITE, but also accepted if older than forgotten tombstones. Answered by WRITE_ACK
REFUSED: Final = 11  # why a request was not carried out
FALLBACK_READ: Final = 14  # as READ, for a node that may not be a replica
COMPARE: Final = 16  # [key, identity, ...]: answered by RECORDS, with SAME for keys whose identity is equal
FALLBACK_COMPARE: Final = 17  # as COMPARE, for a node that may not be a replica
TOO_LONG: Final = 15  # [length of each record, ...]: ask again for fewer at a time (see `parts`). []: the queue is full
SHARED_CONFIG: Final = 12
RING: Final = 13
MESSAGES: Final = 18  # [[kind of channel, channel, text], ...]: for the subscribers of the other node. Not answered
OUTDATED: Final = 20  # the sender of a request has an older ring. It retries once it has the present one
CHANGED: Final = 19  # [key, ...]: for tracking clients. []: it may be any keys. Not answered
RELAY: Final = 21  # as WRITE, for the leader in another region. Answered by WRITE_ACK once W replicas there have it
RELAY_HINTED: Final = 22  # as RELAY, but also accepted if older than forgotten tombstones
FALLBACK_REPAIR: Final = 23  # as FALLBACK_WRITE, but also accepted if so old. Only for nodes that read format 7

SAME: Final = b"="  # Instead of a record, in the answer to COMPARE.
VERSION: Final = b"?"  # Instead of an identity in COMPARE. In its answer: before the identity of a long value.
NOT_STORED: Final = 0  # Instead of a stamp in WRITE_ACK_NEWER: the record may be older than a forgotten tombstone.

HEADER_BYTES: Final = 20
MESSAGE_HEADER_BYTES: Final = 9
INLINE_BYTES_MAX: Final = 240
"""A `BytesWriter` takes a body of this length and its header without allocating a buffer."""
BUSY: Final = bytes(HEADER_BYTES)
"""The frame that a node sends from within long work, to show that it is alive. It tells nothing else, because the log
of that turn is not written yet."""

Message = tuple[int, int, bytes]


def pack_header(clock: int, epoch: int, config_hash: int) -> bytes:
    writer = BytesWriter()
    write_u64_be(writer, clock)
    write_u32_be(writer, epoch)
    write_u64_be(writer, config_hash)
    return writer.getvalue()


def pack_message(kind: int, sequence: int, body: bytes) -> bytes:
    writer = BytesWriter()
    writer.append(kind)
    write_u32_be(writer, len(body))
    write_u32_be(writer, sequence)
    if len(body) > INLINE_BYTES_MAX:
        return writer.getvalue() + body
    writer.write(body)
    return writer.getvalue()


def message_header(kind: int, sequence: int, body: bytes) -> bytes:
    """Return what `pack_message` puts before the body."""
    writer = BytesWriter()
    writer.append(kind)
    write_u32_be(writer, len(body))
    write_u32_be(writer, sequence)
    return writer.getvalue()


def grouped(pieces: list[bytes]) -> list[list[bytes]]:
    """Divide messages among frames of at most `MESSAGE_BYTES_MAX`, unless a single message is longer.

    A message is one piece, or a `message_header` and then its body. These two stay together.
    """
    starts: list[int] = []
    lengths: list[int] = []
    is_body = False
    for index, piece in enumerate(pieces):
        if is_body:
            lengths[-1] += len(piece)
            is_body = False
        else:
            starts.append(index)
            lengths.append(len(piece))
            is_body = len(piece) == MESSAGE_HEADER_BYTES and int(read_u32_be(piece, 1)) > 0
    starts.append(len(pieces))
    return [pieces[starts[part.start] : starts[part.stop]] for part in parts(lengths, bytes_max=MESSAGE_BYTES_MAX)]


def parts(lengths: list[int], *, bytes_max: int) -> list[range]:
    """Divide a list of items that is too long.

    Return the indices of each part. An item that is longer gets a part of its own.
    """
    found: list[range] = []
    start = size = 0
    for index, length in enumerate(lengths):
        if size and size + length > bytes_max:
            found.append(range(start, index))
            start, size = index, 0
        size += length
    found.append(range(start, len(lengths)))
    return found


def unpack_header(frame: bytes) -> tuple[int, int, int]:
    """Return (clock, epoch, config_hash). Raises PeerProtocolError if the frame is too short."""
    if len(frame) < HEADER_BYTES:
        raise PeerProtocolError("short frame")
    return int(read_u64_be(frame, 0)), int(read_u32_be(frame, 8)), int(read_u64_be(frame, 12))


def message_at(frame: bytes, position: int) -> Message:
    """Return (kind, sequence, body) of the message that begins there. Raises PeerProtocolError if it is truncated."""
    start = position + MESSAGE_HEADER_BYTES
    if start > len(frame):
        raise PeerProtocolError("truncated section header")
    end = start + int(read_u32_be(frame, position + 1))
    if end > len(frame):
        raise PeerProtocolError("truncated section")
    return frame[position], int(read_u32_be(frame, position + 5)), frame[start:end]


def messages(frame: bytes) -> Iterator[Message]:
    """Yield (kind, sequence, body) for each message. Raises PeerProtocolError for a truncated one."""
    position = HEADER_BYTES
    while position < len(frame):
        message = message_at(frame, position)
        position += MESSAGE_HEADER_BYTES + len(message[2])
        yield message


def pack_owners(owners: tuple[str, ...]) -> bytes:
    """Return the beginning of the body of a FALLBACK_WRITE message."""
    return bytes((len(owners),)) + b"".join(bytes.fromhex(owner) for owner in owners)


def unpack_owners(body: bytes) -> tuple[list[str], bytes]:
    """Split the body of a FALLBACK_WRITE message into its owners and the rest."""
    if not body or len(body) < 1 + 20 * body[0]:
        raise PeerProtocolError("truncated owners")
    end = 1 + 20 * body[0]
    return [body[start : start + 20].hex() for start in range(1, end, 20)], body[end:]
