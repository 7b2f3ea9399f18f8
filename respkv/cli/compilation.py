"""`respkv compile`, and the same in the background of `respkv up`."""

from __future__ import annotations

import importlib
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import time
from pathlib import Path

from respkv.cli import extras, processes
from respkv.cli.output import EXIT_OK, complain, own_command, progress_bar
from respkv.compilation import (
    PACKAGE,
    SWITCH,
    CompileError,
    compile_sources,
    compiled_folder,
    is_compiled_with_present_tools,
    is_turned_off,
)
from respkv.errors import RefusedError

UNCOMPILED = "uncompiled code, which is up to 2.5 times slower"


def run_compile() -> int:
    """Compile the hot path for speed, with mypyc and the system's C compiler.

    Nodes work without this, but more slowly. `respkv up` does it in the background. After an edit or an upgrade it has
    to be done again; until then nodes run the sources. The first lines of a node's log and `INFO respkv` say which it
    is.

    Exit code 0: compiled; 1: not compiled, and the reason was shown.
    """
    lack = what_compiling_lacks()
    if is_compiled_with_present_tools() or (lack and compiled_folder().is_dir()):
        complain("already compiled")
        return EXIT_OK
    if lack:
        raise _not_compiled(lack)
    if _has_environment_of_checkout():
        _install_mypyc()
    complain("compiling the files that every request passes through; this takes a few minutes")
    started = time.monotonic()
    try:
        _compile_with_progress()
    except CompileError as error:
        raise _not_compiled(str(error)) from None
    complain(
        f"compiled in {time.monotonic() - started:.0f} s; "
        f"nodes use it from their next start on ({SWITCH}=no turns it off)"
    )
    return EXIT_OK


def _has_environment_of_checkout() -> bool:
    """Return whether `tools/respkv` maintains the environment that runs. It leaves out mypyc, to start sooner."""
    return Path(sys.prefix).resolve() == PACKAGE.parent / ".venv" and Path(sys.prefix, "respkv-runtime.stamp").exists()


def _install_mypyc() -> None:
    if subprocess.run([sys.executable, PACKAGE.parent / "tools/environment.py", "compile"], check=False).returncode:
        raise _not_compiled("mypyc could not be installed")
    importlib.invalidate_caches()


def _compile_with_progress() -> None:
    """Show a bar on a terminal, and otherwise a line for each step."""
    with progress_bar("compiling", total=100) as update:

        def report(percent: int, phase: str) -> None:
            update(completed=percent, said=phase)
            if not sys.stderr.isatty():
                complain(f"{percent:2d} %  {phase}")

        compile_sources(report)


def _not_compiled(reason: str) -> RefusedError:
    return RefusedError(f"not compiled: {reason}\nNodes work without this, but more slowly.")


def what_compiling_lacks() -> str | None:
    """Return why this installation cannot compile, and the remedy. None if it can."""
    if not extras.is_installed("compile") and not _has_environment_of_checkout():
        return f"mypyc is not installed: {extras.install_command('compile')}"
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    if not compiler or not shutil.which(compiler[0]):
        return f"the C compiler `{shlex.join(compiler)}` was not found. On Debian: apt-get install gcc"
    if not Path(sysconfig.get_path("include"), "Python.h").is_file():
        return "Python's headers are missing. On Debian: apt-get install python3.14-dev"
    folder = compiled_folder().parent
    if not os.access(folder if folder.exists() else folder.parent, os.W_OK):
        return f"this user may not write to {folder}. Run `respkv compile` as the owner of the installation"
    return None


def note_for_up(*, is_compiling: bool) -> str | None:
    """Return the line of `respkv up` about nodes that run the sources, or None if they run compiled code."""
    if is_turned_off():
        return f"The nodes run {UNCOMPILED}, because of {SWITCH}=no."
    command = f"`{own_command()} compile`"
    if is_compiling:
        return f"The nodes run {UNCOMPILED}. {command} now runs in the background, for their next start."
    if compiled_folder().is_dir():
        return None
    return f"The nodes run {UNCOMPILED}. {command} fixes that, but {what_compiling_lacks()}"


def compile_in_background(log_path: Path) -> subprocess.Popen[bytes] | None:
    """Start to compile at the lowest priority, unless that is done, turned off or impossible."""
    if is_turned_off() or compiled_folder().is_dir() or what_compiling_lacks():
        return None
    return processes.start(["nice", "-n", "19", *processes.respkv_command("compile")], log_path=log_path)
