"""Parses the options of commands: words in any case and order, some of them with arguments.

Like Redis, commands report the first error. So each option is checked before the next word is looked at.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from respkv.errors import ClientError, SyntaxProblemError

Parsers = dict[bytes, "Callable[[bytes], Any] | None"]
"""For each option, the function that parses its argument, or None if it takes none."""
Options = dict[bytes, Any]
"""The options that were given, in capitals, with their parsed arguments."""
ErrorOf = Callable[[bytes], ClientError]
"""Returns the error for a word that is no option, or lacks its arguments. The default is "syntax error"."""


def parse_options(words: list[bytes], parsers: Parsers, *, error: ErrorOf | None = None) -> Options:
    """Parse options with at most one argument. Of a repeated option, the last position and the last argument count."""
    options: Options = {}
    place = 0
    while place < len(words):
        name = words[place] if words[place] in parsers else words[place].upper()
        parser = parsers.get(name)
        end = place + (1 if parser is None else 2)
        if name not in parsers or end > len(words):
            raise SyntaxProblemError() if error is None else error(words[place])
        if name in options:
            del options[name]
        options[name] = None if parser is None else parser(words[place + 1])
        place = end
    return options


def options_in(
    words: list[bytes], counts: Mapping[bytes, int], *, error: ErrorOf | None = None
) -> Iterator[tuple[bytes, list[bytes]]]:
    """Return options one by one, for those that have several arguments or depend on earlier ones.

    `counts` says how many each takes.
    """
    place = 0
    while place < len(words):
        name = words[place].upper()
        end = place + 1 + counts.get(name, len(words))
        if end > len(words):
            raise SyntaxProblemError() if error is None else error(words[place])
        yield name, words[place + 1 : end]
        place = end


def leading_flags(words: list[bytes], flags: frozenset[bytes]) -> list[bytes]:
    """Return the first words in capitals, as long as they are among these flags."""
    found: list[bytes] = []
    for word in words:
        if word.upper() not in flags:
            break
        found.append(word.upper())
    return found


def parse_choice(word: bytes, choices: tuple[bytes, ...], text: str = "") -> bytes:
    """Return a word in capitals if it is one of the choices. `text` is the error otherwise."""
    choice = word.upper()
    if choice not in choices:
        raise SyntaxProblemError(text)
    return choice


def parse_mode(words: list[bytes], modes: tuple[bytes, ...], text: str = "") -> bytes:
    """Return the mode that an optional last word names. The first mode is the default."""
    return parse_choice(b" ".join(words), modes, text) if words else modes[0]
