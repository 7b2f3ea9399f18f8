"""Runs the first steps from the guides of libraries for JSON and search. Each library has a file `steps_NAME.py`.

It reads lines of `NAME URL`, calls `run(URL)` of that file, and prints a list of what went wrong, in JSON. One process
serves all lines, because importing these libraries takes longer than their steps.

The libraries may only connect to the addresses in `NODES`. Any other attempt is refused, and is a failure even if the
library hides it.
"""

import contextlib
import importlib
import json
import os
import sys
import traceback
from pathlib import Path

NODES = {(host, int(port)) for host, port in (address.split(":") for address in os.environ["NODES"].split())}
OFFLINE = {
    "MEM0_TELEMETRY": "False",
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "LANGSMITH_TRACING": "false",
    "HF_HUB_OFFLINE": "1",
    "DO_NOT_TRACK": "1",
}
failures = []


def guard(event, arguments):
    """Refuse connections, datagrams and look-ups of names, unless they are for a node."""
    if event in {"socket.connect", "socket.sendto", "socket.sendmsg"}:
        target = arguments[1]
        is_allowed = target is None or target in NODES
    elif event in {"socket.getaddrinfo", "socket.gethostbyname", "socket.gethostbyaddr"}:
        target = arguments[0]
        is_allowed = any(target == host for host, _ in NODES)
    else:
        return
    if not is_allowed:
        failures.append(f"refused {event} to {target}")
        raise PermissionError(f"{target} is no node of the test")


def main():
    sys.addaudithook(guard)
    # The libraries must not find the keys, proxies and settings of whoever runs the test.
    os.environ.clear()
    os.environ.update(OFFLINE, HOME=str(Path.cwd()), TMPDIR=str(Path.cwd()))
    for line in sys.stdin:
        name, url = line.split()
        try:
            with contextlib.redirect_stdout(sys.stderr):
                importlib.import_module(f"steps_{name}").run(url)
        except Exception:
            failures.append(traceback.format_exc())
        print(json.dumps(failures), flush=True)
        failures.clear()


main()
