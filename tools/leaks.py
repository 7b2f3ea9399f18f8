"""Repeat each call that respkv makes into a native library, and check that the memory of the process stays level.

python tools/leaks.py                                    # all libraries, two million calls on each path
python tools/leaks.py rocksdict lupa --calls 100000
python tools/leaks.py rocksdict --path get_cached

The exit code is 1 if a path leaks, or if the calls of a library fail.

Each library runs in its own process. The output shows the median growth of five rounds, after one to warm up.
`resident` is the resident memory after free pages were returned. `allocated` is what malloc has handed out, and needs
glibc 2.33. A path leaks if it grows by 4 bytes per call, and by 512 KB (resident) or 16 KB (allocated) per round.
"""

from __future__ import annotations

import argparse
import ctypes
import gc
import os
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from itertools import pairwise, repeat
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tools.native_calls.libraries import LIBRARIES
from tools.native_calls.paths import CallPath

ROUNDS = 5
ROUND_CALLS_MIN = 4
LEAK_BYTES_MIN = 4
"""For each call. The smallest allocation takes 32 bytes, so this finds a leak in every eighth call."""
RESIDENT_NOISE_BYTES = 512 << 10
ALLOCATED_NOISE_BYTES = 16 << 10
"""A round may grow by this much without a leak."""
_LIBC = ctypes.CDLL(None)


class _HeapFigures(ctypes.Structure):
    """The result of glibc's `mallinfo2`."""

    _NAMES = "arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks fordblks keepcost"
    _fields_ = tuple((name, ctypes.c_size_t) for name in _NAMES.split())


@dataclass(frozen=True)
class Growth:
    """The median growth of a round. A cache that fills or a table that doubles affects only single rounds."""

    round_calls: int
    resident_bytes: float
    allocated_bytes: float

    @property
    def is_leak(self) -> bool:
        least = LEAK_BYTES_MIN * self.round_calls
        is_resident = self.resident_bytes >= max(least, RESIDENT_NOISE_BYTES)
        return is_resident or self.allocated_bytes >= max(least, ALLOCATED_NOISE_BYTES)


def memory_bytes(path: CallPath) -> tuple[int, int]:
    """Return the resident memory, and what malloc has handed out. The latter is 0 without glibc 2.33."""
    gc.collect()
    path.collect()
    allocated = 0
    if hasattr(_LIBC, "mallinfo2"):
        # Otherwise a leak could fill free pages that are still resident.
        _LIBC.malloc_trim(0)
        _LIBC.mallinfo2.restype = _HeapFigures
        heap = _LIBC.mallinfo2()
        allocated = heap.uordblks + heap.hblkhd
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE"), allocated


def measure(path: CallPath, *, calls_max: int, processor_s: float) -> Growth:
    """Warm up for one round, which also shows how many calls fit into the time. Then measure the other rounds."""
    call, calls_max = path.call, min(calls_max, path.calls_max or calls_max)
    end_s, round_calls = time.process_time() + processor_s / ROUNDS, 0
    while round_calls < ROUND_CALLS_MIN or (round_calls < calls_max // ROUNDS and time.process_time() < end_s):
        count = max(min(round_calls // 4, calls_max // ROUNDS - round_calls), 1)
        for _ in repeat(None, count):
            call()
        round_calls += count
    sizes = [memory_bytes(path)]
    for _ in range(ROUNDS):
        for _ in repeat(None, round_calls):
            call()
        sizes.append(memory_bytes(path))
    resident, allocated = (
        statistics.median(after - before for before, after in pairwise(each)) for each in zip(*sizes, strict=True)
    )
    return Growth(round_calls, resident_bytes=resident, allocated_bytes=allocated)


def check(library: str, options: argparse.Namespace) -> bool:
    """Measure the paths of a library in this process. Returns whether all stay level."""
    is_level = True
    with tempfile.TemporaryDirectory(prefix="respkv-leaks-") as folder:
        for path in LIBRARIES[library](Path(folder)):
            if options.path not in path.name:
                continue
            growth = measure(path, calls_max=options.calls, processor_s=options.seconds)
            calls = growth.round_calls
            print(
                f"{'LEAK' if growth.is_leak else 'ok':4} {library:10} {path.name:56} {calls * ROUNDS:9} "
                f"{growth.resident_bytes / calls:9.1f} {growth.allocated_bytes / calls:9.1f}",
                flush=True,
            )
            is_level &= not growth.is_leak
    return is_level


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("libraries", nargs="*", metavar="LIBRARY", help=f"one of {', '.join(LIBRARIES)} (default: all)")
    parser.add_argument("--path", default="", help="only the paths that have this text in their names")
    parser.add_argument("--calls", type=int, default=2_000_000, help="calls on each path (default: %(default)s)")
    parser.add_argument(
        "--seconds", type=float, default=10, help="processor time after which a path ends early (default: %(default)s)"
    )
    parser.add_argument("--in-this-process", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := [name for name in options.libraries if name not in LIBRARIES]:
        parser.error(f"no such library: {', '.join(unknown)}. Choose from {', '.join(LIBRARIES)}")
    if options.in_this_process:
        return 0 if check(options.libraries[0], options) else 1
    print(
        f"{'':4} {'library':10} {'path':56} {'calls':>9} {'resident':>9} {'allocated':>9}  (bytes per call)", flush=True
    )
    command = [sys.executable, __file__, "--in-this-process", f"--path={options.path}"]
    command += [f"--calls={options.calls}", f"--seconds={options.seconds}"]
    # Python's objects come from malloc, too, so that one figure shows all leaks.
    # glibc would count the free blocks in each thread's cache as allocated, and those caches fill slowly.
    environment = os.environ | {"PYTHONMALLOC": "malloc", "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0"}
    failed = [
        library
        for library in options.libraries or LIBRARIES
        if subprocess.run([*command, library], env=environment, check=False).returncode
    ]
    print(f"leaks or failures in: {', '.join(failed)}" if failed else "no leaks")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
