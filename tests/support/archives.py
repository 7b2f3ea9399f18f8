"""Waits for the archives of real nodes."""

from __future__ import annotations

import signal
import time

from tests.support.snapshots import children_of, is_running
from tools.cluster.harness import wait_until


def now_ms():
    """Return a time that is after all that was done before, and before all that is done next."""
    time.sleep(0.005)
    found = time.time_ns() // 1_000_000
    time.sleep(0.005)
    return found


def wait_archived(nodes, wall_ms=None):
    wall_ms = wall_ms or now_ms()

    def reaches(node):
        asked_ms, info = time.time_ns() // 1_000_000, node.info("respkv")
        return info["respkv_archive"] == "ok" and asked_ms - 1000 * (int(info["respkv_archive_age_s"]) + 1) > wall_ms

    for node in nodes:
        wait_until(f"the archive of {node.name} is new enough", lambda node=node: reaches(node), every_s=0.2)


def uploader_of(node):
    return next(iter(children_of(node)), None)


def kill_and_wait_for_uploaders(*nodes):
    """Kill nodes, and wait until nothing writes to their directories. A shipper outlives its node for a moment."""
    children = [child for node in nodes for child in children_of(node)]
    for node in nodes:
        node.signal(signal.SIGKILL)
    for node in nodes:
        node.wait_ended()
    wait_until("the shippers have ended", lambda: not any(map(is_running, children)))
