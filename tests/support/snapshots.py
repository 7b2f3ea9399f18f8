"""For tests of backups with real nodes: their files, their child processes, and a user who gets no moment."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from respkv.datatypes.rdb import files
from tests.support.machines import patched_server
from tools.cluster.harness import wait_until

STOP_IF_MARKED = """
import os, setproctitle, signal

def set_title_and_stop(title, set_title=setproctitle.setproctitle):
    set_title(title)
    if title.startswith("respkv snapshot ") and os.path.exists(marker := title.split(" ", 2)[2] + ".stop"):
        os.unlink(marker)
        os.kill(os.getpid(), signal.SIGSTOP)

setproctitle.setproctitle = set_title_and_stop
"""
"""Makes the child of BGSAVE stop at its start if `dump.rdb.stop` exists. Its title contains the path of the file."""
SERVER_WITH_STOPPING_CHILDREN = patched_server(f"""
from respkv.compilation import load_compiled
load_compiled()
from respkv.server.children import launch
launch._PROGRAM = {STOP_IF_MARKED!r} + launch._PROGRAM
""")
"""A node for `begin_stopped_snapshot`. The child stops itself, because a signal from the test can come too late."""


def keys_in(path):
    return sorted(each.key for each in files.File(path.read_bytes()).records() if isinstance(each, files.Entry))


def children_of(node):
    children = []
    for thread in Path(f"/proc/{node.pid}/task").glob("*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has just ended.
            children += map(int, (thread / "children").read_text().split())
    return children


def state_of(pid):
    """Return the letter that `ps` shows. A process that is gone counts as a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except FileNotFoundError, ProcessLookupError:
        return "Z"


def is_running(pid):
    return state_of(pid) != "Z"


def snapshot_child(node):
    """Wait for the process that writes a snapshot, and return its id."""

    def find():
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = {pid: Path(f"/proc/{pid}/cmdline").read_bytes() for pid in children_of(node)}
            return [pid for pid, line in lines.items() if line.startswith(b"respkv snapshot")]

    (child,) = wait_until("the child runs", find)
    return child


def begin_stopped_snapshot(node, wire):
    """Send BGSAVE, and return the id of its child, which has stopped before reading anything. SIGCONT resumes it."""
    (node.folder / "dump.rdb.stop").touch()
    assert wire.ask("BGSAVE") == b"Background saving started"
    child = snapshot_child(node)
    wait_until("the child has stopped", lambda: state_of(child) == "T")
    return child


def forbid_moments(cluster, monkeypatch):
    """Run the command line as a user whose backups read key by key."""
    assert cluster[0].ask("ACL", "SETUSER", "plain", "on", ">x", "~*", "+@all", "-respkv|moment") == b"OK"
    wait_until("all nodes know it", lambda: all(each.ask("AUTH", "plain", "x") == b"OK" for each in cluster.running))
    monkeypatch.setenv("RESPKV_USER", "plain")
    monkeypatch.setenv("REDISCLI_AUTH", "x")
