"""The options of redis-server that start no server: --version, --test-memory and --check-system."""

from __future__ import annotations

import os
import resource
import struct
import sys
from typing import Final

from respkv import __version__
from respkv.config.directive import is_decimal
from respkv.config.settings import Settings
from respkv.engine.table import REDIS_VERSION

MEGABYTE: Final = 1 << 20


def run_option(option: str, arguments: list[str]) -> int:
    """Return the exit code."""
    if option == "--test-memory":
        problem = _test_memory(arguments)
    elif option == "--check-system":
        problem = _check_system()
    else:
        # Test fixtures take the version from this line, to decide which commands they may use.
        bits = struct.calcsize("P") * 8
        print(f"Redis server v={REDIS_VERSION} sha=00000000:0 malloc=libc bits={bits} build=0 respkv={__version__}")
        return 0
    if problem:
        print(f"respkv: {problem}", file=sys.stderr)
    return 1 if problem else 0


def _test_memory(arguments: list[str]) -> str:
    """Fill memory with patterns, and read each back after all of it was written."""
    text = arguments[0] if len(arguments) == 1 else ""
    size_mb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // MEGABYTE
    if not is_decimal(text) or len(text) > 20 or not 0 < int(text) < size_mb:
        return f"give the number of megabytes to test, below the {size_mb} of this machine: --test-memory 1024"
    try:
        blocks = [bytearray(MEGABYTE) for _ in range(int(text))]
    except MemoryError:
        return f"cannot allocate {text} megabytes"
    for pattern in (*(byte * MEGABYTE for byte in (b"\xff", b"\x00", b"\xaa", b"\x55")), os.urandom(MEGABYTE)):
        for block in blocks:
            block[:] = pattern
        if wrong := sum(block != pattern for block in blocks):
            return f"MEMORY ERROR DETECTED in {wrong} of {text} megabytes"
    print("Your memory passed this test.")
    return ""


def _check_system() -> str:
    """A node never forks to save, so overcommit and huge pages, which Redis checks, do not matter."""
    limit, clients = resource.getrlimit(resource.RLIMIT_NOFILE)[1], Settings().maxclients
    if 0 <= limit < clients:
        return f"[open-files]...WARNING: the limit of {limit} is too low for {clients} clients. Raise it: ulimit -Hn"
    print("[open-files]...OK")
    return ""
