"""Options of glibc's allocator, with which a process keeps less free memory. Other C libraries ignore them."""

from __future__ import annotations

import contextlib
import ctypes

_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
_LARGE_BLOCK_BYTES = 1 << 20


def _set_option(option: int, value: int) -> None:
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).mallopt(option, value)


def share_one_heap() -> None:
    """Let all threads use the same heap, so that memory which one thread frees can be used by another.

    Call this before threads start. Measured with a million keys and `maxmemory 100mb`: 235 MB resident with one heap,
    324 MB with the default of eight per core.
    """
    _set_option(_M_ARENA_MAX, 1)


def return_free_pages() -> None:
    """Give free pages back to the system. By itself, glibc does so only at the end of the heap."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))


def map_large_blocks() -> None:
    """Keep large blocks out of the heap, so that the system gets them back when they are freed.

    This suits a process that is mostly idle. In a node, the page faults would double the cost of large values.
    """
    _set_option(_M_MMAP_THRESHOLD, _LARGE_BLOCK_BYTES)
