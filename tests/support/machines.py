"""What this machine offers, and nodes that behave as on another one."""

import socket
import sys


def patched_server(code: str) -> tuple[str, ...]:
    """Return a program that runs some code, and then a node."""
    run = "import sys; from respkv.server.main import run_server; sys.exit(run_server(sys.argv[1:]))"
    return sys.executable, "-c", f"{code}\n{run}"


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True
