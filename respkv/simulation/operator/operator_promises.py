"""What an operator has asked for, and the checks of what nodes show to clients. They know nothing of baselines.

unasked  A line has a value that no command, ACL LOAD or unfinished rollout has asked for. -NOQUORUM asks for none.
revoked  A node accepts a password again that a command or ACL LOAD has removed.
open     A member serves a client without a password, or keeps the password of a wrong file.
lost     An edit that enough members have read is not in force, or `default` accepts no password.
undone   A rollout replaces the value of a command that was sent after its first restart.

With `edit-quorum majority`, one file of several must change nothing. With `edit-quorum one`, a wrong file that reaches
the cluster counts as an edit, unless it is empty. A `requirepass` in a node's own file counts there even if it was
revoked. An edit may be lost if it races with another change of its line.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from respkv.config.conf_lines import EDIT_QUORUM, PASSWORD, USER
from respkv.config.settings import Settings
from respkv.simulation.config_files import Texts

DIRECTIVES: Final = ("max-siblings", "search-index-cursor-limit")
USERS: Final = (f"{USER}app", f"{USER}ops")
LINES: Final = (*DIRECTIVES, *USERS, EDIT_QUORUM)
"""The lines that have one value in the whole cluster."""
_DEFAULTS: Final = Settings()


def meant(line: str, value: str) -> str:
    """Return the value that a line gives. A missing directive has its default."""
    return value or ("" if line.startswith(USER) or line == PASSWORD else _DEFAULTS.show(line))


def _words(value: str) -> set[str]:
    """The password and the keys of a user are judged separately, because a revoked password leaves only the keys."""
    return set(value.split()) or {""}


def passwords_in(value: str) -> set[str]:
    return {word for word in value.split() if word.startswith("p")}


@dataclass(frozen=True, slots=True)
class View:
    """What a node shows to a client."""

    values: dict[str, str]
    """The value of each line. That of `requirepass` lists the passwords that `default` accepts."""
    is_open: bool


@dataclass(slots=True)
class Due:
    """An edit that has to take effect."""

    value: str
    readers: set[int]
    """The members whose files it has changed."""
    is_uniform: bool
    """Whether all files had the same line before. Otherwise it is due only once all members have restarted."""
    is_new: bool
    """Whether no file has had the value before. Otherwise it may need a majority with `edit-quorum one`, too."""

    def is_met(self, shown: str) -> bool:
        return _words(self.value) <= _words(shown) if self.value.startswith("~") else self.value == shown


@dataclass(slots=True)
class _Revocation:
    replacement: str
    is_by_load: bool
    is_shared: bool
    """Whether it holds for all nodes. CONFIG SET requirepass concerns only its own."""
    informed: set[int] = field(default_factory=set)
    """The nodes that are known to have heard of it."""


class Intentions:
    """What the operator has done, as far as it decides what nodes may show."""

    def __init__(self, first: Texts) -> None:
        self._commanded = {line: _words(meant(line, first.value(line))) for line in LINES}
        """For each line: its words when all nodes last agreed, and those of later commands."""
        self._rollouts: defaultdict[str, set[str]] = defaultdict(set)
        self.outvoted: set[str] = set()
        """The values of rollouts that only a minority has in its files, although they need a majority."""
        self._revocations: dict[tuple[str, str], _Revocation] = {}
        self.removed: set[tuple[str, str]] = set()
        """The lines and passwords that may be revoked."""
        self.due: dict[str, Due] = {}
        self.unsettled: set[str] = set()
        """The lines with a change that some member may not know."""

    def note_rollout(self, line: str, value: str) -> None:
        """Allow files to bring a value, until all members have read their files."""
        self._rollouts[line].add(value)
        self.outvoted.discard(value)
        self.note_change(line)

    def note_change(self, line: str) -> None:
        self.due.pop(line, None)
        self.unsettled.add(line)

    def note_command(self, line: str, value: str) -> None:
        """Note a command that may have been carried out."""
        self.note_change(line)
        if line != PASSWORD:
            self._commanded[line] |= _words(value)
        for password in passwords_in(value):
            self._revocations.pop((line, password), None)

    def note_load(self, line: str, value: str, *, node: int) -> None:
        """ACL LOAD may bring back what ACL LOAD has removed, and what its node does not know to be revoked."""
        self.note_change(line)
        if line != PASSWORD:
            self._commanded[line] |= _words(value)
        for password in passwords_in(value):
            found = self._revocations.get((line, password))
            if found and found.is_shared and (found.is_by_load or node not in found.informed):
                del self._revocations[line, password]

    def note_removal(
        self, line: str, *, before: str, after: str, node: int, is_by_load: bool = False, is_shared: bool = True
    ) -> None:
        for password in sorted(passwords_in(before) - passwords_in(after)):
            self.removed.add((line, password))
            found = self._revocations.setdefault((line, password), _Revocation(after, is_by_load, is_shared))
            found.informed.add(node)

    def note_agreement(self, views: Mapping[int, View], *, files: Collection[Texts] | None) -> None:
        """All members run and have been connected for a while. If all have read their right files, those are given."""
        values = next(iter(views.values())).values
        self._commanded = {line: _words(values[line]) for line in LINES}
        for revocation in self._revocations.values():
            revocation.informed |= views.keys() if revocation.is_shared else set()
        if files is not None:
            for line, rollouts in self._rollouts.items():
                # While the files differ, a minority may still propose its line.
                present = {texts.value(line) for texts in files}
                rollouts.intersection_update(present if len(present) > 1 else ())
            self.unsettled = {line for line, rollouts in self._rollouts.items() if rollouts}

    def check(self, node: int, view: View, *, read: Texts) -> Iterator[str]:
        """Check a node that has `read` these files. Their `requirepass` counts on it, even if it was revoked."""
        if view.is_open:
            yield f"open: n{node} needs no password"
            return
        if not view.values[PASSWORD]:
            yield f"lost: n{node} accepts no password for default"
        for line in LINES:
            rollouts = self._rollouts[line] - self.outvoted
            asked = self._commanded[line].union(*(_words(meant(line, value)) for value in rollouts))
            if not _words(view.values[line]) <= asked:
                yield f"unasked: n{node} has `{line} {view.values[line]}`, and not one of {sorted(asked)}"
        for (line, password), revocation in self._revocations.items():
            if line == PASSWORD and password == read.value(PASSWORD):
                continue
            if password in view.values[line].split() and node in revocation.informed:
                yield f"revoked: n{node} accepts {password} of `{line}`"
            elif (
                revocation.is_shared and not revocation.is_by_load and view.values[line] == revocation.replacement != ""
            ):
                revocation.informed.add(node)
