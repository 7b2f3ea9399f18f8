"""Reads configuration files, and replaces them for CONFIG REWRITE and ACL SAVE."""

from __future__ import annotations

import codecs
import errno
import glob
import io
import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from respkv.config.includes import STANDARD_INPUT, TEXT_BYTES_MAX

if TYPE_CHECKING:
    from respkv.config.settings import Settings

_KEPT: dict[Path, int] = {}
"""The descriptors from `keep_open`."""


def keep_open(path: str) -> None:
    """Keep a configuration file readable after the process has given up root."""
    _KEPT[Path(path).resolve()] = os.open(path, os.O_RDONLY | os.O_CLOEXEC)


def read_files(path: str) -> Iterable[tuple[str, str]]:
    """Return (name, text) of each configuration file that a path or pattern names. `-` is standard input."""
    if path == STANDARD_INPUT:
        return [("standard input", _text_in(sys.stdin.buffer))]
    try:
        names = sorted(glob.glob(path)) if glob.has_magic(path) else [path]  # noqa: PTH207 - the pattern may be absolute
    except RecursionError:
        raise OSError(errno.ENAMETOOLONG, "The pattern has too many folders") from None
    return ((name, ConfigFile(name).read()) for name in names)


def located(path: str, settings: Settings) -> str:
    """Return where a configured file is. Redis looks inside `dir`, so a node does that if it is nowhere else."""
    if path and not os.path.lexists(path) and os.path.lexists(inside := Path(settings.dir, path)):
        return str(inside)
    return path


def _text_in(file: BinaryIO) -> str:
    """Read text as editors save it: UTF-8 with or without a byte order mark, or UTF-16 with one. Raises OSError."""
    content = file.read(TEXT_BYTES_MAX + 1)
    if len(content) > TEXT_BYTES_MAX:
        raise OSError(errno.EFBIG, f"The file is longer than {TEXT_BYTES_MAX >> 20} MB")
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        try:
            text = content.decode("utf-16")
        except UnicodeDecodeError:
            raise OSError(errno.EILSEQ, "The file begins like UTF-16, but is not. Save it as UTF-8") from None
    else:
        text = content.removeprefix(codecs.BOM_UTF8).decode("utf-8", "surrogateescape")
    # If lines end with CR alone, a comment in the first one would hide all others.
    return text if "\n" in text.rstrip() else text.replace("\r\n", "\n").replace("\r", "\n")


class ConfigFile:
    """The file that a node was started with. It is read each time, because somebody may have edited it."""

    def __init__(self, path: str, *, is_private: bool = False) -> None:
        """A private file can only be read by its owner once it was replaced."""
        self.path = Path(path)
        self._is_private = is_private

    def read(self) -> str:
        """Return the text of the file. Raises OSError."""
        try:
            with self.path.open("rb") as file:
                return _text_in(file)
        except PermissionError:
            if (kept := _KEPT.get(self.path.resolve())) is None:
                raise
            return _text_in(io.BytesIO(os.pread(kept, TEXT_BYTES_MAX + 1, 0)))

    def replace(self, text: str) -> None:
        """Replace the file. After an OSError the old file is unchanged."""
        # `respkv ready` only reads, and has to start quickly.
        from respkv.storage.disk.files import replace_file  # noqa: PLC0415

        # It may hold a password now, so its group may still read it, but not everybody.
        mode = 0o600 if self._is_private else self.path.stat().st_mode & 0o770
        replace_file(self.path, text.encode("utf-8", "surrogateescape"), mode=mode)
