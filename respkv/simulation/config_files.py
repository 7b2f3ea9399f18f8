"""The configuration file and the ACL file of a simulated node, as texts that the node's own parsers read."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import PurePath
from typing import Final

from respkv.config.conf_file import configure
from respkv.config.conf_lines import USER, ConfLines
from respkv.config.settings import Settings
from respkv.engine.acl_file import read_file, read_lines
from respkv.engine.process_facts import ProcessFacts

CONF_NAME: Final = "respkv.conf"
ACL_NAME: Final = "users.acl"
EMPTY: Final = '""'
NO_PASSWORD: Final = "nopass"
_PASSWORD_OF: Final = {hashlib.sha256(b"p%d" % number).hexdigest(): f"p{number}" for number in range(1000)}


def login_in(rules: Iterable[str]) -> str:
    """Return the passwords and key patterns among the rules of a user, as in `p3 ~k5`."""
    words = [_PASSWORD_OF.get(rule[1:], rule[1:]) if rule[0] in ">#" else rule for rule in rules if rule[0] in ">#~"]
    return " ".join(sorted(words, key=lambda word: word.startswith("~")))


def rules_for(login: str) -> list[str]:
    return [
        "on",
        *(f">{word}" if word[0] not in "~&" and word != NO_PASSWORD else word for word in login.split()),
        "+@all",
    ]


@dataclass(frozen=True, slots=True)
class Texts:
    """What the files of a node contain.

    A line is named by its directive, or as `user NAME`. Its value is empty if it is missing. That of a user is a
    password and a key pattern.
    """

    conf: str = ""
    acl: str | None = None
    """None if the node has no ACL file. Its users are then in `conf`."""

    def value(self, line: str) -> str:
        found = [each for each in f"{self.conf}\n{self.acl or ''}".splitlines() if each.startswith(f"{line} ")]
        text = found[-1].removeprefix(f"{line} ") if found else ""
        return login_in(text.split()) if line.startswith(USER) else text

    def edited(self, values: dict[str, str]) -> Texts:
        """Return the files with some lines replaced, added or removed."""
        texts = self
        for line, value in values.items():
            is_user = line.startswith(USER)
            written = " ".join(rules_for(value)) if is_user and value else value
            if is_user and texts.acl is not None:
                texts = replace(texts, acl=_with_line(texts.acl, line, written))
            else:
                texts = replace(texts, conf=_with_line(texts.conf, line, written))
        return texts


def _with_line(text: str, line: str, value: str) -> str:
    kept = [each for each in text.splitlines(keepends=True) if not each.startswith(f"{line} ")]
    return "".join(kept) + (f"{line} {value}\n" if value else "")


class _File:
    """Stands in for `server.config_file.ConfigFile`."""

    def __init__(self, name: str) -> None:
        self.path = PurePath(name)
        self.text = ""

    def read(self) -> str:
        return self.text

    def replace(self, text: str) -> None:
        self.text = text


class ConfigFiles:
    """The files and the command line of one machine."""

    def __init__(self, texts: Texts, *, options: list[str]) -> None:
        self._conf = _File(CONF_NAME)
        self._acl = None if texts.acl is None else _File(ACL_NAME)
        self._options = options if self._acl is None else [*options, "--aclfile", ACL_NAME]
        self._kept: tuple[Settings, ConfLines] | None = None
        self.write(texts)

    @property
    def texts(self) -> Texts:
        return Texts(self._conf.text, self._acl.text if self._acl else None)

    def write(self, texts: Texts) -> None:
        self._conf.replace(texts.conf)
        if self._acl:
            self._acl.replace(texts.acl or "")

    def keep(self, settings: Settings, lines: ConfLines) -> None:
        """Let the next start use these. A rebuild starts the node again in the same process, which reads no file."""
        self._kept = settings, lines

    def read(self, wall_ms: int) -> tuple[Settings, ConfLines]:
        """Read the files as a new process does."""
        kept, self._kept = self._kept, None
        if kept is not None:
            return kept
        start = configure([CONF_NAME, *self._options], read=lambda path: [(path, self._conf.text)])
        if self._acl:
            users = read_file(self._acl.text, source=ACL_NAME)
        else:
            users = read_lines(([word.encode() for word in line] for line in start.users), source="user")
        rules = {name: user.rules() for name, user in users.items()}
        return start.settings, ConfLines.of(start.values, rules, sources=start.sources, read_ms=wall_ms)

    def facts(self) -> ProcessFacts:
        """Return what CONFIG REWRITE, ACL SAVE and ACL LOAD need."""
        return ProcessFacts(config=self._conf, aclfile=self._acl)
