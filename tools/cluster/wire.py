"""A client that sends exact bytes and sees every byte of the reply."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence
from typing import Any

import hiredis

from respkv.resp.writer import bulks

REPLY_S = 20.0
READ_BYTES = 1 << 20
PIPELINE_LEN = 500

Word = str | bytes | int


def packed(*words: Word) -> bytes:
    """Encode a command in RESP."""
    return bulks([word if isinstance(word, bytes) else str(word).encode() for word in words])


class Wire:
    """A connection. It returns errors as values of `hiredis.ReplyError`."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.reader = hiredis.Reader()

    def __enter__(self) -> Wire:
        return self

    def __exit__(self, *exception: object) -> None:
        self.socket.close()

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def reply(self) -> Any:
        """Return the next reply, or raise `ConnectionError` if the node closes the connection."""
        while (reply := self.reader.gets()) is False:
            data = self.socket.recv(READ_BYTES)
            if not data:
                raise ConnectionError("closed by the node")
            self.reader.feed(data)
        return reply

    def ask(self, *words: Word) -> Any:
        """Run a command."""
        self.send(packed(*words))
        return self.reply()

    def ask_all(self, commands: Sequence[Sequence[Word]]) -> list[Any]:
        """Run many commands in pipelines."""
        replies: list[Any] = []
        for start in range(0, len(commands), PIPELINE_LEN):
            part = commands[start : start + PIPELINE_LEN]
            self.send(b"".join(packed(*words) for words in part))
            replies += [self.reply() for _ in part]
        return replies

    def bytes_until_close(self) -> bytes:
        """Return everything until the node closes the connection, or raise `TimeoutError`."""
        data = b""
        while piece := self.received():
            data += piece
        return data

    def received(self) -> bytes:
        """Return the next bytes, or nothing if the node has closed the connection."""
        try:
            return self.socket.recv(READ_BYTES)
        except ConnectionResetError:
            return b""

    def read_exactly(self, size: int) -> bytes:
        """Return this many bytes, or fewer if the node closes the connection."""
        data = b""
        while len(data) < size and (piece := self.socket.recv(size - len(data))):
            data += piece
        return data


def wire_to(port: int, *, host: str = "127.0.0.1", timeout_s: float = REPLY_S) -> Wire:
    connection = socket.create_connection((host, port), timeout=timeout_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return Wire(connection)


def is_error(reply: object, code: str = "") -> bool:
    """Return whether a reply is an error that starts with this code."""
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith(code)


def errors_in(replies: Iterable[object]) -> list[str]:
    return [str(reply) for reply in replies if isinstance(reply, hiredis.ReplyError)]
