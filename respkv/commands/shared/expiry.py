"""Parses expiry times and their options, with Redis's errors. All times become unix milliseconds."""

from __future__ import annotations

from typing import Final

from respkv.commands.shared.options import Options, Parsers, parse_options
from respkv.errors import ClientError, SyntaxProblemError, as_text
from respkv.resp.numbers import INTEGER_MAX, INTEGER_MIN, parse_integer, plain_number


class Unit:
    """The unit of a time."""

    __slots__ = ("is_relative", "length_ms")

    def __init__(self, length_ms: int, *, is_relative: bool) -> None:
        self.length_ms = length_ms
        self.is_relative = is_relative
        """Whether the time counts from now."""


SECONDS: Final = Unit(1000, is_relative=True)
MILLISECONDS: Final = Unit(1, is_relative=True)
UNIX_SECONDS: Final = Unit(1000, is_relative=False)
UNIX_MILLISECONDS: Final = Unit(1, is_relative=False)
UNITS: Final[dict[bytes, Unit]] = {
    b"EX": SECONDS,
    b"PX": MILLISECONDS,
    b"EXAT": UNIX_SECONDS,
    b"PXAT": UNIX_MILLISECONDS,
}
"""The options of SET and GETEX that take a time."""
EXPIRY_SYNTAX: Final = (
    "EX seconds:integer | PX milliseconds:integer | EXAT unix-time-seconds:unix-time "
    "| PXAT unix-time-milliseconds:unix-time"
)
COMPARISONS: Final[tuple[bytes, ...]] = (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE")
SET_CONDITIONS: Final = frozenset((b"NX", b"XX", *COMPARISONS))
SET_OPTIONS: Final[Parsers] = {
    **dict.fromkeys((*UNITS, *COMPARISONS), bytes),
    **dict.fromkeys((b"KEEPTTL", b"NX", b"XX", b"GET")),
}
GETEX_OPTIONS: Final[Parsers] = {**dict.fromkeys(UNITS, bytes), b"PERSIST": None}
_EXCLUSIVE: Final = frozenset((*UNITS, b"KEEPTTL", b"PERSIST"))
_USUAL_MAX: Final = 10**15
_CONDITIONS: Final[Parsers] = dict.fromkeys((b"NX", b"XX", b"GT", b"LT"))
COMMAND_UNITS: Final[dict[bytes, Unit]] = {
    b"EXPIRE": SECONDS,
    b"PEXPIRE": MILLISECONDS,
    b"EXPIREAT": UNIX_SECONDS,
    b"PEXPIREAT": UNIX_MILLISECONDS,
    b"TTL": SECONDS,
    b"PTTL": MILLISECONDS,
    b"EXPIRETIME": UNIX_SECONDS,
    b"PEXPIRETIME": UNIX_MILLISECONDS,
}
"""By the name of a command. Those for fields and members have a further letter in front."""


def moment(text: bytes, unit: Unit, *, command: bytes, now_ms: int) -> int:
    """Return the time that EXPIRE and similar commands accept: past, present or future."""
    number_ms = parse_integer(text) * unit.length_ms
    when = number_ms + now_ms if unit.is_relative else number_ms
    if number_ms < INTEGER_MIN or when > INTEGER_MAX:
        raise _invalid(command)
    return when


def usual_moment(text: bytes, unit: Unit | None, *, now_ms: int) -> int:
    """Return the time of a SET if it is certainly valid and lies ahead, and otherwise 0. This raises no error."""
    number = plain_number(text)
    if unit is None or not 0 < number < _USUAL_MAX:
        return 0
    when = number * unit.length_ms + (now_ms if unit.is_relative else 0)
    return when if when > now_ms else 0


def _invalid(command: bytes) -> ClientError:
    return ClientError(f"invalid expire time in '{as_text(command).lower()}' command")


def check_conditions(words: list[bytes]) -> Options:
    """Return the conditions of EXPIRE and similar commands, in capitals."""
    found = parse_options(words, _CONDITIONS, error=lambda word: ClientError(f"Unsupported option {as_text(word)}"))
    if b"NX" in found and len(found) > 1:
        raise ClientError("NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in found and b"LT" in found:
        raise ClientError("GT and LT options at the same time are not compatible")
    return found


def are_met(conditions: Options, *, when: int, current: int | None) -> bool:
    """Return whether the expiry may change from `current` to `when`.

    Without an expiry (None), a key expires later than any other.
    """
    if b"NX" in conditions and current is not None:
        return False
    if b"XX" in conditions and current is None:
        return False
    if b"GT" in conditions and (current is None or when <= current):
        return False
    return not (b"LT" in conditions and current is not None and when >= current)


def parse_expiring(words: list[bytes], parsers: Parsers) -> Options:
    """Parse the options of SET, MSETEX or GETEX.

    Only one of them may be a condition, and one may concern expiry. Its time is checked later, by `moment_in`.
    """
    options = parse_options(words, parsers)
    expiries_count = conditions_count = 0
    for name in options:
        expiries_count += name in _EXCLUSIVE
        conditions_count += name in SET_CONDITIONS
    if expiries_count > 1 or conditions_count > 1:
        raise SyntaxProblemError
    return options


def moment_in(options: Options, *, command: bytes, now_ms: int) -> int | None:
    """Return the time among these options, or None if there is none.

    Unlike with EXPIRE, its number must be above zero.
    """
    for name, text in options.items():
        if name in UNITS:
            if parse_integer(text) <= 0:
                raise _invalid(command)
            return moment(text, UNITS[name], command=command, now_ms=now_ms)
    return None
