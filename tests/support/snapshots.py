"""For tests of backups with real nodes: their files, their child processes, and a user who gets no moment."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

from respkv.datatypes.rdb import files
from tools.cluster.harness import wait_until


def keys_in(path):
    return sorted(each.key for each in files.File(path.read_bytes()).records() if isinstance(each, files.Entry))


def children_of(node):
    children = []
    for thread in Path(f"/proc/{node.pid}/task").glob("*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has just ended.
            children += map(int, (thread / "children").read_text().split())
    return children


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def stop_snapshot_child(node):
    """Wait for the process that writes a snapshot, stop it with SIGSTOP, and return its id."""

    def find():
        with suppress(FileNotFoundError, ProcessLookupError):
            return [pid for pid in children_of(node) if b"respkv snapshot" in Path(f"/proc/{pid}/cmdline").read_bytes()]

    (child,) = wait_until("the child runs", find)
    os.kill(child, signal.SIGSTOP)
    return child


def forbid_moments(cluster, monkeypatch):
    """Run the command line as a user whose backups read key by key."""
    assert cluster[0].ask("ACL", "SETUSER", "plain", "on", ">x", "~*", "+@all", "-respkv|moment") == b"OK"
    wait_until("all nodes know it", lambda: all(each.ask("AUTH", "plain", "x") == b"OK" for each in cluster.running))
    monkeypatch.setenv("RESPKV_USER", "plain")
    monkeypatch.setenv("REDISCLI_AUTH", "x")
