"""The policies by which keys are evicted, under the names that Redis gives them. Pure."""

from __future__ import annotations

from typing import Final

NO_EVICTION: Final = "noeviction"
EVICTION_POLICIES: Final = (
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "volatile-lrm",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "allkeys-lrm",
    NO_EVICTION,
)
