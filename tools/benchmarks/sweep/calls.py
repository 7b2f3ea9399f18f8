"""Defines a case of the sweep, and sends its commands over several connections."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from tools.benchmarks.replay import Command, Operation
from tools.benchmarks.sweep.keys import KEYS
from tools.cluster.wire import Word, is_error, packed


class ReplyError(Exception):
    """A reply is an error, or shows that the command had nothing to do."""


class Connection(Protocol):
    """It returns error replies as values."""

    def send(self, data: bytes) -> None: ...

    def reply(self) -> Any: ...


def commands_in(text: str) -> list[list[str]]:
    return [shlex.split(line) for line in text.split(";") if line.strip()]


@dataclass(frozen=True)
class Case:
    """What one call sends. Semicolons separate commands, and words are quoted as in a shell.

    Cases share the keys of `KEYS`, so `before` and `after` must leave each at its size. These texts are replaced:

        a: b:           at the start of a word, by two hash tags that have different leaders
        <n> <mid>       by the size, and half of it
        <i>             by the number of the call in its round
        <u>             by a number that rises with each call, so that a write changes its value
        <first> <last>  as a word, by the first or last value in the replies to `before`
    """

    measured: str
    before: str = ""
    after: str = ""
    variant: str = ""
    """Tells the cases of one command apart."""
    like: str = ""
    """If Valkey lacks the command or cannot repeat it, the name of the case that it runs instead."""
    uses: str = ""
    """An entry of `KEYS` that it needs but does not name."""
    may_be_empty: bool = False
    """Whether a null, a zero or an empty array is a proper reply. Otherwise that is a miss, which is too cheap."""
    has_subcommand: bool = False

    @property
    def name(self) -> str:
        words = self.measured.partition(";")[0].split()
        return " ".join([*words[: 1 + self.has_subcommand], *self.variant.split()])

    @property
    def keys(self) -> list[str]:
        """The entries of `KEYS` that it needs."""
        words = {self.uses, *itertools.chain(*commands_in(f"{self.before};{self.measured};{self.after}"))}
        return [key for key in KEYS if key in words]


def _values(reply: Any) -> Iterator[Any]:
    if isinstance(reply, list):
        for each in reply:
            yield from _values(each)
    else:
        yield reply


class Clients:
    """The connections to one system, whose keys have one size."""

    def __init__(self, connections: Sequence[Connection], *, size: int, tags: Mapping[str, str]) -> None:
        """`tags` has the replacements of `a:` and `b:`."""
        self._connections = connections
        self._size = size
        self._tags = tags
        self._serials = itertools.count(1)
        self._written: set[str] = set()

    def tagged(self, word: Word) -> Word:
        return self._tags[word[:2]] + word[2:] if isinstance(word, str) and word[:2] in self._tags else word

    def write_keys(self, case: Case) -> bool:
        """Write those keys of a case that are missing, and return whether there were any."""
        missing = [key for key in case.keys if key not in self._written]
        for key in missing:
            for command in KEYS[key](key, self._size):
                self.send([[[self.tagged(word) for word in command]]])
            self._written.add(key)
        return bool(missing)

    def send(self, operations: Sequence[Operation], *, may_be_empty: bool = True) -> list[list[Any]]:
        """Return the replies to each operation. Each connection sends one, and then all wait for their replies."""
        replies: list[list[Any]] = []
        for start in range(0, len(operations), len(self._connections)):
            wave = list(zip(self._connections, operations[start:], strict=False))
            for connection, operation in wave:
                if operation:
                    connection.send(b"".join(packed(*command) for command in operation))
            replies += [[connection.reply() for _ in operation] for connection, operation in wave]
        for command, reply in zip(itertools.chain(*operations), itertools.chain(*replies), strict=True):
            is_miss = not may_be_empty and reply in (None, 0, [], [None])
            if is_miss or any(map(is_error, reply if isinstance(reply, list) else [reply])):
                raise ReplyError(f"{command[0]!s} has returned {reply!r:.200}")
        return replies

    def prepare(self, case: Case, count: int) -> tuple[list[Operation], list[Operation]]:
        """Send `before` for a round of calls. Return their measured operations, and those that follow."""
        texts = [
            {"<n>": self._size, "<mid>": self._size // 2, "<i>": number, "<u>": next(self._serials)}
            for number in range(count)
        ]
        replies = self.send(self._operations(case.before, texts, [{}] * count))
        values = [list(_values(each)) for each in replies]
        words = [{"<first>": each[0], "<last>": each[-1]} if each else {} for each in values]
        return self._operations(case.measured, texts, words), self._operations(case.after, texts, words)

    def _operations(
        self, template: str, texts: Sequence[Mapping[str, int]], words: Sequence[Mapping[str, Word]]
    ) -> list[Operation]:
        commands = commands_in(template)
        return [[self._filled(command, *each) for command in commands] for each in zip(texts, words, strict=True)]

    def _filled(self, command: Sequence[str], texts: Mapping[str, int], words: Mapping[str, Word]) -> Command:
        filled: list[Word] = []
        for word in command:
            text = word
            for mark, number in texts.items():
                text = text.replace(mark, str(number))
            filled.append(words[word] if word in words else self.tagged(text))
        return filled
