"""Parses the requests of one connection.

`RequestReader` is an incremental parser of RESP. It is fed bytes as they arrive, and returns the commands that are
complete.

Rule 1: the commands do not depend on how the bytes are cut into chunks.
Rule 2: memory is used for bytes that have arrived, never for a length that a header announces.
Rule 3: each byte of an argument is read a bounded number of times, even if the bytes arrive one by one.

Small, complete commands are nearly all traffic and take the fast path in `pipeline`. The parser here handles the rest:
inline and empty requests, long values, incomplete commands and errors.

It is stricter than Redis in four places: headers must end with CRLF (Redis accepts any byte instead of LF), the two
bytes after a value must be CRLF (Redis skips them), and a NUL in a header, or the first byte of a TLS connection, is an
error at once (Redis waits forever).
"""

from __future__ import annotations

import re
from collections import deque
from typing import Final

from respkv.config.quoting import split_words
from respkv.errors import NotAnIntegerError, ProtocolError
from respkv.pulse import BYTES_PER_STEP, PULSE
from respkv.resp.numbers import parse_integer
from respkv.resp.pipeline import ASTERISK, take_commands

CRLF: Final = b"\r\n"
_UNAUTHENTICATED_COUNT_MAX: Final = 10
"""The most arguments of a command before authentication."""
_UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16 * 1024
"""The longest argument before authentication."""
_LINE_BYTES_MAX: Final = 64 * 1024
KEPT_STEP_BYTES: Final = 64
"""A guess at the length of a command."""
_TLS_HANDSHAKE: Final = 0x16
"""The first byte of a TLS connection."""

# Skips many empty lines in one step.
_empty_lines: Final = re.compile(rb"[\r\n]*\n").match


