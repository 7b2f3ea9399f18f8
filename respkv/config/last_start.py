"""What a node remembers of its configuration, so that the next start can tell which lines were edited.

A *source* is a file of the configuration, or the command line.

Rule 1: Values are compared, not text. Another spelling, or a move to an included file, is not an edit.
Rule 2: Only digests of `requirepass` and of users are stored.
Rule 3: What CONFIG REWRITE or ACL SAVE has written, or ACL LOAD has read, was in force already, and is not an edit. As
an edit, it could undo a later change in the cluster. What the file said at the last start is not an edit either,
because an option may hide the rewritten line, and a container may get its original file back.
Rule 4: Lines that are lost all together, such as those of a whole file, are not an edit (see `_missing_from`). They are
remembered until they are back, so that their return is not an edit either.
Rule 5: A `requirepass` whose line is gone stays in force, and so does one of CONFIG SET that never had a line. Only an
empty password opens the node.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from respkv.config.directives import SHARED
from respkv.config.origins import USER
from respkv.config.settings import Settings
from respkv.ids import NodeId

LAST_START_FILE: Final = "last-start"
PASSWORD: Final = "requirepass"
"""A directive of each node, but editing it also replaces the cluster's password for the default user."""
WATCHED: Final = (*(directive.name for directive in SHARED), PASSWORD)
CHANNELS: Final = "acl-pubsub-default"
"""A directive of each node, but it decides what the lines of users mean."""
COMMAND_LINE: Final = "the command line"
CONF_FILE: Final = "the configuration file"
ACL_FILE: Final = "the aclfile"
ALL_SOURCES: Final = "the configuration"
"""Stands for the source of a line if that is unknown. Release 0.6.0 did not record sources."""
_SHARED_NAMES: Final = frozenset(directive.name for directive in SHARED)


def watched_in(settings: Settings) -> dict[str, str]:
    """Return the value of each directive whose edits concern the cluster."""
    return {name: settings.show(name) for name in WATCHED}


def changed_in(settings: Settings) -> dict[str, str]:
    """Return the watched directives that are not at their default, with their values."""
    defaults = watched_in(Settings())
    return {name: text for name, text in watched_in(settings).items() if text != defaults[name]}


