"""Parses the regular expressions of `=~` into a tree.

The syntax is the common part of Rust's `regex`, which Redis uses, and Python's `re`. The rest is refused by name.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from respkv.errors import ClientError, RefusalError

CHARACTERS_MAX: Final = 4096
SIZE_MAX: Final = 4096
"""The maximum number of nodes in a regular expression, with each `{n,m}` expanded."""
GROUPS_DEEP_MAX: Final = 16

_COUNT: Final = re.compile(r"[*+?]|\{([0-9]{1,9})(?:(,)([0-9]{1,9})?)?\}")
_FLAGS: Final = re.compile(r"\?([ims]*)(?:-([ims]+))?([:)])")
_GROUP_NAME: Final = re.compile(r"\?P?<[A-Za-z_][A-Za-z_0-9]*>")
_CODE: Final = re.compile(r"x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|[xu]\{([0-9a-fA-F]{1,5}|10[0-9a-fA-F]{4})\}")
_CONTROLS: Final = {"a": "\a", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_ASSERTIONS: Final = {"A": "start", "z": "end", "b": "boundary", "B": "no boundary"}


def is_word(character: str) -> bool:
    return character.isalnum() or character == "_"


_CLASSES: Final = {"d": str.isdecimal, "s": str.isspace, "w": is_word}


def _cases(character: str) -> list[str]:
    return [each for each in (character, character.lower(), character.upper()) if len(each) == 1]


@dataclass(slots=True)
class Characters:
    """One character out of a set."""

    ranges: list[tuple[str, str]]
    classes: str = ""
    """The letters of `\\d`, `\\s`, `\\w` and their opposites."""
    is_negated: bool = False
    ignores_case: bool = False
    size: int = 1

    def has(self, character: str) -> bool:
        for each in _cases(character) if self.ignores_case else (character,):
            for first, last in self.ranges:
                if first <= each <= last:
                    return not self.is_negated
        for letter in self.classes:
            if _CLASSES[letter.lower()](character) == letter.islower():
                return not self.is_negated
        return self.is_negated


@dataclass(slots=True)
class Assertion:
    """A condition on the characters before and after a position."""

    kind: str
    size: int = 1

    def holds(self, before: str, after: str) -> bool:
        """Return whether the assertion holds between two characters. An empty string is the text's start or end."""
        if self.kind in {"start", "end"}:
            return not (before if self.kind == "start" else after)
        if self.kind in {"line start", "line end"}:
            return (before if self.kind == "line start" else after) in {"", "\n"}
        return (is_word(before) != is_word(after)) == (self.kind == "boundary")


@dataclass(slots=True)
class Choice:
    """Alternatives, each of which is a sequence."""

    sequences: list[list[Regex]]
    size: int


@dataclass(slots=True)
class Repetition:
    """`*`, `+`, `?` or `{least,most}`."""

    child: Regex
    least: int
    most: int | None
    size: int


Regex = Characters | Assertion | Choice | Repetition


def parse_regex(text: str) -> Choice:
    """Parse a regular expression. Raises ClientError if it is invalid, unsupported or too large."""
    if len(text) > CHARACTERS_MAX:
        raise RefusalError(f"a regular expression can have at most {CHARACTERS_MAX} characters")
    return _Parser(text).whole()


def _unsupported(construct: str) -> RefusalError:
    return RefusalError(f"regular expressions in JSON paths do not support {construct}")


