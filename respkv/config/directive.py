"""The kinds of directives: which arguments each kind takes, and how its value is written.

A *directive* is one setting of the configuration. Each subclass of `Directive` parses, validates and prints one kind of
value, such as an integer or a list of words.

Rule 1: CONFIG SET accepts whatever CONFIG GET shows, and it means the same.
Rule 2: Errors use Redis's words. Redis reads some nonsense as a number (`kb`, an empty string, a number beyond 64
bits); here it is refused, with the same words.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from respkv.config.command_names import is_known_command
from respkv.config.quoting import in_quotes, split_words
from respkv.databases import DATABASES

INT_MAX = 2**31 - 1
INT64_MAX = 2**63 - 1
_CONTROL_CHARACTERS = (*map(chr, range(0x20)), "\x7f")
RENAMES_MAX = 1000
QUORUM_WORDS = ("one", "quorum", "all")
USUAL_EVENTS = "g$lshzxetd"
"""The classes of keyspace events for which A stands."""
FURTHER_EVENTS = "ocaSTIV"
"""Classes that later releases of Redis have added. They are accepted and left out."""

_MEMORY_UNITS = {"": 1, "b": 1, "k": 1000, "kb": 1024, "m": 1000**2, "mb": 1024**2, "g": 1000**3, "gb": 1024**3}


class InvalidArgumentError(Exception):
    """An argument that its directive does not take. The message says why, in Redis's words."""


@dataclass(eq=False)
class Directive[T]:
    """A directive, declared as an attribute of its group. Its name is the attribute's name with dashes."""

    default: str
    """As an operator would write it."""
    _: KW_ONLY
    alias: str = ""
    unit: str = ""
    is_shared: bool = False
    """All nodes have the same value, and CONFIG SET on any node changes it everywhere."""
    at_start: bool = False
    """CONFIG SET cannot change it."""
    protected: bool = False
    """An invalid argument for which Redis has a separate error text."""
    sensitive: bool = False
    """Whether the value must be kept out of the log and of SLOWLOG."""
    hidden: bool = False
    """CONFIG GET does not show its value."""
    check: Callable[[str], str] = lambda _text: ""
    """Returns what is wrong with an argument, or an empty string."""
    caveat: Callable[[str], str] = lambda _text: ""
    """Returns why an argument is accepted without its effect, or an empty string."""
    name: str = field(init=False, default="")

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name.replace("_", "-")

    @property
    def attribute(self) -> str:
        """The attribute of `Settings` that holds its value."""
        return self.name.replace("-", "_")

    if TYPE_CHECKING:
        # `Settings` has a slot of the same name, which holds the value itself.
        def __get__(self, settings: object, owner: type) -> T: ...
        def __set__(self, settings: object, value: T) -> None: ...

    def parse(self, arguments: list[str], *, current: T) -> T:
        """Return the value that the arguments mean. Raises `InvalidArgumentError`.

        `current` is the value in force; directives that can be changed in part keep the rest of it.
        """
        del current
        if len(arguments) != 1:
            raise InvalidArgumentError("wrong number of arguments")
        value = self.parse_word(arguments[0])
        if reason := self.check(arguments[0]):
            raise InvalidArgumentError(reason)
        return value

    def parse_line(self, arguments: list[str], *, current: T) -> T:
        """Like `parse`, for a line of a file or an option."""
        return self.parse(arguments, current=current)

    def parse_word(self, text: str) -> T:
        raise NotImplementedError

    def warning(self, text: str) -> str:
        """Return a line for the log if an accepted argument does not do what it does in Redis."""
        reason = self.caveat(text)
        return reason and f"{self.name} {text} has no effect: {reason}"

    def show(self, value: T) -> str:
        """Return what CONFIG GET prints."""
        return str(value)

    def words(self, value: T) -> list[str]:
        """Return the arguments that set this value in a file."""
        return [self.show(value)]


class YesNo(Directive[bool]):
    """`yes` or `no`."""

    def parse_word(self, text: str) -> bool:
        if text.lower() not in {"yes", "no"}:
            raise InvalidArgumentError("argument must be 'yes' or 'no'")
        return text.lower() == "yes"

    def show(self, value: bool) -> str:  # noqa: FBT001
        return "yes" if value else "no"


