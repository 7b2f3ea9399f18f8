"""The start of every process.

`main` runs the command that the arguments name, and returns its exit code. This file also hides passwords from the
command line that `ps` shows.

Rule 1: a node imports no command-line library, because five nodes that start together on two cores would feel it. So
this file recognizes `server` by itself. The same holds for `ready`, which runs every few seconds.
"""

from __future__ import annotations

import gc
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from respkv.cli.image_arguments import IMAGE_VARIABLE, is_program, with_command
from respkv.cli.server_arguments import INSTEAD_OF_SERVER, wants_server

EXIT_REFUSED = 1

_NEEDS_LINUX: Final = (
    "respkv: a node needs Linux. On this system, run it in a container: build the image with "
    "`docker build -t respkv -f conf/Dockerfile .`, and see docs/containers.md"
)
_BEFORE_PASSWORDS: Final = (
    r"(?<=\0)(?:-a|--pass|--requirepass|--cluster-secret(?:-previous)?|--tls-(?:client-)?key-file-pass)[\0= ]?"
)
_BEFORE_USER_PASSWORDS: Final = r"(?<=[\0 ])>"
_BEFORE_LOGINS: Final = r"(?<=\0)(?:rediss?|unix)://(?=[^\0]*@)|[?&](?:ssl_)?password="
_PASSWORDS: Final = re.compile(rf"({_BEFORE_PASSWORDS}|{_BEFORE_USER_PASSWORDS}|{_BEFORE_LOGINS})[^\0]+")
"""Finds passwords in arguments that are joined with NUL."""
_KEEP_ENVIRONMENT: Final = "SPT_NOENV"
"""Without this variable, setproctitle erases /proc/PID/environ to make space for a longer title."""


def main() -> int:
    """Run the command that the arguments name, and return the exit code."""
    if not __debug__:
        print("respkv does not run under python -O: its assertions guard your data.", file=sys.stderr)
        return EXIT_REFUSED
    hide_passwords()
    arguments = sys.argv[1:]
    if volume := os.environ.get(IMAGE_VARIABLE, ""):
        if arguments and is_program(arguments[0]):
            os.execvp(arguments[0], arguments)
        arguments = with_command(arguments, volume=volume)
    if arguments[:1] == ["server"] and not INSTEAD_OF_SERVER.isdisjoint(arguments[1:2]):
        from respkv.cli.server_options import run_option

        return run_option(arguments[1], arguments[2:])
    if arguments[:1] == ["ready"]:
        from respkv.cli.probe import plain_options, run_probe

        if (options := plain_options(arguments[1:], os.environ)) is not None:
            return run_probe(options)
    if platform_problem := _platform_problem(arguments):
        print(platform_problem, file=sys.stderr)
        return EXIT_REFUSED
    from respkv.compilation import load_compiled

    if wants_server(arguments):
        _handle_signals_of_a_container()
        # This has to come before the import of the node.
        load_compiled()
        with _collector_paused():
            from respkv.server.main import run_server

        return run_server(arguments[1:], image_volume=volume)
    if arguments[:1] in (["backup"], ["restore"], ["up"]):
        load_compiled()
    with _collector_paused():
        from respkv.cli.app import run_app

    return run_app(arguments)


def _platform_problem(arguments: list[str]) -> str:
    """Return why this system cannot run the nodes that the arguments ask for, or an empty string."""
    runs_nodes = wants_server(arguments) or (arguments[:1] == ["up"] and "--help" not in arguments)
    return _NEEDS_LINUX if runs_nodes and sys.platform != "linux" else ""


@contextmanager
def _collector_paused() -> Iterator[None]:
    """Keep the garbage collector away from the objects that imports create. Nearly all of them live for ever."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _handle_signals_of_a_container() -> None:
    """The kernel drops a signal for the first process of a container unless that has a handler.

    A node that was still reading its log would ignore SIGTERM for the whole grace period.

    The kernel also drops SIGKILL from within the container, and a kubelet does not shorten a grace period that has
    begun. So SIGUSR1 ends a node that hangs. Its handler is `_exit` of the C library, which needs no running Python.
    """
    if os.getpid() == 1:
        import ctypes
        import signal

        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
        library = ctypes.CDLL(None)
        library.signal(signal.SIGUSR1, library["_exit"])


def hide_passwords() -> None:
    """Overwrite the passwords in the command line that `ps` shows. Others can still see them while Python starts."""
    hidden, count = _PASSWORDS.subn(r"\1*", "\0".join(sys.orig_argv))
    if not count:
        return
    from setproctitle import getproctitle, getthreadtitle, setproctitle, setthreadtitle

    title = hidden.replace("\0", " ").encode("ascii", "replace").decode()
    name, is_retry = getthreadtitle(), _KEEP_ENVIRONMENT in os.environ
    os.environ.setdefault(_KEEP_ENVIRONMENT, "1")
    setproctitle(title)
    # The library finds the arguments through the first variable of the environment, and does nothing if the process
    # began without one, as under `env -i`. A second start has one. A title may be cut by its last character.
    if not getproctitle().startswith(title[:-1]):
        if not is_retry:
            os.execve(sys.executable, sys.orig_argv, {_KEEP_ENVIRONMENT: "1", **os.environ})
        print("respkv: warning: `ps` shows the passwords in the command line. Use a file.", file=sys.stderr)
    del os.environ[_KEEP_ENVIRONMENT]
    # The library has changed the name of the process too, which `top` and `pgrep` use.
    setthreadtitle(name)
