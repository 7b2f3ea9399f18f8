"""Parses the options of commands: words in any case and order, some of them with arguments."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from respkv.errors import ClientError, SyntaxProblemError


def options_in(
    words: Sequence[bytes], counts: Mapping[bytes, int], *, error: Callable[[bytes], ClientError] = lambda _: SyntaxProblemError()
) -> Iterator[tuple[bytes, Sequence[bytes]]]:
    """Return each option in capitals, with its arguments. `counts` says how many arguments each takes.

    Raises `error(word)` for another word or an option that lacks arguments, but only when it gets there: like Redis, commands report
    the first error.
    """
    place = 0
    while place < len(words):
        name = words[place].upper()
        end = place + 1 + counts.get(name, len(words))
        if end > len(words):
            raise error(words[place])
        yield name, words[place + 1 : end]
        place = end
