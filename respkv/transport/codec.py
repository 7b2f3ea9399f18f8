"""Decode messages of other nodes. A malformed message closes the link. Pure."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from respkv.errors import PeerProtocolError


def decoder[Shape](shape: type[Shape]) -> Callable[[bytes], Shape]:
    """Return a function that decodes messages of this type. It raises PeerProtocolError for all others."""
    decode: Callable[[bytes], Shape] = msgspec.msgpack.Decoder(shape).decode

    def read(body: bytes) -> Shape:
        try:
            return decode(body)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise PeerProtocolError(f"malformed message: {error}") from None

    return read
