"""Cut frames into packets of at most 256 KiB, on two channels. Heartbeats pass between the packets of a large value.

packet   length of the body u32, flags u8 (1: more packets of this frame follow; 2: control channel), body
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter, read_u32_be, write_u32_be

from respkv.errors import PeerProtocolError

PACKET_BYTES_MAX: Final = 256 * 1024
_HEADER_BYTES: Final = 5
_MORE: Final = 1
_CONTROL: Final = 2


def _header(length: int, *, flags: int) -> bytes:
    writer = BytesWriter()
    write_u32_be(writer, length)
    writer.append(flags)
    return writer.getvalue()


def cut(frame: bytes, *, control: bool = False) -> list[bytes]:
    """Return the packets of a frame. Most frames have one."""
    channel = _CONTROL if control else 0
    length = len(frame)
    if length <= PACKET_BYTES_MAX:
        return [_header(length, flags=channel) + frame]
    return [packet.pack() for packet in cut_lazily(frame, control=control)]


class LazyPacket:
    """A packet of a long frame whose bytes are copied only when it is sent. So several links can share the frame."""

    __slots__ = ("_flags", "_frame", "_start", "_stop")

    def __init__(self, frame: bytes, start: int, *, control: bool) -> None:
        self._frame = frame
        self._start = start
        self._stop = min(start + PACKET_BYTES_MAX, len(frame))
        self._flags = (_CONTROL if control else 0) | (_MORE if self._stop < len(frame) else 0)

    def size_bytes(self) -> int:
        return _HEADER_BYTES + self._stop - self._start

    def pack(self) -> bytes:
        return _header(self._stop - self._start, flags=self._flags) + self._frame[self._start : self._stop]


def cut_lazily(frame: bytes, *, control: bool = False) -> list[LazyPacket]:
    """Like `cut`, without copying the frame. It must not be empty."""
    return [LazyPacket(frame, start, control=control) for start in range(0, len(frame), PACKET_BYTES_MAX)]


class PacketReader:
    """Turns the bytes of a link into frames."""

    __slots__ = ("_buffer", "_parts", "_sizes", "frame_bytes_max")

    def __init__(self, frame_bytes_max: int) -> None:
        """Longer frames than `frame_bytes_max` are rejected before they are stored."""
        self.frame_bytes_max = frame_bytes_max
        self._buffer = b""
        self._parts: tuple[list[bytes], list[bytes]] = ([], [])
        self._sizes = [0, 0]

    def feed(self, data: bytes) -> list[bytes]:
        """Return the frames that these bytes complete. Raises PeerProtocolError for malformed packets."""
        if self._buffer:
            data = self._buffer + data
        frames: list[bytes] = []
        position, end = 0, len(data)
        while end - position >= _HEADER_BYTES:
            length, flags = int(read_u32_be(data, position)), data[position + 4]
            # Empty packets of an unfinished frame would take memory that no limit counts.
            if length > PACKET_BYTES_MAX or flags > 3 or (not length and flags & _MORE):
                raise PeerProtocolError("bad packet header")
            start = position + _HEADER_BYTES
            if start + length > end:
                break
            position = start + length
            channel = flags >> 1
            parts = self._parts[channel]
            if flags & _MORE or parts:
                frame = self._join(data[start:position], channel, more=bool(flags & _MORE))
                if frame is not None:
                    frames.append(frame)
            else:
                frames.append(data[start:position])
        self._buffer = data[position:] if position else data
        return frames

    def _join(self, piece: bytes, channel: int, *, more: bool) -> bytes | None:
        parts = self._parts[channel]
        parts.append(piece)
        self._sizes[channel] += len(piece)
        if self._sizes[channel] > self.frame_bytes_max:
            raise PeerProtocolError("frame too long")
        if more:
            return None
        frame = b"".join(parts)
        parts.clear()
        self._sizes[channel] = 0
        return frame
