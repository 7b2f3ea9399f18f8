"""Parses paths into JSON documents.

A path that begins with `$` is a JSONPath, and commands reply with a list for all its matches. Any other is a *legacy*
path, such as `.a.b`, `a[0]` or `.` for the root. It has the same parts, but commands reply with one value or an error.
"""

from __future__ import annotations

import re
from typing import Final, NoReturn

from respkv.datatypes.json.regex_syntax import parse_regex
from respkv.datatypes.json.selectors import (
    Comparison,
    Condition,
    Constant,
    Descent,
    Exists,
    Filter,
    Index,
    Junction,
    Location,
    Match,
    Name,
    Operand,
    Query,
    RegexMatch,
    Search,
    Selector,
    Slice,
    Union,
    Wildcard,
)
from respkv.datatypes.json.texts import Json, decode
from respkv.errors import ClientError, RefusalError

__all__ = ["NESTING_MAX", "PATH_BYTES_MAX", "Location", "Match", "Path", "parse_path"]

PATH_BYTES_MAX: Final = 4096
NESTING_MAX: Final = 16
"""The maximum nesting depth of filters and parentheses."""
_CACHED_PATHS_MAX: Final = 1024
_CACHED_BYTES_MAX: Final = 256

_NAME: Final = re.compile(r"""[^\s.\[\]()*,'"<>=&|?]+""")
_NAME_IN_FILTER: Final = re.compile(r"""[^\s.\[\]()*,'"<>=&|?!]+""")
_STRING: Final = re.compile(r""""((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'""", re.DOTALL)
_ESCAPE: Final = re.compile(r"(?:\\u[0-9a-fA-F]{4})+|\\.", re.DOTALL)
_INTEGER: Final = re.compile(r"-?[0-9]+")
_CONSTANT: Final = re.compile(r"true|false|null|-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
_OPERATOR: Final = re.compile(r"==|!=|<=|>=|<|>")


class Path:
    """A parsed path. It is shared by all commands that use the same text, and never changes."""

    def __init__(self, selectors: list[Selector], *, given: str, text: str, has_regex: bool) -> None:
        self.has_regex = has_regex
        self.given = given
        self.text = text
        """The path starting with `$`, even if it was given as a legacy path."""
        self.is_legacy = given != text
        self.is_root = not selectors
        self.is_static = all(isinstance(selector, (Name, Index)) for selector in selectors)
        """Whether it has only single names and indexes."""
        self.selectors = selectors
        self._names = [selector.name for selector in selectors if isinstance(selector, Name)]

    def find(self, root: Json, search: Search | None = None) -> list[Match]:
        """Return the matches, in the order of the path. A union can name a value twice.

        The paths of one command share a `search`, and so the limit on their work. Raises ClientError at that limit.
        """
        search = search or Search()
        search.root = root
        return search.run(self.selectors, root)

    def values(self, root: Json, search: Search | None = None) -> list[Json]:
        if len(self._names) < len(self.selectors):
            return [value for _, value in self.find(root, search)]
        for name in self._names:
            if not isinstance(root, dict) or name not in root:
                return []
            root = root[name]
        return [root]


_cache: Final[dict[bytes, Path]] = {}


def parse_path(text: bytes) -> Path:
    """Parse a path, or take it from the cache. Raises ClientError if it is invalid."""
    path = _cache.get(text)
    if path is None:
        path = _parse(text)
        if len(text) <= _CACHED_BYTES_MAX:
            if len(_cache) >= _CACHED_PATHS_MAX:
                _cache.clear()
            _cache[text] = path
    return path


def _parse(word: bytes) -> Path:
    if len(word) > PATH_BYTES_MAX:
        raise RefusalError(f"a JSON path can have at most {PATH_BYTES_MAX} bytes")
    try:
        text = given = word.decode()
    except UnicodeDecodeError:
        raise ClientError("invalid JSON path: it is not UTF-8") from None
    if text != "$" and not text.startswith(("$.", "$[")):
        text = "$" if text == "." else f"${text}" if text.startswith(".") else f"$.{text}"
    parser = _Parser(text)
    selectors = parser.whole_path()
    return Path(selectors, given=given, text=text, has_regex=parser.has_regex)


class _Parser:
    """A recursive descent parser. Whitespace is allowed between any two tokens."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 1
        self._nesting = 0
        self.has_regex = False

    def whole_path(self) -> list[Selector]:
        selectors = self._selectors()
        if self._at < len(self._text):
            self._fail("'.' or '['")
        return selectors

    def _selectors(self) -> list[Selector]:
        selectors: list[Selector] = []
        while True:
            if self._take(".."):
                selectors.append(Descent(self._after_dot()))
            elif self._take("."):
                selectors.append(self._after_dot())
            elif self._take("["):
                selectors.append(self._in_brackets())
            else:
                return selectors

    def _after_dot(self) -> Selector:
        if self._take("["):
            return self._in_brackets()
        if self._take("*"):
            return Wildcard()
        name = self._match(_NAME_IN_FILTER if self._nesting else _NAME)
        if not name:
            self._fail("a name, '*' or '['")
        return Name(name)

    def _in_brackets(self) -> Selector:
        selectors = [self._selector()]
        while self._take(","):
            selectors.append(self._selector())
        if not self._take("]"):
            self._fail("']'")
        return selectors[0] if len(selectors) == 1 else Union(selectors)

    def _selector(self) -> Selector:
        if self._take("*"):
            return Wildcard()
        if self._take("?"):
            return Filter(self._condition())
        name = self._string()
        if name is not None:
            return Name(name)
        start = self._integer()
        if self._take(":"):
            end = self._integer()
            step = self._integer() if self._take(":") else None
            if step is not None and step < 1:
                raise ClientError("invalid JSON path: the step of a slice must be positive")
            return Slice(start, end, step or 1)
        if start is None:
            self._fail("an index, a slice, a quoted name, '*' or '?'")
        return Index(start)

    def _condition(self) -> Condition:
        self._nesting += 1
        if self._nesting > NESTING_MAX:
            raise RefusalError(f"a JSON path can have at most {NESTING_MAX} levels of filters and parentheses")
        choices = [self._conjunction()]
        while self._take("||"):
            choices.append(self._conjunction())
        self._nesting -= 1
        return choices[0] if len(choices) == 1 else Junction(choices, needs_all=False)

    def _conjunction(self) -> Condition:
        parts = [self._test()]
        while self._take("&&"):
            parts.append(self._test())
        return parts[0] if len(parts) == 1 else Junction(parts, needs_all=True)

    def _test(self) -> Condition:
        if self._take("("):
            condition = self._condition()
            if not self._take(")"):
                self._fail("')'")
            return condition
        left = self._operand()
        if self._take("=~"):
            return RegexMatch(text=left, pattern=self._pattern())
        operator = self._match(_OPERATOR)
        if operator:
            return Comparison(left=left, operator=operator, right=self._operand())
        if not isinstance(left, Query):
            self._fail("a comparison")
        return Exists(left)

    def _pattern(self) -> Operand:
        """Parse the right side of `=~`. A quoted expression is checked now, even if no value will be tested."""
        self.has_regex = True
        pattern = self._string()
        if pattern is None:
            return self._operand()
        parse_regex(pattern)
        return Constant(pattern)

    def _operand(self) -> Operand:
        if self._take("@"):
            return Query(self._selectors(), is_from_root=False)
        if self._take("$"):
            return Query(self._selectors(), is_from_root=True)
        string = self._string()
        if string is not None:
            return Constant(string)
        constant = self._match(_CONSTANT)
        if not constant:
            self._fail("'@', '$', a number, a quoted string, true, false or null")
        return Constant(decode(constant.encode()))

    # ------------------------------------------------------------ tokens

    def _string(self) -> str | None:
        quoted = self._match(_STRING)
        return _ESCAPE.sub(_unescaped, quoted[1:-1]) if quoted else None

    def _integer(self) -> int | None:
        digits = self._match(_INTEGER)
        return int(digits) if digits else None

    def _take(self, token: str) -> bool:
        self._skip_blanks()
        if not self._text.startswith(token, self._at):
            return False
        self._at += len(token)
        return True

    def _match(self, pattern: re.Pattern[str]) -> str:
        self._skip_blanks()
        found = pattern.match(self._text, self._at)
        if found is None:
            return ""
        self._at = found.end()
        return found[0]

    def _skip_blanks(self) -> None:
        while self._at < len(self._text) and self._text[self._at] in " \t\r\n":
            self._at += 1

    def _fail(self, expected: str) -> NoReturn:
        before, after = self._text[: self._at][-40:], self._text[self._at :][:40]
        raise ClientError(
            f'invalid JSON path: at position {self._at + 1}, "{before} ---->>>> {after}", expected {expected}'
        )


def _unescaped(escape: re.Match[str]) -> str:
    """Decode one escape in a quoted string. A backslash that starts no known escape is kept."""
    text = escape[0]
    if text == "\\'":
        return "'"
    return str(decode(f'"{text}"'.encode())) if len(text) > 2 or text[1] in '"\\/bfnrt' else text
