"""The version of Redis that INFO and HELLO name.

During a rolling upgrade, this version depends on the releases that the other members run.

Rule: while a leader of a release before 0.5.0 may get a command, a node names the versions that such releases name.
Libraries choose their commands by the version, and that leader would refuse the DELEX that releases a lock.
"""

from __future__ import annotations

from typing import Final

from respkv import formats
from respkv.engine.context import Context
from respkv.engine.table import REDIS_VERSION

EARLIER_IN_INFO: Final = "7.2.4"
EARLIER_IN_HELLO: Final = "7.4.0"
"""redis-py caches replies only if HELLO names at least this version."""


def redis_version(context: Context, *, earlier: str) -> str:
    """Return `REDIS_VERSION` if all members are known to have its commands, and otherwise `earlier`."""
    return REDIS_VERSION if context.upgrades.is_read_by_all(formats.REDIS_8) else earlier
