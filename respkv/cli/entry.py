"""The start of every process.

Rule 1: a node imports no command-line library, because five nodes that start together on two cores would feel it. So
this file recognizes `server` by itself.
"""

from __future__ import annotations

import ctypes
import re
import sys
from pathlib import Path
from typing import Final

HELP_WORDS = frozenset({"--help", "-h"})
EXIT_REFUSED = 1

_BEFORE_PASSWORDS: Final = rb"(?<=\0)(?:-a|--pass|--requirepass|--cluster-secret|--tls-key-file-pass)[\0= ]?"
_BEFORE_USER_PASSWORDS: Final = rb"(?<=[\0 ])>"
_BEFORE_LOGINS: Final = rb"(?<=\0)(?:rediss?|unix)://(?=[^\0]*@)|[?&](?:ssl_)?password="
_PASSWORDS: Final = re.compile(b"(%b|%b|%b)([^\0]+)" % (_BEFORE_PASSWORDS, _BEFORE_USER_PASSWORDS, _BEFORE_LOGINS))
_ARGUMENTS_AT: Final = 45
"""The place of `arg_start` among the fields of /proc/PID/stat that follow the name of the command. See proc(5)."""


def main() -> int:
    """Run the command that the arguments name, and return the exit code."""
    if not __debug__:
        print("respkv does not run under python -O: its assertions guard your data.", file=sys.stderr)
        return EXIT_REFUSED
    hide_passwords()
    arguments = sys.argv[1:]
    if wants_server(arguments):
        from respkv.compilation import load_compiled

        # This has to come before the import of the node.
        load_compiled()
        from respkv.server.main import run_server

        return run_server(arguments[1:])
    from respkv.cli.app import run_app

    return run_app(arguments)


def wants_server(arguments: list[str]) -> bool:
    """Return whether to run a node, rather than to show its help."""
    return arguments[:1] == ["server"] and not (len(arguments) > 1 and arguments[1] in HELP_WORDS)


def hide_passwords() -> None:
    """Overwrite the passwords in the command line that `ps` shows. Others can still see them while Python starts."""
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    start, end = int(fields[_ARGUMENTS_AT]), int(fields[_ARGUMENTS_AT + 1])
    shown = ctypes.string_at(start, end - start)
    hidden = _PASSWORDS.sub(lambda found: found[1] + b"*" * len(found[2]), shown)
    ctypes.memmove(start, hidden, len(shown))
