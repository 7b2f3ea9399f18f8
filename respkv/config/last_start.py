"""What a node remembers of its configuration, so that the next start can tell which lines were edited.

Rule 1: Values are compared, not text. Another spelling, or a move to an included file, is no edit.
Rule 2: Of `requirepass` and of users there are only digests.
Rule 3: What CONFIG REWRITE or ACL SAVE has written, or ACL LOAD has read, was in force already, and is no edit. It
could undo a later change in the cluster. What the file said at the start is no edit either, because an option may hide
the rewritten line, and a container may get its original file back.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Final

import msgspec

from respkv.config.directives import SHARED
from respkv.config.settings import Settings
from respkv.ids import NodeId

LAST_START_FILE: Final = "last-start"
PASSWORD: Final = "requirepass"
"""It belongs to a node, but an edit also replaces a password that the cluster has for the default user."""
WATCHED: Final = (*(directive.name for directive in SHARED), PASSWORD)


def watched_in(settings: Settings) -> dict[str, str]:
    """Return the value of each directive whose edits concern the cluster."""
    return {name: settings.show(name) for name in WATCHED}


def changed_in(settings: Settings) -> dict[str, str]:
    """Return those of them that are not at their default."""
    defaults = watched_in(Settings())
    return {name: text for name, text in watched_in(settings).items() if text != defaults[name]}


class LastStart(msgspec.Struct):
    """The content of the file."""

    node: NodeId = ""
    """It salts the digests."""
    directives: dict[str, str] = {}
    """The watched directives that had a line, with their values."""
    users: dict[str, str] = {}
    rewritten: dict[str, str] = {}
    """All watched directives at the last CONFIG REWRITE since."""
    saved_users: dict[str, str] | None = None
    """The users at the last ACL SAVE or ACL LOAD since."""

    @classmethod
    def of(cls, node: NodeId, *, directives: Mapping[str, str], users: Mapping[str, bytes]) -> LastStart:
        start = cls(node)
        start.directives, start.users = start._without_password(directives), start._digests(users)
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

    def note_rewrite(self, settings: Settings) -> None:
        self.rewritten = self._without_password(watched_in(settings))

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
        return self.users.get(name) == self._digest(rules)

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