@dataclass(eq=False)
class Integer(Directive[int]):
    """A whole number."""

    _: KW_ONLY
    minimum: int = 0
    maximum: int = INT_MAX
    is_capped: bool = False
    """Redis takes higher numbers, so they mean the maximum instead of being refused."""

    def parse_word(self, text: str) -> int:
        number = self._number(text)
        return within(min(number, self.maximum) if self.is_capped else number, self.minimum, self.maximum)

    def warning(self, text: str) -> str:
        if self.is_capped and self._number(text) > self.maximum:
            return f"{self.name} is {self.words(self.maximum)[0]}, not {text}, because that is the most that respkv has"
        return super().warning(text)

    def _number(self, text: str) -> int:
        """Read it as Redis's string2ll does: no plus sign, no leading zeros, at most 64 bits."""
        digits = text.removeprefix("-")
        if (
            not is_decimal(digits)
            or len(text) > 20
            or str(int(text)) != text
            or not -INT64_MAX - 1 <= int(text) <= INT64_MAX
        ):
            raise InvalidArgumentError("argument couldn't be parsed into an integer")
        return int(text)


@dataclass(eq=False)
class Memory(Integer):
    """A number of bytes, with or without a unit: `64mb`, `1g`, `100`."""

    _: KW_ONLY
    unit: str = "bytes"
    maximum: int = INT64_MAX

    def _number(self, text: str) -> int:
        return parse_memory(text)

    def words(self, value: int) -> list[str]:
        return [show_memory(value)]


class MemoryOrPercent(Memory):
    """A number of bytes, or a percentage such as `5%`. As in Redis, the value of a percentage is negative."""

    def parse_word(self, text: str) -> int:
        digits = text.removesuffix("%")
        if digits != text and is_decimal(digits) and len(digits) <= 20:
            if int(digits) > 100:
                raise InvalidArgumentError("percentage argument must be less or equal to 100")
            return -int(digits)
        try:
            return super().parse_word(text)
        except InvalidArgumentError:
            raise InvalidArgumentError("argument must be a memory or percent value") from None

    def show(self, value: int) -> str:
        return f"{-value}%" if value < 0 else str(value)

    def words(self, value: int) -> list[str]:
        return [self.show(value)] if value < 0 else super().words(value)


class Permissions(Directive[int]):
    """The permissions of a file, in octal."""

    def parse_word(self, text: str) -> int:
        if not text or not set(text) <= set("01234567"):
            raise InvalidArgumentError("argument couldn't be parsed as an octal number")
        if int(text, 8) > 0o777:
            raise InvalidArgumentError("argument must be between 0 and 777 inclusive")
        return int(text, 8)

    def show(self, value: int) -> str:
        return f"{value:o}"


@dataclass(eq=False)
class Choice(Directive[str]):
    """One of a few words."""

    _: KW_ONLY
    choices: tuple[str, ...]

    def parse_word(self, text: str) -> str:
        for choice in self.choices:
            if choice.lower() == text.lower():
                return choice
        listed = ", ".join(choice or '""' for choice in self.choices)
        raise InvalidArgumentError(f"argument(s) must be one of the following: {listed}")


@dataclass(eq=False)
class Quorum(Directive[str]):
    """`one`, `quorum`, `all`, or a number of replies. It stays a word, because its number depends on N."""

    _: KW_ONLY
    unit: str = "replies"
    minimum: int = 1
    maximum: int = 16

    def parse_word(self, text: str) -> str:
        if text.lower() in QUORUM_WORDS:
            return text.lower()
        if not is_decimal(text) or len(text) > 20 or str(int(text)) != text:
            raise InvalidArgumentError("argument must be 'one', 'quorum', 'all' or a number")
        return str(within(int(text), self.minimum, self.maximum))


class EventClasses(Directive[str]):
    """Letters for classes of keyspace events, in Redis's order. A stands for all that do not have to be named."""

    def parse_word(self, text: str) -> str:
        if not set(text) <= set(f"A{USUAL_EVENTS}nKEm{FURTHER_EVENTS}"):
            raise InvalidArgumentError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
        usual = "A" if "A" in text or set(USUAL_EVENTS) <= set(text) else USUAL_EVENTS
        return "".join(letter for letter in f"{usual}nKEm" if letter in text or letter == "A")

    def warning(self, text: str) -> str:
        missing = ", ".join(letter for letter in FURTHER_EVENTS if letter in text)
        return missing and f"{self.name} leaves out {missing}, because respkv has no such events"


