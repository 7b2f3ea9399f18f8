"""Reads the users of an ACL file, or of the lines `user NAME RULES` in a configuration file. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from respkv.engine.users import NEWER, NO_CHANNELS, SELECTORS_MAX, User, checked_name, new_user
from respkv.errors import ClientError

ERRORS_SHOWN_MAX: Final = 200


def read_file(text: str, *, source: str, channels: bytes = NO_CHANNELS) -> dict[str, User]:
    """Return the users in the text of an ACL file. Raises ClientError with a line for each bad line."""
    return read_lines(_lines_of(text), source=source, channels=channels)


def earlier_readings(text: str, *, channels: bytes) -> dict[str, bytes]:
    """Return the rules that releases before 0.10.0 find in a valid file, for the users with rules hidden from them."""
    found = {}
    for words in _lines_of(text):
        if _unwrapped(words[2:]) != words[2:]:
            with suppress(ClientError):
                user = new_user(words[1], channels=channels).with_rules(words[2:], channels=channels, is_logged=True)
                found[checked_name(words[1])] = user.rules()
    return found


def _lines_of(text: str) -> Iterator[list[bytes]]:
    lines = map(bytes.strip, text.encode("utf-8", "surrogateescape").splitlines())
    return ([] if line[:1] == b"#" else _words_of(line) for line in lines)


def _words_of(line: bytes) -> list[bytes]:
    """Blanks and tabs separate words. But as in Redis, a password that follows a blank may contain tabs."""
    words = []
    for piece in line.split(b" "):
        rest = piece.strip(b"\t")
        words += [rest] if rest.startswith((b">", b"<")) else rest.split(b"\t")
    return [word for word in words if word]


def read_lines(lines: Iterable[list[bytes]], *, source: str, channels: bytes = NO_CHANNELS) -> dict[str, User]:
    """Return the users in lines that are given as words.

    `channels` is the rule that `acl-pubsub-default` names. Raises ClientError with a line for each bad line.
    """
    found: dict[str, User] = {}
    errors: list[str] = []
    selectors_count = 0
    for number, words in enumerate(lines, 1):
        if not words:
            continue
        place = f"{source}:{number}"
        if len(errors) == ERRORS_SHOWN_MAX:
            errors.append(f"{place}: this line and those after it were not checked.")
            break
        try:
            name, user = _user_of(words, channels=channels)
            if found.setdefault(name, user) is not user:
                raise ClientError(f"Duplicate user '{name}' found")
            selectors_count += len(user.selectors)
        except ClientError as error:
            errors.append(f"{place}: {str(error).removesuffix('.')}.")
        if selectors_count > SELECTORS_MAX:
            errors.append(f"{place}: Too many users and selectors.")
            break
    if errors:
        raise ClientError("\n".join(errors))
    return found


def _user_of(words: list[bytes], *, channels: bytes) -> tuple[str, User]:
    if words[0] != b"user" or len(words) < 2:
        raise ClientError("should start with user keyword followed by the username")
    if b"#" in words[2:]:
        raise ClientError("A comment needs a line of its own")
    name = checked_name(words[1])
    # The rules would become a part of the name, which the log and `respkv status` show.
    if ">" in name and not name.isprintable():
        raise ClientError("The username runs into a password. Put plain spaces between the words")
    return name, new_user(words[1], channels=channels).with_rules(
        _unwrapped(words[2:]), channels=channels, is_logged=True
    )


def _unwrapped(rules: list[bytes]) -> list[bytes]:
    """Restore the rules that ACL SAVE has hidden from earlier releases, as key patterns right before `resetkeys`."""
    result, is_discarded = [], False
    for rule in reversed(rules):
        result.append(rule.removeprefix(NEWER) if is_discarded else rule)
        is_discarded = rule == b"resetkeys" or result[-1] != rule
    return result[::-1]
