"""The fast path for small, complete commands.

Unusual headers, long values and incomplete commands are left to the parser in `reader`. It reads headers byte by byte.
Compiled, that creates no objects but the words. hiredis parses replies, so it would need a search for huge headers
first (it would reserve the memory) and a check of all types afterwards, and still accept some malformed requests.
"""

from __future__ import annotations

from typing import Final

from librt.strings import read_u16_be

SIZE_MAX: Final = 4096
"""The longest argument that this path accepts. No limit of a connection is lower."""
COUNT_MAX: Final = 1024
ASTERISK: Final = 0x2A
_DOLLAR: Final = 0x24
_ZERO: Final = 0x30
_CRLF: Final = 0x0D0A


def take_commands(data: bytes, position: int, commands: list[list[bytes]]) -> int:
    """Append the complete commands from a position on. Returns the position after the last one."""
    words: list[bytes] = []
    at, missing, last = position, 0, len(data) - 2
    while at + 2 <= last:
        number = data[at + 1] - _ZERO
        if data[at] != (_DOLLAR if missing else ASTERISK) or not 0 <= number <= 9:
            break
        at += 2
        while read_u16_be(data, at) != _CRLF:
            digit = data[at] - _ZERO
            if not (0 <= digit <= 9 and 0 < number <= SIZE_MAX and at < last):
                return position
            number = 10 * number + digit
            at += 1
        at += 2
        if not missing:
            if not 0 < number <= COUNT_MAX:
                break
            missing = number
            continue
        end = at + number
        if number > SIZE_MAX or end > last or read_u16_be(data, end) != _CRLF:
            break
        words.append(data[at:end])
        at = end + 2
        missing -= 1
        if not missing:
            commands.append(words)
            words, position = [], at
    return position
