"""The formats of what nodes store and send each other. Pure.

One number covers the data directory and the messages between nodes. A release reads all formats up to its `NEWEST`.
`cluster.upgrades` switches a cluster to the next one, and docs/upgrading.md says how to add one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final, NamedTuple

from respkv import __version__
from respkv.errors import ConfigurationError, RefusalError


class Format(NamedTuple):
    """A row of the table of formats."""

    release: str
    """The first release that reads it."""
    handshake: int
    """The version of the handshake in a cluster that uses it. Each format has its own, which keeps earlier releases
    out."""


FORMATS: Final = {
    1: Format(release="0.1.0", handshake=1),
    2: Format(release="0.1.0", handshake=8),
    3: Format(release="0.2.0", handshake=9),
    4: Format(release="0.3.0", handshake=10),
    5: Format(release="0.4.0", handshake=11),
    6: Format(release="0.5.0", handshake=12),
    7: Format(release="0.6.0", handshake=13),
}
NEWEST: Final = max(FORMATS)
BASE: Final = 2
"""The format of migrated directories. A node that publishes no format reads this one."""
DATABASES: Final = 4
"""The first format in which the ring places databases."""
REGIONS: Final = 5
"""The first format in which the ring names regions."""
FIELD_EXPIRY: Final = 6
"""The first format in which the fields of a hash can expire."""
PATCHES: Final = 6
"""The first format in which long scripts copy large collections, and write back single elements."""
MONITORED: Final = 6
"""The first format in which a leader returns the calls of a script, for MONITOR on the node of its client."""
FALLBACK_REPAIRS: Final = 7
"""Nodes that read this format take old records as fallbacks, whichever format is in use."""
BOUNDS: Final = 7
"""The first format in which a score or the deadline of a field tells that it was written with GT or LT."""
POOLED_POLICIES: Final = 7
"""Leaders that read this format evict from a database with its own policy for the `maxmemory` of a node."""
NO_TOUCH: Final = 7
"""The first format in which the leader of a script or a SORT learns of CLIENT NO-TOUCH."""


class Features(ABC):
    """Tells commands what the format in use lets them write."""

    @abstractmethod
    def want(self, number: int) -> bool:
        """Return whether a feature may use a format. If not, the switch may begin."""

    @abstractmethod
    def check(self, number: int, feature: str) -> None:
        """Raise RefusalError, or NotReadyError during the switch, unless a feature may use a format."""


class FixedFeatures(Features):
    """Those of one format. They do not change, so a thread may use them."""

    def __init__(self, in_use: int) -> None:
        self._in_use = in_use

    def want(self, number: int) -> bool:
        return self._in_use >= number

    def check(self, number: int, feature: str) -> None:
        if not self.want(number):
            raise RefusalError(f"{feature} needs format {number}. Send RESPKV FORMAT {number}, and try again")


def check_readable(number: int, *, where: str, newest: int = NEWEST) -> None:
    """Raise ConfigurationError if the data in a directory has a format that this release does not read."""
    if number > newest:
        raise ConfigurationError(
            f"{where} has format {number}, and respkv {__version__} reads formats up to {newest}: "
            "start the newer release that has written it. Nothing was changed"
        )
