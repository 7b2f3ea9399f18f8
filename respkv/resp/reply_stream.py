"""Decodes the replies and pushed messages of a server, for a tool of the command line that reads the socket itself."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import hiredis


class ReplyStream:
    """RESP2 or RESP3. A pushed message is a list, and an error reply an exception that is returned, not raised."""

    def __init__(self, receive: Callable[[], bytes]) -> None:
        """`receive` returns the next bytes, and none at the end."""
        self._receive = receive
        self._reader = hiredis.Reader(protocolError=ConnectionAbortedError, notEnoughData=self)

    def read(self) -> Any:
        """Return the next reply. Raises ConnectionError if the bytes end or are no RESP."""
        while (reply := self._reader.gets()) is self:
            if not (data := self._receive()):
                raise ConnectionResetError("the connection was closed")
            self._reader.feed(data)
        return reply