class Text(Directive[str]):
    """Any text. Only secrets may hold control characters."""

    def parse_word(self, text: str) -> str:
        if not self.sensitive:
            refuse_control_characters(text)
        return text


@dataclass(eq=False)
class Words(Directive[tuple[str, ...]]):
    """Any number of words. `check` is given one item at a time."""

    _: KW_ONLY
    minimum: int = 0
    maximum: int = 1000
    item_words: int = 1
    """How many words make an item."""
    adds_up: bool = False
    """A line adds its words to those of earlier lines, unless it has none. CONFIG SET replaces them."""

    def parse_line(self, arguments: list[str], *, current: tuple[str, ...]) -> tuple[str, ...]:
        earlier = current if self.adds_up and any(arguments) else ()
        return self.parse([*earlier, *arguments], current=current)

    def parse(self, arguments: list[str], *, current: tuple[str, ...]) -> tuple[str, ...]:
        del current
        words = _split(arguments)
        if not self.minimum <= len(words) <= self.maximum or len(words) % self.item_words:
            raise InvalidArgumentError("wrong number of arguments")
        for start in range(0, len(words), self.item_words):
            item = " ".join(words[start : start + self.item_words])
            refuse_control_characters(item)
            if reason := self.check(item):
                raise InvalidArgumentError(reason)
        return tuple(words)

    def show(self, value: tuple[str, ...]) -> str:
        return " ".join(value)

    def words(self, value: tuple[str, ...]) -> list[str]:
        return list(value) or [""]


Renamings = tuple[tuple[str, str], ...]
"""Old and new names of commands, in the order of their lines. Only ASCII letters are in small letters."""


class RenamedCommands(Directive[Renamings]):
    """`rename-command`: an old and a new name. Each line adds to the earlier ones."""

    def parse(self, arguments: list[str], *, current: Renamings | None) -> Renamings:
        words = [argument.encode("utf-8", "surrogateescape") for argument in arguments]
        found = split_words(words[0]) if len(words) == 1 else words if len(words) == 2 else None
        if found is None or len(found) % 2:
            raise InvalidArgumentError('wrong number of arguments: give a command, and its new name or ""')
        names = [word.lower().decode("utf-8", "surrogateescape") for word in found]
        pairs = current or ()
        for old, new in zip(names[::2], names[1::2], strict=True):
            if "|" in old:
                raise InvalidArgumentError("A subcommand cannot be renamed. Take it from users with an ACL rule")
            if not _is_command_after(pairs, old):
                raise InvalidArgumentError("No such command in rename-command")
            if new != old and _is_command_after(pairs, new):
                raise InvalidArgumentError("Target command name already exists")
            if len(pairs) == RENAMES_MAX:
                raise InvalidArgumentError(f"At most {RENAMES_MAX} commands can be renamed")
            pairs = (*pairs, (old, new))
        return pairs

    def show(self, value: Renamings) -> str:
        return " ".join(in_quotes(name.encode("utf-8", "surrogateescape")).decode() for pair in value for name in pair)


def _is_command_after(pairs: Renamings, name: str) -> bool:
    """Return whether a command has this name once the pairs are renamed."""
    for old, new in reversed(pairs):
        if name in {old, new}:
            return bool(name) and name == new
    return is_known_command(name)


class BufferLimit(NamedTuple):
    """How many bytes of replies one client may leave unread. 0 is no limit."""

    hard_bytes: int = 0
    """Above this the client is closed at once."""
    soft_bytes: int = 0
    soft_s: int = 0
    """The client is closed if it has been above `soft_bytes` for this long."""


class BufferLimits(NamedTuple):
    """The limits of each class of clients that Redis knows."""

    normal: BufferLimit
    slave: BufferLimit
    pubsub: BufferLimit


