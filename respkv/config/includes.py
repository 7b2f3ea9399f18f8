"""Finds the files of a configuration, and reads single directives from them without checking the others.

It does not import the table of directives, because `respkv ready` has to start quickly.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

from respkv.config.quoting import split_words
from respkv.config.since import in_this_release
from respkv.errors import ConfigurationError

Reader = Callable[[str], Iterable[tuple[str, str]]]
"""Returns the name and the text of each file that a path or a glob pattern names; `-` is standard input.

A pattern may match nothing, but a path that cannot be read raises `OSError`. Invalid UTF-8 is decoded with
`surrogateescape`.
"""
STANDARD_INPUT = "-"
INCLUDE_DEPTH_MAX = 16
TEXT_BYTES_MAX = 4 << 20
"""The limit for an ACL file, and for a configuration file with all that it includes."""


def find_files(path: str, *, read: Reader, folder: str) -> Iterator[tuple[str, str]]:
    """Read the files of a path or pattern. If there are none, look in `folder`, as Redis looks in `dir`."""
    has_fallback = bool(folder) and not path.startswith("/")
    is_found, missing = False, None
    try:
        for file in read(path):
            is_found = True
            yield file
    except FileNotFoundError as error:
        missing = error
    if has_fallback and not is_found:
        with suppress(FileNotFoundError):
            # Escape the folder's name, which is not a pattern.
            for file in read(re.sub(r"[*?[]", r"[\g<0>]", folder) + "/" + path):
                missing = None
                yield file
    if missing:
        raise missing


def last_arguments(path: str, *, read: Reader) -> dict[str, list[str]]:
    """Return the arguments of the last line of each directive, in a file and in the files that it includes.

    Lines without arguments, or with unbalanced quotes, are left out. Raises OSError if a file cannot be read, and
    ConfigurationError if the files exceed the limits.
    """
    found: dict[str, list[str]] = {}
    characters_count = 0

    def load(path: str, *, depth: int) -> None:
        nonlocal characters_count
        for source, text in find_files(path, read=read, folder=found.get("dir", [""])[0]):
            characters_count += len(text) + len(source)
            if depth > INCLUDE_DEPTH_MAX or characters_count > TEXT_BYTES_MAX:
                raise ConfigurationError(f"{source} is included too deeply, or makes the configuration too long")
            for raw in text.split("\n"):
                line = in_this_release(raw).encode("utf-8", "surrogateescape")
                words = None if line.lstrip().startswith(b"#") else split_words(line)
                if words is None or len(words) < 2:
                    continue
                name, *arguments = (word.decode("utf-8", "surrogateescape") for word in words)
                if name.lower() != "include":
                    found[name.lower()] = arguments
                elif "\0" not in arguments[0]:
                    load(arguments[0], depth=depth + 1)

    load(path, depth=0)
    return found
