"""The small file that holds the format number of a data directory."""

from __future__ import annotations

from pathlib import Path

from respkv import formats
from respkv.errors import DamageError
from respkv.storage.disk.files import read_checked, write_atomic
from respkv.storage.small_files import FORMAT_NAME, decode_format, encode_format


def read_format(directory: Path) -> int | None:
    """Return the format of a directory, or None if the file is missing or damaged. Changes nothing."""
    try:
        return decode_format(read_checked(directory / "state" / FORMAT_NAME))
    except DamageError:
        return None


def write_format(directory: Path, number: int) -> None:
    write_atomic(directory / "state" / FORMAT_NAME, encode_format(number))


def refuse_newer_format(directory: Path) -> None:
    """Raise ConfigurationError if a directory has a later release's format. Call it before changing anything there."""
    formats.check_readable(read_format(directory) or formats.BASE, where=str(directory))
