"""The replies of RESPKV HOT and RESPKV LARGE, which are JSON. The command line reads them, too."""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.storage.large_keys import KEPT

COUNT_DEFAULT: Final = 10
COUNT_MAX: Final = KEPT
SECONDS_DEFAULT: Final = 2
SECONDS_MAX: Final = 60


class ListedKey(msgspec.Struct, frozen=True, kw_only=True):
    """A key, and where it is."""

    key: str
    """With the escapes that redis-cli reads between double quotes."""
    is_cut: bool
    """Whether `key` is only the beginning of a long name."""
    database: int
    nodes: list[str]
    """The ids of its replicas in all regions. The first one leads it, in the region of the node that answers."""


class HotKey(ListedKey, frozen=True, kw_only=True):
    """A key that is used often. It need not exist."""

    reads_per_s: float
    writes_per_s: float


class LargeKey(ListedKey, frozen=True, kw_only=True):
    """A key with many bytes or elements."""

    type: str
    bytes: int
    """The length of a string, or of the packed elements with their versions."""
    elements: int | None
    """None for a string."""


class Gap(msgspec.Struct, frozen=True):
    """A node whose answer is missing or incomplete."""

    node: str
    reason: str


class Top(msgspec.Struct, frozen=True, kw_only=True):
    """What both replies say about themselves."""

    is_partial: bool
    """Whether keys may be missing because of `gaps`. For large keys, another replica can make up for a gap."""
    gaps: list[Gap]
    addresses: dict[str, str]
    """Host and port of each node, by its id."""


class Hot(Top, frozen=True, kw_only=True):
    """The reply to RESPKV HOT."""

    seconds: int
    total_per_s: float
    """The reads and writes of all keys that the request is about."""
    keys: list[HotKey]


class Large(Top, frozen=True, kw_only=True):
    """The reply to RESPKV LARGE."""

    by_bytes: list[LargeKey]
    by_elements: list[LargeKey]
    unlisted_bytes_max: int
    unlisted_elements_max: int
    """Keys up to this size may be missing from the list, because nodes remember a limited number. 0 if none is."""
