r"""Words on a line, as Redis splits and quotes them: in configuration files, in inline requests, and for MONITOR.

`printable` uses the same escapes for users' text that goes to a terminal or a log.
"""

from __future__ import annotations

import re

_NAMED = {b"\n": b"n", b"\r": b"r", b"\t": b"t", b"\b": b"b", b"\a": b"a", b'"': b'"', b"\\": b"\\"}
_BY_LETTER = {letter: byte for byte, letter in _NAMED.items()}

_needs_care = re.compile(rb"[\"'\v\f]").search
_WORD = re.compile(
    rb"""
    (?P<plain> [^ \t\r\n"']* )  # As in Redis, a vertical tab or a form feed does not end this part.
    (?: " (?P<double> (?: [^"\\] | \\. )* ) "
      | ' (?P<single> (?: [^'\\] | \\' | \\(?!') )* ) '
    )?
    (?P<end> \s+ | \Z )?
    """,
    re.VERBOSE | re.DOTALL,
)
"""Everything is optional, and each byte can match in one way only. Otherwise refusing a long line would take quadratic
time."""
_unescape_all = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL).sub
_escape_all = re.compile(rb"[^ !#-\[\]-~]").sub


def split_words(line: bytes) -> list[bytes] | None:
    r"""Split a line as Redis's `sdssplitargs` does. Returns None if a quote is not closed.

    Double quotes allow the escapes ``\n \r \t \b \a \xHH``, and any other escaped byte stands for itself. Single quotes
    allow only ``\'``. A closing quote must be followed by a blank or the end.
    """
    if not _needs_care(line):
        return line.split()
    words: list[bytes] = []
    for word in _WORD.finditer(line.lstrip()):
        if word["end"] is None:
            return None
        if word[0]:
            double, single = word["double"] or b"", word["single"] or b""
            words.append(word["plain"] + _unescape_all(_unescaped, double) + single.replace(b"\\'", b"'"))
    return words


def _unescaped(match: re.Match[bytes]) -> bytes:
    hexadecimal, letter = match.groups()
    return bytes((int(hexadecimal, 16),)) if hexadecimal else _BY_LETTER.get(letter, letter)


def in_quotes(word: bytes) -> bytes:
    """Return a word in double quotes, with all but printable ASCII escaped, as Redis's `sdscatrepr` does."""
    return b'"%b"' % _escape_all(_escaped, word)


def _escaped(match: re.Match[bytes]) -> bytes:
    byte = match[0]
    return b"\\" + (_NAMED.get(byte) or b"x%02x" % byte[0])


def printable(text: str | bytes) -> str:
    """Return users' text as one line that a terminal only displays.

    Control characters (also C1 and those that reorder text) and bytes that are not UTF-8 become escapes that redis-cli
    reads. Backslashes stay as they are, so a second call changes nothing.
    """
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else _escaped_character(character) for character in text)


def printable_lines(text: str) -> str:
    """Return a text with each line made `printable`. The line breaks stay."""
    return "\n".join(map(printable, text.split("\n")))


def _escaped_character(character: str) -> str:
    stands_for_byte = "\udc80" <= character <= "\udcff"
    return _escape_all(
        _escaped, character.encode("utf-8", "surrogateescape" if stands_for_byte else "surrogatepass")
    ).decode()