class LastStart(msgspec.Struct):
    """The content of the file."""

    node: NodeId = ""
    """The id of the node, which is the salt of the digests."""
    directives: dict[str, str] = {}
    """The watched directives that had a line, with their values."""
    users: dict[str, str] = {}
    rewritten: dict[str, str] = {}
    """All watched directives at the last CONFIG REWRITE after that start."""
    set_password: str = ""
    """The digest of a `requirepass` that CONFIG SET has set, and that is in no file."""
    saved_users: dict[str, str] | None = None
    """The users at the last ACL SAVE or ACL LOAD after that start."""
    sources: dict[str, list[str]] = {}
    """The lines of each file and of the command line, as `user NAME` or the name of a directive."""
    missing: dict[str, list[str]] = {}
    """For each source, the lines that count as missing and not as edited (rule 4)."""
    edited_ms: int = 0
    """The time of the latest start at which a watched line had changed."""

    @classmethod
    def of(
        cls,
        node: NodeId,
        *,
        directives: Mapping[str, str],
        users: Mapping[str, bytes],
        sources: Mapping[str, Sequence[str]] | None = None,
        wall_ms: int = 0,
    ) -> LastStart:
        """Describe the configuration of a start.

        Users that no source names belong to the aclfile. Without `sources`, one file has all directives.
        """
        start = cls(node, edited_ms=wall_ms)
        start.directives, start.users = start._without_password(directives), start._digests(users)
        named = {CONF_FILE: list(directives)} if sources is None else sources
        others = {USER + name for name in users}.difference(*named.values())
        start.sources = {
            source.encode("utf-8", "backslashreplace").decode(): sorted(set(lines))
            for source, lines in {**named, ACL_FILE: others}.items()
        }
        return start

    @classmethod
    def decode(cls, content: bytes) -> LastStart | None:
        """Return None if nothing is remembered, as after an upgrade."""
        try:
            return msgspec.json.decode(content, type=cls)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return None

    def encode(self) -> bytes:
        return msgspec.json.encode(self, order="deterministic")

    def note_rewrite(self, settings: Settings, *, is_password_kept: bool = False) -> None:
        """Record a CONFIG REWRITE. With `is_password_kept`, the password in force is not in `settings` (rule 5)."""
        former, self.rewritten = self.rewritten, self._without_password(watched_in(settings))
        if is_password_kept:
            copy_line(PASSWORD, source=former, target=self.rewritten)
        else:
            self.set_password = ""

    def note_password(self, password: str) -> None:
        """Record a CONFIG SET of `requirepass`."""
        self.set_password = password and self._without_password({PASSWORD: password})[PASSWORD]

    def note_saved_users(self, users: Mapping[str, bytes]) -> None:
        self.saved_users = self._digests(users)

    def directives_edited_in(self, now: LastStart) -> list[str]:
        """Return the directives whose lines were added, changed or removed."""
        return [
            name
            for name in WATCHED
            if (text := now.directives.get(name)) != self.directives.get(name)
            and (text is None or text != self.rewritten.get(name))
        ]

    def users_edited_in(self, now: LastStart) -> list[str]:
        """Return the users whose lines were added, changed or removed."""
        known = [self.users] if self.saved_users is None else [self.users, self.saved_users]
        return [
            name
            for name in sorted(self.users | now.users)
            if all(now.users.get(name) != users.get(name) for users in known)
        ]

    def had_user(self, name: str, rules: bytes) -> bool:
        """Return whether the line of a user had these rules."""
        return self.users.get(name) == (self._digest(rules) if rules else None)

    def kept_password(self, now: LastStart) -> str:
        """Return the digest of the `requirepass` that stays in force without a line (rule 5), or an empty string."""
        digest = self.set_password or self.rewritten.get(PASSWORD, self.directives.get(PASSWORD, ""))
        return "" if PASSWORD in now.directives or digest == self._digest(b"") else digest

    def follow(self, last: LastStart, *, keeps_password: bool) -> None:
        """Carry over from the last start the lines that are missing at this start (rules 4 and 5)."""
        self.missing = {
            source: lines
            for source in sorted({*last._sources(), *last.missing})
            if (lines := self._missing_from(source, last))
        }
        missing = {line for lines in self.missing.values() for line in lines}
        # The lines that CONFIG REWRITE and ACL SAVE have added since the last start may be missing too.
        if missing or not _SHARED_NAMES & self.directives.keys():
            self.rewritten = {
                name: text
                for name, text in last.rewritten.items()
                if name in _SHARED_NAMES and (name in missing or name not in self.directives)
            }
        if last.saved_users is not None and (not self.users or any(line.startswith(USER) for line in missing)):
            self.saved_users = last.saved_users | self.users
        if keeps_password:
            self.set_password = last.set_password
            copy_line(PASSWORD, source=last.directives, target=self.directives)
            copy_line(PASSWORD, source=last.rewritten, target=self.rewritten)
        if CHANNELS in missing:
            self.users, self.saved_users = dict(last.users), last.saved_users
        for line in sorted(missing):
            if line.startswith(USER):
                copy_line(line.removeprefix(USER), source=last.users, target=self.users)
            elif line not in self.directives:
                copy_line(line, source=last.directives, target=self.directives)
            elif line in last.directives:
                # The missing file had overridden this line, and will do so again.
                self.rewritten.setdefault(line, last.directives[line])
        if (self.directives, self.users) == (last.directives, last.users):
            self.edited_ms = last.edited_ms

    def is_missing(self, line: str) -> bool:
        return any(line in lines for lines in self.missing.values())

    def _missing_from(self, source: str, last: LastStart) -> list[str]:
        """Return the lines that a source has lost all together (rule 4). Removing a single line is an edit instead.

        Lines are lost together if their file is empty or not given. They are also lost together if a source has lost
        several lines and has none of their kind left, as when a package upgrade has replaced a file.
        """
        present = set(self._lines() if source == ALL_SOURCES else self.sources.get(source, ()))
        was_missing = set(last.missing.get(source, ()))
        added = {line for name, lines in self.sources.items() for line in set(lines) - set(last._lines(name))}
        gone = ({*last._sources().get(source, ())} | was_missing) - present - added
        is_bare = len(gone) > 1 and not any(map(_kind, present))
        is_whole = source == ALL_SOURCES or is_bare or not (present or source == COMMAND_LINE)
        missing: list[str] = []
        for kind in {_kind(line) for line in gone} - {"", *map(_kind, present)}:
            lines = [line for line in gone if _kind(line) == kind]
            if is_whole or len(lines) > 1 or was_missing.intersection(lines):
                missing += lines
        return sorted(missing)

    def _sources(self) -> dict[str, list[str]]:
        return self.sources or {ALL_SOURCES: self._lines()}

    def _lines(self, source: str = ALL_SOURCES) -> list[str]:
        if source == ALL_SOURCES:
            return [*self.directives, *(USER + name for name in self.users)]
        return self.sources.get(source, [])

    def _without_password(self, directives: Mapping[str, str]) -> dict[str, str]:
        return {
            name: self._digest(text.encode("utf-8", "surrogateescape")) if name == PASSWORD else text
            for name, text in directives.items()
            if name in WATCHED
        }

    def _digests(self, users: Mapping[str, bytes]) -> dict[str, str]:
        return {name: self._digest(rules) for name, rules in users.items()}

    def _digest(self, secret: bytes) -> str:
        return hashlib.sha256(self.node.encode() + secret).hexdigest()


def _kind(line: str) -> str:
    """Return the kind of a line that concerns the cluster, and otherwise an empty string."""
    if line == CHANNELS:
        return CHANNELS
    return "user" if line.startswith(USER) else "directive" if line in _SHARED_NAMES else ""


def copy_line(name: str, *, source: Mapping[str, str], target: dict[str, str]) -> None:
    """Copy the entry `name` from one mapping to another. If `source` lacks the entry, remove it from `target`."""
    target.pop(name, None)
    if name in source:
        target[name] = source[name]
