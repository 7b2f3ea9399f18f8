"""Reads the configuration files again, as a restart would, while a warning of `respkv status` depends on them.

The result changes no setting. It only ends the warning once an operator has updated the files.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import trio

from respkv.commands.server.requirepass import publish_protection
from respkv.config.conf_file import configure
from respkv.config.includes import STANDARD_INPUT
from respkv.engine.context import Context
from respkv.engine.process_facts import Reread
from respkv.errors import ConfigurationError
from respkv.server.config_file import located, read_files
from respkv.server.start import read_conf_lines

INTERVAL_S: Final = 1.0


class _Files:
    """The files that a command line names. They are parsed again only after a change."""

    def __init__(self, arguments: list[str]) -> None:
        self._arguments = arguments
        self._texts: dict[str, list[tuple[str, str]]] = {}
        """What each path or pattern has given at the last reading."""
        self._last: Reread | None = None

    def read(self) -> Reread | None:
        """Return what a restart would read, or None if that is unknown, or the restart would fail."""
        try:
            if self._last is None or any(list(read_files(path)) != texts for path, texts in self._texts.items()):
                self._last, self._texts = None, {}
                start = configure(self._arguments, read=self._read_and_keep)
                if start.settings.aclfile:
                    self._read_and_keep(located(start.settings.aclfile, start.settings))
                self._last = Reread(start.settings, read_conf_lines(start).users())
        except ConfigurationError, OSError:
            self._last = None
        return self._last

    def _read_and_keep(self, path: str) -> Iterable[tuple[str, str]]:
        if path == STANDARD_INPUT:
            raise ConfigurationError("standard input can be read only once")
        self._texts[path] = list(read_files(path))
        return self._texts[path]


async def reread_files(context: Context) -> None:
    """Run until cancelled."""
    facts, files = context.facts, _Files(context.facts.arguments)
    while True:
        await trio.sleep(INTERVAL_S)
        found = None
        if context.conf_lines.may_be_outdated:
            found = await trio.to_thread.run_sync(files.read, abandon_on_cancel=True)
        if found is not facts.reread:
            facts.reread = found
            publish_protection(context)
