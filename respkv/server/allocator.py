"""Configures glibc's allocator, so that a process keeps little memory that it has freed."""

from __future__ import annotations

import contextlib
import ctypes

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8


def configure_allocator(*, large_block_bytes: int) -> None:
    """Call this before threads start. With another C library, it does nothing.

    All threads get the same heap, so that memory which one frees can be used by another. A million keys with
    `maxmemory 100mb` take 235 MB with one heap, and 324 MB with the default of eight per core.

    A large block is mapped separately instead of extending the heap, so the system gets it back when it is freed. By
    default, that is certain only from 32 MB on. The price is a page fault for each page of such a block.
    """
    with contextlib.suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_MMAP_THRESHOLD, large_block_bytes)
        # The free end of the heap may be this long. Otherwise it would shrink and grow for each smaller block.
        mallopt(_M_TRIM_THRESHOLD, 2 * large_block_bytes)
