"""Builds entries of the log by hand."""

from __future__ import annotations

import msgspec

from respkv.storage.log_format import (
    LOG_WRITES,
)


def writes(*pairs: bytes) -> tuple[int, bytes]:
    return LOG_WRITES, msgspec.msgpack.encode(list(pairs))
