"""Reads configurations from files that exist only in memory."""

from __future__ import annotations

from collections.abc import Callable
from fnmatch import fnmatchcase

import pytest

from respkv.config.conf_file import Start, configure
from respkv.config.includes import Reader
from respkv.errors import ConfigurationError


def folder(**files: str) -> Reader:
    """A reader of these files. `a_conf` stands for a.conf, and `dash` for standard input."""
    texts = {"-" if name == "dash" else name.replace("_", "."): text for name, text in files.items()}

    def read(path: str) -> list[tuple[str, str]]:
        if "*" in path:
            return [(name, text) for name, text in sorted(texts.items()) if fnmatchcase(name, path)]
        if path not in texts:
            raise FileNotFoundError(2, "No such file or directory", path)
        return [(path, texts[path])]

    return read


def started(*arguments: str, read: Callable[[str], list[tuple[str, str]]] | Reader | None = None) -> Start:
    return configure(list(arguments), read=read or folder())


def refused(*arguments: str, read: Reader | None = None) -> str:
    with pytest.raises(ConfigurationError) as caught:
        configure(list(arguments), read=read or folder())
    return str(caught.value)
