"""`respkv compile`, and the same in the background of `respkv up`."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
import time
from pathlib import Path

from respkv.cli import processes
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM
from respkv.compilation import SWITCH, CompileError, compile_sources, compiled_folder


def run_compile() -> int:
    """Compile the hot files and report on stderr. Return the exit code."""
    if compiled_folder().is_dir():
        _say("already compiled")
        return EXIT_OK
    _say("compiling the files that every request passes through; this takes a few minutes")
    started = time.monotonic()
    try:
        compile_sources()
    except CompileError as error:
        _say(f"not compiled: {error}\nNodes work without this, but more slowly.")
        return EXIT_PROBLEM
    _say(f"compiled in {time.monotonic() - started:.0f} s; nodes use it from their next start on ({SWITCH}=no turns it off)")
    return EXIT_OK


def compile_in_background(log_path: Path) -> subprocess.Popen[bytes] | None:
    """Start to compile at the lowest priority, unless that is done, turned off or impossible."""
    if os.environ.get(SWITCH) == "no" or compiled_folder().is_dir() or importlib.util.find_spec("mypyc") is None:
        return None
    return processes.start(["nice", "-n", "19", *processes.respkv_command("compile")], log_path=log_path)


def _say(text: str) -> None:
    print(f"respkv: {text}", file=sys.stderr, flush=True)
