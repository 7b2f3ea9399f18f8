"""Starts the child processes of a node. Each runs the function `main` of a module of this package."""

from __future__ import annotations

import socket
import sys
from pathlib import Path
from typing import Final

import trio

import respkv

ERROR_CHARACTERS_MAX: Final = 2000
_PROGRAM: Final = """
import importlib, sys
if (home := sys.argv.pop(1)) not in sys.path:
    sys.path.insert(0, home)
from respkv.compilation import load_compiled
load_compiled()
importlib.import_module("respkv.server.children." + sys.argv.pop(1)).main()
"""
"""The first argument says where respkv is, in case this process has found it in its working directory."""


def command_of(module: str, *arguments: str) -> list[str]:
    return [sys.executable, "-P", "-c", _PROGRAM, str(Path(respkv.__file__).parents[1]), module, *arguments]


async def run_child(module: str, *arguments: str, stdin: socket.socket) -> tuple[bool, str]:
    """Return whether a child has succeeded, and its output or its error. Cancelling kills it. Raises OSError.

    The child ends when the other end of `stdin` is closed (see `child`).
    """
    ended = await trio.run_process(
        command_of(module, *arguments),
        stdin=stdin,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        deliver_cancel=_kill,
        # Ctrl-C in a terminal is meant for the node.
        process_group=0,
    )
    if ended.returncode == 0:
        return True, ended.stdout.decode(errors="replace").strip()
    said = " ".join(ended.stderr.decode(errors="replace").split())[-ERROR_CHARACTERS_MAX:]
    return False, said or f"its process has ended with the status {ended.returncode}"


async def _kill(process: trio.Process) -> None:
    process.kill()
    await trio.lowlevel.checkpoint()
