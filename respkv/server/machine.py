"""Finds the name of this node's machine, for a node without `machine-name`."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
"""Identifies the running kernel. Unlike the host name and /etc/machine-id, it differs between clones of a virtual
machine, and containers usually see that of their host. It changes with a reboot, so nothing may store the name."""
DIGITS = 12


def default_machine_name(boot_id: Path = BOOT_ID) -> str:
    """Return a name that all processes of this machine share. It is a hash, because every client can read it."""
    try:
        identity = boot_id.read_bytes().strip()
    except OSError:
        identity = b""
    return hashlib.sha256(b"respkv machine " + (identity or os.fsencode(os.uname().nodename))).hexdigest()[:DIGITS]
