"""Reads the words of an FT.* command from left to right."""

from __future__ import annotations

from collections.abc import Sequence

from respkv.errors import ClientError, as_text
from respkv.resp.numbers import parse_double, plain_number


def quoted(word: bytes) -> str:
    """Quote a client's argument for an error message, truncated to 100 bytes."""
    return f"`{as_text(word[:100])}`"


def unsupported(what: str | bytes) -> ClientError:
    """Return the error for a feature of Redis that respkv leaves out."""
    return ClientError(f"{as_text(what[:100]) if isinstance(what, bytes) else what} is not supported")


class Arguments:
    """A cursor over the arguments of a command. The parameter `option` names the option in error messages."""

    __slots__ = ("_words", "position")

    def __init__(self, words: Sequence[bytes]) -> None:
        self._words = words
        self.position = 0

    def __bool__(self) -> bool:
        return self.position < len(self._words)

    def peek(self, ahead: int = 0) -> bytes:
        """Return the next word, or one further ahead, in upper case. Returns empty bytes at the end."""
        position = self.position + ahead
        return self._words[position][:100].upper() if position < len(self._words) else b""

    def skip(self, keyword: bytes) -> bool:
        """Take the next word if it is this keyword."""
        is_next = self.peek() == keyword
        self.position += is_next
        return is_next

    def word(self, option: str) -> bytes:
        if self.position >= len(self._words):
            raise ClientError(f"Bad arguments for {option}: an argument is missing")
        self.position += 1
        return self._words[self.position - 1]

    def integer(self, option: str, *, least: int = 0, most: int = 10**18 - 1) -> int:
        word = self.word(option)
        number = plain_number(word)
        if not least <= number <= most:
            raise ClientError(f"Bad arguments for {option}: {quoted(word)} is not an integer from {least} to {most}")
        return number

    def number(self, option: str, *, most: float = 1e9) -> float:
        """Read a number that is not negative."""
        word = self.word(option)
        error = f"Bad arguments for {option}: {quoted(word)} is not a number from 0 to {most:.0f}"
        number = parse_double(word, error)
        if not 0 <= number <= most:
            raise ClientError(error)
        return number

    def counted(self, option: str, *, most: int) -> Sequence[bytes]:
        """Read a count, and then this many words."""
        count = self.integer(option, most=most)
        words = self._words[self.position : self.position + count]
        if len(words) < count:
            raise ClientError(f"Bad arguments for {option}: expected {count} arguments, but got {len(words)}")
        self.position += count
        return words