class RequestReader:
    """The request parser of one connection.

    After each `feed`, run the commands that it returned and check `error`, `awaits_authentication` and `pending_bytes`.
    The limits may change at any time.
    """

    __slots__ = (
        "_bulk_bytes",
        "_command_bytes",
        "_held",
        "_missing",
        "_words",
        "arguments_max",
        "authenticated",
        "awaits_authentication",
        "bulk_bytes_max",
        "error",
        "kept",
        "pending_bytes",
    )

    def __init__(self, *, authenticated: bool = True) -> None:
        """Start between two commands."""
        self.bulk_bytes_max = 512 * 1024 * 1024
        """The longest argument. At least 4096, because `pipeline` accepts arguments of this size without a check."""
        self.arguments_max = 1024 * 1024
        """The most arguments of a command. At least 1024, because `pipeline` accepts this number without a check."""
        self.error: ProtocolError | None = None
        """If set, reply to the commands, then with this error, and close the connection. Nothing more is parsed."""
        self.awaits_authentication = False
        """If true, run the commands, which may include AUTH, then call `feed(b"")`: what follows is too long without
        authentication."""
        self.pending_bytes = 0
        """The received bytes of an incomplete command. The caller limits them."""
        self.authenticated = authenticated
        """Whether the limits for authenticated clients apply."""
        self.kept = bytearray()
        """Input that `parse_kept` parses later. Parsed commands take five times the memory of their bytes."""
        self._held = bytearray()
        """Unparsed bytes: the beginning of a line or of a value."""
        self._words: list[bytes] = []
        self._command_bytes = 0
        """The parsed bytes of the incomplete command."""
        self._missing = 0
        """The number of arguments that the incomplete command still lacks, or 0 between commands."""
        self._bulk_bytes = -1
        """The length of the next value, or -1 if its header has not been parsed yet."""

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Parse the next chunk. Returns the complete commands, each with at least one word."""
        commands: list[list[bytes]] = []
        if self.error is None:
            if self._held:
                self._resume(data, commands)
            else:
                self._parse(data, commands)
        return commands

    def parse_kept(self, commands: deque[list[bytes]], *, count: int) -> None:
        """Parse the kept input until there are at least `count` commands. Only authenticated clients have any."""
        kept, is_authenticated, step = self.kept, self.authenticated, KEPT_STEP_BYTES * (count - len(commands))
        self.authenticated = True
        while kept and len(commands) < count:
            commands.extend(self.feed(bytes(kept[:step])))
            del kept[:step]
            step *= 2
        self.authenticated = is_authenticated

    def _resume(self, data: bytes, commands: list[list[bytes]]) -> None:
        """Add a chunk to the unparsed bytes, and continue if it completes a line or a value."""
        held = self._held
        searched = len(held)
        held += data
        if self._bulk_bytes >= 0:
            if len(held) < self._bulk_bytes + 2:
                self.pending_bytes += len(data)
                return
            PULSE.announce_bytes(self._bulk_bytes)
            # Copy the value only once, because it can be long.
            with memoryview(held) as view:
                value, rest = bytes(view[: self._bulk_bytes]), bytes(view[self._bulk_bytes :])
            self._held = bytearray()
            if rest[:2] != CRLF:
                self._fail("invalid bulk length")
                return
            self._words.append(value)
            self._command_bytes += len(value) + 2
            self._missing -= 1
            self._bulk_bytes = -1
            if not self._missing:
                self._complete(commands)
            self._parse(rest[2:], commands)
            return
        if not self.awaits_authentication and len(held) <= _LINE_BYTES_MAX:
            line_end = CRLF if self._missing or held[0] == ASTERISK else b"\n"
            if held.find(line_end, max(0, searched - 1)) < 0:
                self.pending_bytes += len(data)
                return
        self._held = bytearray()
        self._parse(bytes(held), commands)

    def _parse(self, buffer: bytes, commands: list[list[bytes]]) -> None:
        """Parse all that is complete, and keep the rest."""
        position = 0
        self.awaits_authentication = False
        while position < len(buffer):
            start = position
            if self._missing:
                position = self._read_words(buffer, position)
                if not self._missing:
                    self._complete(commands)
            elif buffer[position] != ASTERISK:
                position = self._read_inline(buffer, position, commands)
            elif self.authenticated and (behind := take_commands(buffer, position, commands)) > position:
                position = behind
            else:
                position = self._read_count(buffer, position)
            if position == start or self.error is not None:
                break
        if self.awaits_authentication and not commands:
            self.awaits_authentication = False
            self._fail("unauthenticated bulk length" if self._missing else "unauthenticated multibulk length")
        elif self.error is None:
            if position < len(buffer):
                self._held += memoryview(buffer)[position:]
            self.pending_bytes = self._command_bytes + len(buffer) - position

    def _read_count(self, buffer: bytes, position: int) -> int:
        """Parse a line like `*3`. Returns the position after it, or the same position if it is incomplete or wrong."""
        line_end = buffer.find(CRLF, position)
        if line_end < 0:
            if len(buffer) - position > _LINE_BYTES_MAX:
                self._fail("too big mbulk count string")
            return position
        count = _number_after_type(buffer[position:line_end])
        if count is None or count > self.arguments_max:
            self._fail("invalid multibulk length")
            return position
        if count > _UNAUTHENTICATED_COUNT_MAX and not self.authenticated:
            self.awaits_authentication = True
            return position
        if count > 0:  # Like Redis, skip commands without arguments.
            self._missing = count
            self._command_bytes = line_end + 2 - position
        return line_end + 2

    def _read_words(self, buffer: bytes, position: int) -> int:
        """Parse the remaining arguments of the command, as far as they have arrived.

        Returns the position after them.
        """
        start = position
        received = len(buffer)
        words = self._words
        missing, size = self._missing, self._bulk_bytes
        while missing:
            if size < 0:
                line_end = buffer.find(CRLF, position)
                if line_end < 0:
                    if received - position > _LINE_BYTES_MAX:
                        self._fail("too big bulk count string")
                    break
                size = self._strict_size(buffer[position:line_end])
                if size < 0:
                    break
                position = line_end + 2
            end = position + size
            if received < end + 2:
                break
            if not buffer.startswith(CRLF, end):
                self._fail("invalid bulk length")
                break
            words.append(buffer[position:end])
            position = end + 2
            missing -= 1
            size = -1
        self._missing, self._bulk_bytes = missing, size
        self._command_bytes += position - start
        return position

    def _strict_size(self, line: bytes) -> int:
        """Return the length in a line like `$5`, or -1 if it is wrong or too long."""
        if not line.startswith(b"$"):
            # Redis returns the byte as it is, except that line breaks become blanks.
            found = line[:1].decode("utf-8", "surrogateescape") or "\r"
            self._fail(f"expected '$', got '{found}'")
            return -1
        size = _number_after_type(line)
        if size is None or not 0 <= size <= self.bulk_bytes_max:
            self._fail("invalid bulk length")
            return -1
        if size > _UNAUTHENTICATED_BULK_BYTES_MAX and not self.authenticated:
            self.awaits_authentication = True
            return -1
        return size

    def _read_inline(self, buffer: bytes, position: int, commands: list[list[bytes]]) -> int:
        """Parse a line of words. Returns the position after it, or the same position if it is incomplete or wrong."""
        if buffer[position] == _TLS_HANDSHAKE:
            self._fail("TLS on a port without TLS")
            return position
        line_end = buffer.find(b"\n", position)
        # Like Redis, find no end of a line that contains NUL. So binary data is not taken for commands.
        if line_end < 0 or buffer.find(0, position, line_end) >= 0:
            if len(buffer) - position > _LINE_BYTES_MAX:
                self._fail("too big inline request")
            return position
        words = split_words(buffer[position:line_end])
        if words is None:
            self._fail("unbalanced quotes in request")
            return position
        if not words:
            empty_lines = _empty_lines(buffer, line_end)
            return empty_lines.end() if empty_lines else line_end + 1
        commands.append(words)
        return line_end + 1

    def _complete(self, commands: list[list[bytes]]) -> None:
        PULSE.announce(max(len(self._words), self._command_bytes // BYTES_PER_STEP))
        commands.append(self._words)
        self._words = []
        self._command_bytes = 0

    def _fail(self, text: str) -> None:
        """Stop parsing, and free the memory."""
        self.error = ProtocolError(f"Protocol error: {text}")
        self._held = bytearray()
        self._words = []
        self.pending_bytes = 0


def _number_after_type(line: bytes) -> int | None:
    try:
        return parse_integer(line[1:])
    except NotAnIntegerError:
        return None
