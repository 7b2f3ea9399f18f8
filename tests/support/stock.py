"""Runs redis-server to compare replies with it."""

from __future__ import annotations

import itertools
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.harness import ReplyCounter, packed, split_replies
from tools.programs import find

Command = list[bytes]

START_S = 10.0
REPLY_S = 10.0


@contextmanager
def stock_server(folder: Path, *directives: str, program: str = "redis-server") -> Iterator[Path]:
    """Run redis-server, or one of `tools.programs.SERVERS`, without persistence. Yields the path of its socket."""
    path = folder / "redis.sock"
    # With a port and without `bind`, it would listen on all addresses of the machine.
    network = ["--unixsocket", str(path), "--bind", "127.0.0.1", "--port", "0"]
    options = [*network, "--dir", str(folder), "--save", "", "--appendonly", "no", *directives]
    process = subprocess.Popen([find(program) or program, *options], stdout=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + START_S
        while not answers(path):
            assert process.poll() is None, "redis-server ended"
            assert time.monotonic() < deadline, "redis-server does not answer"
            time.sleep(0.01)
        yield path
    finally:
        process.kill()
        process.wait()


def answers(path: Path) -> bool:
    """Return whether the server accepts connections."""
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            probe.connect(str(path))
        except OSError:
            return False
    return True


class StockConnection:
    """A client of redis-server, with the methods of `harness.Connection`."""

    def __init__(self, address: Path | tuple[str, int]) -> None:
        if isinstance(address, Path):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.settimeout(REPLY_S)
            self.socket.connect(str(address))
        else:
            self.socket = socket.create_connection(address, REPLY_S)
        self.is_closed = False

    def __enter__(self) -> StockConnection:
        return self

    def __exit__(self, *exception: object) -> None:
        self.socket.close()

    def ask(self, *commands: str | list[bytes]) -> bytes:
        """Send commands in one packet, and return their replies, or fewer if the server closes the connection."""
        try:
            self.socket.sendall(b"".join(packed(each) for each in commands))
            return self.replies(len(commands))
        except BrokenPipeError, ConnectionResetError:
            self.is_closed = True
            return b""

    def exchange(self, data: bytes) -> bytes:
        """Send raw bytes that end with a PING.

        Returns everything up to its reply, or until the server closes the connection.
        """
        received = b""
        try:
            self.socket.sendall(data)
            while not received.endswith(b"+PONG\r\n") or received.count(b"+PONG") < data.count(b"PING"):
                piece = self.socket.recv(1 << 20)
                received += piece
                if not piece:
                    self.is_closed = True
                    break
        except BrokenPipeError, ConnectionResetError:
            self.is_closed = True
        return received

    def replies(self, count: int) -> bytes:
        """Wait for this number of replies."""
        data, counter = b"", ReplyCounter()
        while counter.count(data) < count and not self.is_closed:
            piece = self.socket.recv(1 << 20)
            data += piece
            self.is_closed = not piece
        return data


def differences(sent: list[Command], ours: bytes, theirs: bytes) -> list[tuple[Command, bytes | None, bytes | None]]:
    """Return the commands whose replies differ, with both replies."""
    if is_same(ours, theirs):
        return []
    replies = itertools.zip_longest(sent, split_replies(ours), split_replies(theirs))
    return [
        (command, our, their)
        for command, our, their in replies
        if not is_same(our or b"", their or b"") and not is_ttl(command, our, their)
    ]


def is_ttl(command: Command, our: bytes | None, their: bytes | None) -> bool:
    """Return whether both replies are the same TTL. A second may have passed between them."""
    if command[0].upper() != b"TTL" or our is None or their is None:
        return False
    return our[:1] == their[:1] == b":" and abs(int(our[1:]) - int(their[1:])) <= 1


def is_same(ours: bytes, theirs: bytes) -> bool:
    """Return whether replies are equal. Times near the present one (EXPIRETIME after EXPIRE) may differ by a minute."""
    our_lines, their_lines = ours.split(b"\r\n"), theirs.split(b"\r\n")
    return ours == theirs or (
        len(our_lines) == len(their_lines)
        and all(our == their or is_near(our, their) for our, their in zip(our_lines, their_lines, strict=True))
    )


def is_near(our: bytes, their: bytes) -> bool:
    if not (our.startswith(b":") and their.startswith(b":")):
        return False
    left, right, now_s = int(our[1:]), int(their[1:]), time.time_ns() // 10**9
    return any(abs(left - now_s * unit) < 5000 * unit and abs(left - right) < 60 * unit for unit in (1, 1000))
