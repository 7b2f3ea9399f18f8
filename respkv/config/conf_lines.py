"""The lines of a node's configuration that concern the whole cluster, as the node has last read or written them. Pure.

A *line* is named as it begins in a file: `user NAME`, `requirepass`, or the name of a shared directive. A *source* is a
file of the configuration, or the command line.

Rule 1: Values are compared, not text. Another spelling, or a move to an included file, is not an edit.
Rule 2: Lines that vanish together, as with an empty or replaced file, are *lost*. That is not an edit.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from respkv.config.directives import BY_NAME, SHARED
from respkv.config.settings import Settings

USER: Final = "user "
PASSWORD: Final = "requirepass"
"""A directive of each node, but editing it also replaces the cluster's password for the default user."""
EDIT_QUORUM: Final = "edit-quorum"
FACTOR: Final = "replication-factor"
CHANNELS: Final = "acl-pubsub-default"
"""A directive of each node, but it decides what the lines of users mean."""
WATCHED: Final = (*(directive.name for directive in SHARED), PASSWORD)
COMMAND_LINE: Final = "the command line"
CONF_FILE: Final = "the configuration file"
ACL_FILE: Final = "the aclfile"
ALL_SOURCES: Final = "the configuration"
"""Stands for the source of a line if that is unknown. Release 0.6.0 did not record sources."""
_DIRECTIVE: Final = "directive"

Sources = Mapping[str, Sequence[str]]


@dataclass(slots=True)
class ConfLines:
    """What a process knows of its files. It outlasts a rebuild, which starts the node again without reading them."""

    values: dict[str, bytes] = field(default_factory=dict)
    """For each line, the rules of the user, or the directive as CONFIG GET prints it."""
    sources: dict[str, list[str]] = field(default_factory=dict)
    """The lines of each source, including the directives that concern only this node."""
    earlier_readings: dict[str, bytes] = field(default_factory=dict)
    """The rules that releases before 0.10.0 read for a user, if its line in the aclfile hides some from them."""
    has_default_channels: bool = True
    """Whether `acl-pubsub-default` is at its default. Losing its line then changes no user."""
    read_ms: int = 0
    """When the process has read its files."""
    is_new: bool = True
    """False once a node has started with these lines."""
    is_recorded: bool = True
    """False while the directory still has the lines of an earlier start, because this one has met no other member."""
    set_directives: set[str] = field(default_factory=set)
    """The directives that CONFIG SET has changed since the start. CONFIG REWRITE writes them to the file."""
    saved_protection: list[str] | None = None
    """The password, secrets and certificates that the files name, from the first CONFIG SET until CONFIG REWRITE."""
    may_be_outdated: bool = False
    """Whether these lines would cause a warning that ends once the files are updated. They are then read again."""
    disputed: list[str] = field(default_factory=list)
    """The lines for the warning of `respkv status`: not in force, and lost, waiting, or different on other members."""

    @classmethod
    def of(
        cls,
        directives: Mapping[str, str],
        users: Mapping[str, bytes],
        *,
        sources: Sources | None = None,
        read_ms: int = 0,
    ) -> ConfLines:
        """Users that no source names belong to the aclfile. Without `sources`, one file has all directives."""
        named = {CONF_FILE: list(directives)} if sources is None else sources
        others = {USER + name for name in users}.difference(*named.values())
        return cls(
            values=directive_lines(directives) | user_lines(users),
            sources={
                source.encode("utf-8", "backslashreplace").decode(): sorted(set(lines))
                for source, lines in {**named, ACL_FILE: others}.items()
            },
            has_default_channels=directives.get(CHANNELS) in {None, BY_NAME[CHANNELS].default},
            read_ms=read_ms,
        )

    def users(self) -> dict[str, bytes]:
        return {line.removeprefix(USER): rules for line, rules in self.values.items() if line.startswith(USER)}

    def text(self, directive: str) -> str | None:
        value = self.values.get(directive)
        return None if value is None else value.decode("utf-8", "surrogateescape")


def directive_lines(directives: Mapping[str, str]) -> dict[str, bytes]:
    return {name: text.encode("utf-8", "surrogateescape") for name, text in directives.items() if name in WATCHED}


def user_lines(users: Mapping[str, bytes]) -> dict[str, bytes]:
    return {USER + name: rules for name, rules in users.items()}


def changed_in(settings: Settings) -> dict[str, str]:
    """Return the watched directives that are not at their default, with their values."""
    defaults = Settings()
    return {name: settings.show(name) for name in WATCHED if settings.show(name) != defaults.show(name)}


def lost_lines(*, before: Sources, now: Sources) -> dict[str, list[str]]:
    """Return the lines that each source has lost (rule 2). A single line that was removed is an edit instead.

    Lines are lost if their file is empty or not given, or if several of one kind are gone and none is left. If a file
    has lost several lines and has no user or shared directive left, another file has probably replaced it.
    """
    moved = {line for source, lines in now.items() for line in set(lines).difference(before.get(source, ()))}
    found = {}
    for source, former in before.items():
        present = {line for lines in now.values() for line in lines} if source == ALL_SOURCES else now.get(source, ())
        gone = set(former).difference(present, () if source == ALL_SOURCES else moved)
        kinds_left = _kinds(present)
        is_empty = source == ALL_SOURCES or not (present or source == COMMAND_LINE)
        is_replaced = len(gone) > 1 and kinds_left <= {EDIT_QUORUM}
        lost: list[str] = []
        for kind in _kinds(gone) - kinds_left:
            lines = [line for line in gone if _kind(line) == kind]
            if is_empty or is_replaced or len(lines) > 1:
                lost += lines
        if lost:
            # The node's own directives are included, so that the next start comes to the same result.
            found[source] = sorted([*lost, *(line for line in gone if not _kind(line))])
    return found


def _kinds(lines: Iterable[str]) -> set[str]:
    return set(map(_kind, lines)) - {""}


def _kind(line: str) -> str:
    """Return the kind of a line that concerns the cluster, and otherwise an empty string.

    `edit-quorum` is a kind of its own, because the sample file has it, and no other shared directive.
    """
    if line in {CHANNELS, EDIT_QUORUM}:
        return line
    return USER if line.startswith(USER) else _DIRECTIVE if line in WATCHED and line != PASSWORD else ""
