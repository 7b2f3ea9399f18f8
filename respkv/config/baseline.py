"""The baseline: what the members' files said about each line when they last agreed. Pure.

The cluster's values differ from it after CONFIG SET or ACL SETUSER. A file that still matches the baseline proposes
nothing, so a restart undoes no command. The baseline is stored among the directives of the shared config, because all
releases keep unknown names there. Each entry has the digest of the line, followed by those of its former values.

Rule: Each move raises the stamp of an entry by one. So the stamp tells which former values a node has missed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Final

import msgspec

from respkv.config import shared_config
from respkv.config.conf_lines import PASSWORD
from respkv.config.shared_config import SharedConfig

HISTORY_MAX: Final = 8
BYTES_MAX: Final = 128 << 10
"""Beyond this size of all directives and baselines, the baseline takes no further lines."""
_PREFIX: Final = "baseline "
_OPENED: Final = "opened-by-files"
"""The stamp of the baseline at which most members have proposed an empty `requirepass`."""
_NO_LINE: Final = "-"


def digest(line: str, value: bytes | None) -> str:
    """Identify the value of a line. None stands for a line that the files lack."""
    return _NO_LINE if value is None else hashlib.sha256(line.encode() + b"\0" + value).hexdigest()[:16]


def lines_in(config: SharedConfig) -> set[str]:
    return {name.removeprefix(_PREFIX) for name in config.settings if name.startswith(_PREFIX)}


def stamp_of(config: SharedConfig, line: str) -> int:
    return shared_config.directive_in(config, _PREFIX + line)[0]


def _history(config: SharedConfig, line: str) -> list[str]:
    return config.settings.get(_PREFIX + line, "").split()


def has(config: SharedConfig, line: str) -> bool:
    """Return whether the members have ever agreed on a line, or on its absence."""
    return _PREFIX + line in config.settings


def matches(config: SharedConfig, line: str, value: bytes | None) -> bool:
    return _history(config, line)[:1] == [digest(line, value)]


def is_outdated(config: SharedConfig, line: str, value: bytes | None, *, since: int) -> bool:
    """Return whether the files have both taken and replaced a value since the baseline had the stamp `since`."""
    return digest(line, value) in _history(config, line)[1 : max(stamp_of(config, line) - since, 0)]


def first(config: SharedConfig, values: Mapping[str, bytes]) -> SharedConfig:
    """Give the config of a new cluster the lines of its founder as the baseline."""
    entries = _fitting(config, {_PREFIX + line: digest(line, value) for line, value in values.items()})
    return msgspec.structs.replace(config, settings=config.settings | entries)


def moved(config: SharedConfig, values: Mapping[str, bytes | None]) -> SharedConfig:
    """Return a config in which the baseline has these values."""
    entries = {
        _PREFIX + line: " ".join([digest(line, value), *_history(config, line)][:HISTORY_MAX])
        for line, value in values.items()
    }
    entries = _fitting(config, entries)
    return shared_config.edited(config, entries) if entries else config


def _fitting(config: SharedConfig, entries: Mapping[str, str]) -> dict[str, str]:
    """Leave out the entries for which there is no room. An edit of such a line then needs its quorum of proposers."""
    room = min(BYTES_MAX - len(msgspec.msgpack.encode(config.settings)), shared_config.room_for_notes(config))
    fitting = {}
    for name, text in sorted(entries.items()):
        # Each entry has a second one with its stamp.
        needed = len(text) - len(config.settings[name]) if name in config.settings else 2 * len(name.encode()) + 48
        if needed <= max(room, 0):
            fitting[name], room = text, room - needed
    return fitting


def opened(config: SharedConfig) -> SharedConfig:
    """Record that the present baseline of `requirepass`, an empty one, comes from an edit of most members."""
    return shared_config.edited(config, {_OPENED: str(stamp_of(config, PASSWORD))})


def is_opened(config: SharedConfig) -> bool:
    return config.settings.get(_OPENED) == str(stamp_of(config, PASSWORD))


def closed(config: SharedConfig) -> SharedConfig:
    """Record that a command has set a password. An empty `requirepass` in the files then opens no node again."""
    return shared_config.edited(config, {_OPENED: ""}) if is_opened(config) else config
