"""The first line of scripts and libraries, such as `#!lua name=mylib` or `#!lua flags=no-writes,allow-stale`."""

from __future__ import annotations

import re

from respkv.config.quoting import split_words
from respkv.errors import ClientError, as_text

FLAGS = (b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")
"""In the order of FUNCTION LIST."""

_is_name = re.compile(rb"[A-Za-z0-9_]+").fullmatch


def script_flags(source: bytes) -> tuple[frozenset[bytes] | None, bytes]:
    """Return the flags of a script and its text without the first line.

    The flags are None if it does not begin with `#!`.
    """
    if not source.startswith(b"#!"):
        return None, source
    line, newline, text = source.partition(b"\n")
    words = line.split()
    if not newline or not words:
        raise ClientError("Invalid script shebang")
    if words[0] != b"#!lua":
        raise ClientError(f"Unexpected engine in script shebang: {as_text(words[0])}")
    flags: frozenset[bytes] = frozenset()
    for word in words[1:]:
        if not word.startswith(b"flags="):
            raise ClientError(f"Unknown lua shebang option: {as_text(word)}")
        flags |= {flag for flag in word[6:].split(b",") if flag}
    for flag in flags.difference(FLAGS):
        raise ClientError(f"Unexpected flag in script shebang: {as_text(flag)}")
    # The line break stays, so that errors name the right line.
    return flags, newline + text


def library_name(source: bytes) -> tuple[str, bytes]:
    """Return the name of a library and its text without the first line."""
    if not source.startswith(b"#!"):
        raise ClientError("Missing library metadata")
    line, newline, text = source.partition(b"\n")
    words = split_words(line)
    if not newline or not words:
        raise ClientError("Invalid library metadata")
    if words[0].lower() != b"#!lua":
        raise ClientError(f"Engine '{as_text(words[0][2:])}' not found")
    name: bytes | None = None
    for word in words[1:]:
        if not word.lower().startswith(b"name="):
            raise ClientError(f"Invalid metadata value given: {as_text(word)}")
        if name is not None:
            raise ClientError("Invalid metadata value, name argument was given multiple times")
        name = word[5:]
    if name is None:
        raise ClientError("Library name was not given")
    if not _is_name(name):
        raise ClientError(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"
        )
    return name.decode(), newline + text
