"""`respkv compile`, and the same in the background of `respkv up`."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import time
from pathlib import Path

from respkv.cli import processes
from respkv.cli.output import EXIT_OK, RefusedError, complain
from respkv.compilation import SWITCH, CompileError, compile_sources, compiled_folder


def run_compile() -> int:
    """Compile the files that every request passes through, with mypyc and the system's C compiler.

    Nodes work without this, but more slowly. `respkv up` does it in the background. After an edit or an upgrade it has
    to be done again; until then nodes run the sources. The first lines of a node's log and `INFO respkv` say which it
    is.

    Exit code 0: compiled; 1: not compiled, and the reason was shown.
    """
    if compiled_folder().is_dir():
        complain("already compiled")
        return EXIT_OK
    complain("compiling the files that every request passes through; this takes a few minutes")
    started = time.monotonic()
    try:
        compile_sources()
    except CompileError as error:
        raise RefusedError(f"not compiled: {error}\nNodes work without this, but more slowly.") from None
    complain(
        f"compiled in {time.monotonic() - started:.0f} s; "
        f"nodes use it from their next start on ({SWITCH}=no turns it off)"
    )
    return EXIT_OK


def compile_in_background(log_path: Path) -> subprocess.Popen[bytes] | None:
    """Start to compile at the lowest priority, unless that is done, turned off or impossible."""
    if os.environ.get(SWITCH) == "no" or compiled_folder().is_dir() or importlib.util.find_spec("mypyc") is None:
        return None
    return processes.start(["nice", "-n", "19", *processes.respkv_command("compile")], log_path=log_path)
