"""Divides the limit on open files among clients, the tables, and the rest of a node."""

from __future__ import annotations

import contextlib
import resource

from respkv.config.settings import Settings
from respkv.server.tls_port import CLIENTS_PER_HANDSHAKE
from respkv.storage.disk.tables import OPEN_FILES_MIN, open_files_allowed

RESERVED_FILES = 512
"""Open files for peers and the log. With those of the tables, at most half of the limit is reserved."""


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