class OutputBufferLimits(Directive[BufferLimits]):
    """`client-output-buffer-limit`: class, hard limit, soft limit and seconds, for one class or several."""

    def parse(self, arguments: list[str], *, current: BufferLimits | None) -> BufferLimits:
        words = _split(arguments)
        if not words or len(words) % 4:
            raise InvalidArgumentError("Wrong number of arguments in buffer limit configuration.")
        limits = current or BufferLimits(BufferLimit(), BufferLimit(), BufferLimit())
        for start in range(0, len(words), 4):
            client_class, hard, soft, seconds = words[start : start + 4]
            name = client_class.lower().replace("replica", "slave")
            if name not in BufferLimits._fields:
                raise InvalidArgumentError("Invalid client class specified in buffer limit configuration.")
            limits = limits._replace(**{name: _parse_buffer_limit(hard, soft, seconds)})
        return limits

    def show(self, value: BufferLimits) -> str:
        return " ".join(
            f"{name} {limit.hard_bytes} {limit.soft_bytes} {limit.soft_s}" for name, limit in value._asdict().items()
        )

    def words(self, value: BufferLimits) -> list[str]:
        return [
            word
            for name, limit in value._asdict().items()
            for word in (name, show_memory(limit.hard_bytes), show_memory(limit.soft_bytes), str(limit.soft_s))
        ]


AnyDirective = Directive[Any]


@dataclass(eq=False)
class DatabaseDirective[T](Directive[T | None]):
    """A directive of one database, such as `db2-read-quorum`. An empty argument unsets it; its value is then None."""

    _: KW_ONLY
    kind: Directive[T]
    database: int

    def parse(self, arguments: list[str], *, current: T | None) -> T | None:
        return None if arguments == [""] else self.kind.parse(arguments, current=cast("T", current))

    def show(self, value: T | None) -> str:
        return "" if value is None else self.kind.show(value)

    def words(self, value: T | None) -> list[str]:
        return [""] if value is None else self.kind.words(value)


class PerDatabase[T]:
    """Declares `dbN-NAME` for each database, with the arguments of another kind of directive."""

    def __init__(self, kind: Directive[T], *, is_shared: bool = True) -> None:
        """Declare one directive for each database. Without `is_shared`, the values are kept in the ring."""
        self.kind = kind
        self.each = tuple(
            DatabaseDirective("", is_shared=is_shared, kind=kind, database=each) for each in range(DATABASES)
        )
        """The directives, by the number of their database."""

    def __set_name__(self, owner: type, name: str) -> None:
        self.kind.__set_name__(owner, name)
        for directive in self.each:
            directive.__set_name__(owner, f"db{directive.database}_{name}")


def parse_memory(text: str) -> int:
    digits = text.rstrip("bBkKmMgG")
    unit = _MEMORY_UNITS.get(text[len(digits) :].lower())
    if unit is None or not is_decimal(digits) or len(digits) > 20 or int(digits) * unit > INT64_MAX:
        raise InvalidArgumentError("argument must be a memory value")
    return int(digits) * unit


def show_memory(count: int) -> str:
    """Return the shortest exact way to write a number of bytes."""
    for unit in ("gb", "mb", "kb"):
        if count and count % _MEMORY_UNITS[unit] == 0:
            return f"{count // _MEMORY_UNITS[unit]}{unit}"
    return str(count)


def is_decimal(text: str) -> bool:
    """Return whether the text consists of ASCII digits.

    `int` also takes blanks, underscores and digits of other scripts.
    """
    return text.isascii() and text.isdigit()


def within(number: int, minimum: int, maximum: int) -> int:
    if not minimum <= number <= maximum:
        raise InvalidArgumentError(f"argument must be between {minimum} and {maximum} inclusive")
    return number


def refuse_control_characters(text: str) -> None:
    """Refuse text that would break a line of the log or of a file."""
    if any(character in text for character in _CONTROL_CHARACTERS):
        raise InvalidArgumentError("argument must not contain control characters")


def _split(arguments: list[str]) -> list[str]:
    return [word for argument in arguments for word in argument.split(" ") if word]


def _parse_buffer_limit(hard: str, soft: str, seconds: str) -> BufferLimit:
    try:
        if is_decimal(seconds) and len(seconds) < 10:
            return BufferLimit(parse_memory(hard), parse_memory(soft), int(seconds))
    except InvalidArgumentError:
        pass
    raise InvalidArgumentError("Error in hard, soft or soft_seconds setting in buffer limit configuration.")
