"""Divides the limit on open files among clients, peers, the tables, and the rest of a node.

A node that cannot open a file of its log or tables has to stop. So connections never get the files of those.
"""

from __future__ import annotations

import contextlib
import resource
from typing import Final, NamedTuple

from respkv.config.settings import Settings
from respkv.storage.disk.tables import OPEN_FILES_MIN, open_files_allowed

RESERVED_FILES = 512
"""Open files for peers and the log. With those of the tables, at most half of the limit is reserved."""
OWN_FILES_MIN, OWN_FILES_MAX = 48, 256
"""The part of the reserve that no connection gets: for the log, state files, listening sockets and child processes."""
CONNECTIONS_MIN = 8
"""Clients and peers each get this many connections, however low the limit is."""
CLIENTS_PER_HANDSHAKE: Final = 4
"""A TLS port has at most `maxclients` divided by this many handshakes at the same time."""


class ConnectionLimits(NamedTuple):
    """How many sockets may be open, including those that `maxclients` does not count because they are closing."""

    total: int
    """On all ports together, with handshakes and the links to peers."""
    clients: int
    """Less than `total`, so that clients cannot keep peers out."""


def raise_limit() -> None:
    """Raise the limit on open files as far as possible."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _limit() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def table_files_max(settings: Settings) -> int:
    """Return how many files the tables may keep open. Beyond their minimum, they take none that `maxclients` needs."""
    handshakes = settings.maxclients // CLIENTS_PER_HANDSHAKE + 1 if settings.tls_ports() else 0
    spare = _limit() - RESERVED_FILES - settings.maxclients - handshakes
    return min(open_files_allowed(), max(spare, OPEN_FILES_MIN), _limit() // 4)


def clients_allowed(settings: Settings) -> int:
    """Return how many clients the limit on open files allows while the tables have few files."""
    free = _limit() - min(RESERVED_FILES + OPEN_FILES_MIN, _limit() // 2)
    # The TLS ports for clients together have up to a handshake for this many clients.
    return max(free * CLIENTS_PER_HANDSHAKE // (CLIENTS_PER_HANDSHAKE + 1) if settings.tls_ports() else free, 1)


def connection_limits(settings: Settings) -> ConnectionLimits:
    """Return what the tables and the node's own files leave for connections. Call it with the settings of the start."""
    own = min(max(_limit() // 8, OWN_FILES_MIN), OWN_FILES_MAX)
    total = max(_limit() - table_files_max(settings) - own, 2 * CONNECTIONS_MIN)
    for_peers = max((min(RESERVED_FILES, _limit() // 4) - own) // 2, CONNECTIONS_MIN)
    return ConnectionLimits(total=total, clients=total - for_peers)