def _checked(size: int) -> int:
    if size > SIZE_MAX:
        raise RefusalError(f"a regular expression can have at most {SIZE_MAX} parts, with its repetitions written out")
    return size


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._flags: set[str] = set()

    def whole(self) -> Choice:
        choice = self._choice(0)
        if self._at < len(self._text):
            raise self._invalid("a ')' has no '('")
        return choice

    def _choice(self, depth: int) -> Choice:
        if depth > GROUPS_DEEP_MAX:
            raise RefusalError(f"a regular expression can have at most {GROUPS_DEEP_MAX} levels of groups")
        sequences: list[list[Regex]] = [[]]
        size = 1
        while self._peek() not in {"", ")"}:
            if self._take("|"):
                sequences.append([])
                size = _checked(size + 1)
            elif atom := self._atom(depth):
                sequences[-1].append(self._repeated(atom))
                size = _checked(size + sequences[-1][-1].size)
        return Choice(sequences, size)

    def _repeated(self, atom: Regex) -> Regex:
        count = self._match(_COUNT)
        if not count:
            return atom
        if self._take("+"):
            raise _unsupported("possessive repetitions")
        # A lazy repetition matches the same texts as a greedy one.
        self._take("?")
        least, most = int(count[0] == "+"), 1 if count[0] == "?" else None
        if count[1]:
            least = int(count[1])
            most = int(count[3]) if count[3] else None if count[2] else least
        if most is not None and most < least:
            raise self._invalid("the maximum of a repetition is below its minimum")
        optional = 1 if most is None else most - least
        return Repetition(atom, least, most, _checked(1 + least * atom.size + optional * (atom.size + 1)))

    def _atom(self, depth: int) -> Regex | None:
        """Parse one atom. Returns None for `(?flags)`, which matches nothing itself."""
        sign = self._next()
        if sign == "(":
            return self._group(depth)
        if sign == "[":
            return self._set()
        if sign == ".":
            return Characters([] if "s" in self._flags else [("\n", "\n")], is_negated=True)
        if sign in "^$":
            return Assertion("line " * ("m" in self._flags) + ("start" if sign == "^" else "end"))
        if sign in "*+?{":
            raise self._invalid(f"'{sign}' repeats nothing, or is not a valid repetition")
        if sign == "\\":
            if self._peek() in _ASSERTIONS:
                return Assertion(_ASSERTIONS[self._next()])
            if self._peek().lower() in _CLASSES:
                return Characters([], self._next())
            sign = self._escaped()
        return Characters(self._single(sign), ignores_case="i" in self._flags)

    def _single(self, character: str) -> list[tuple[str, str]]:
        return [(each, each) for each in (dict.fromkeys(_cases(character)) if "i" in self._flags else character)]

    def _group(self, depth: int) -> Choice | None:
        outer = self._flags
        if flags := self._match(_FLAGS):
            self._flags = (outer | set(flags[1])) - set(flags[2] or "")
            if flags[3] == ")":
                return None
        elif self._text.startswith(("?=", "?!", "?<=", "?<!"), self._at):
            raise _unsupported("look-around")
        elif self._take("?P="):
            raise _unsupported("backreferences")
        elif not self._match(_GROUP_NAME) and self._peek() == "?":
            raise _unsupported(f"the group '({self._text[self._at : self._at + 3]}'. The flags are i, m and s")
        choice = self._choice(depth + 1)
        if not self._take(")"):
            raise self._invalid("a '(' is not closed")
        self._flags = outer
        return choice

    def _set(self) -> Characters:
        members = Characters([], is_negated=self._take("^"), ignores_case="i" in self._flags)
        start = self._at
        while self._at == start or not self._take("]"):
            if self._peek() == "\\" and self._text[self._at + 1 : self._at + 2].lower() in _CLASSES:
                self._at += 1
                members.classes += self._next()
                continue
            first = self._member()
            if self._peek() != "-" or self._text.startswith(("-]", "--"), self._at):
                members.ranges += self._single(first)
                continue
            self._at += 1
            last = self._member()
            if last < first:
                raise self._invalid("a range ends before its start")
            members.ranges.append((first, last))
        return members

    def _member(self) -> str:
        if self._text.startswith(("[", "&&", "--", "~~"), self._at):
            raise _unsupported("named classes, nested sets and operations on sets. Escape '[', '&&', '--' and '~~'")
        sign = self._next()
        if not sign:
            raise self._invalid("a '[' is not closed")
        return self._escaped() if sign == "\\" else sign

    def _escaped(self) -> str:
        """Return the character that follows a backslash."""
        if code := self._match(_CODE):
            return chr(int(code[1] or code[2] or code[3], 16))
        sign = self._next()
        if not sign:
            raise self._invalid("it ends with a backslash")
        if sign in _CONTROLS:
            return _CONTROLS[sign]
        if sign in "123456789k":
            raise _unsupported("backreferences")
        if sign.isalnum() or sign in "<>":
            raise _unsupported(f"the escape '\\{sign}'")
        return sign

    def _peek(self) -> str:
        return self._text[self._at : self._at + 1]

    def _next(self) -> str:
        sign = self._peek()
        self._at += len(sign)
        return sign

    def _take(self, token: str) -> bool:
        is_there = self._text.startswith(token, self._at)
        self._at += len(token) * is_there
        return is_there

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        found = pattern.match(self._text, self._at)
        if found:
            self._at = found.end()
        return found

    def _invalid(self, reason: str) -> ClientError:
        return ClientError(f"invalid regular expression in a JSON path: at position {self._at}, {reason}")
