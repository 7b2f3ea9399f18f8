"""Stops, kills and starts the nodes of a cluster of `respkv up`, and cuts its regions off.

These are the actions behind the console's controls, with which a user tries out failures on a local cluster.

Rule 1: a node belongs to such a cluster if its configuration lies in the folder of one, on this machine.
Rule 2: nodes are started by `respkv up`, which also stops them at its end. It runs the link between regions, too.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec
import redis

from respkv.cli.console.history import Reading
from respkv.cli.local_cluster import ABOUT_NAME, LocalCluster, NodeFolder, is_locked, open_cluster
from respkv.client.connection import LOOPBACK
from respkv.commands.cluster.reports import Node
from respkv.errors import RefusedError, RespkvError
from respkv.storage.disk.files import LOCK_NAME


class Link(msgspec.Struct, frozen=True):
    """The slow link of `respkv up`."""

    round_trip_ms: int
    cut_regions: list[str]


class Controls:
    """The nodes that this process may control."""

    def __init__(self) -> None:
        self._cluster: LocalCluster | None = None
        self._nodes: dict[int, NodeFolder] = {}
        """By their ports."""
        self._pids: dict[str, int] = {}

    def learn(self, readings: Mapping[str, Reading]) -> None:
        """Find the folder of the cluster and the processes of its nodes from what they say, by their ids."""
        for node, reading in readings.items():
            self._pids[node] = int(reading.info.get("process_id") or 0)
            folder = Path(reading.info.get("config_file") or "/").parent.parent
            # A later `respkv up` may have added nodes.
            if int(reading.info.get("tcp_port") or 0) not in self._nodes and (folder / ABOUT_NAME).is_file():
                with contextlib.suppress(RespkvError, OSError):
                    self._cluster = open_cluster(folder, node_count=None, first_port=None, directives={})
                    self._nodes = {each.port: each for each in self._cluster.nodes}

    def find(self, node: Node) -> NodeFolder | None:
        """Return the files of a node, or None if it cannot be controlled."""
        return self._nodes.get(node.port) if node.host == LOOPBACK else None

    def stop(self, node: Node, client: Any) -> None:
        self._found(node)
        # The connection stays silent while the node hands over, and is closed when it ends.
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            client.execute_command("SHUTDOWN")

    def kill(self, node: Node) -> None:
        local, pid = self._found(node), self._pids.get(node.id, 0)
        # The process may have ended, and its number may have been used again.
        if not _has_opened(pid, local.folder / LOCK_NAME):
            raise RefusedError("its process was not found")
        os.kill(pid, signal.SIGKILL)

    def start(self, node: Node) -> None:
        """Ask `respkv up` to start a node again."""
        local = self._found(node)
        # `respkv up` holds the lock of the folder.
        if not is_locked(local.folder.parent):
            raise RefusedError("the `respkv up` that started this cluster has ended")
        if not local.is_running():
            local.start_path.touch(mode=0o600)

    def link(self) -> Link | None:
        """Return the state of the link between the regions, or None if no `respkv up` runs one."""
        cluster = self._cluster
        if cluster is None or not cluster.regions or not is_locked(cluster.folder):
            return None
        return Link(cluster.round_trip_ms, cluster.cut_regions())

    def cut_only(self, regions: Collection[str]) -> None:
        """Cut these regions off, and heal all other cuts."""
        if self._cluster is None or self.link() is None:
            raise RefusedError("only the link of a running `respkv up --regions` on this machine can be cut")
        if not set(regions) <= set(self._cluster.regions):
            raise RefusedError("there is no such region")
        for region in self._cluster.regions:
            if region in regions:
                self._cluster.cut_path(region).touch(mode=0o600)
            else:
                self._cluster.cut_path(region).unlink(missing_ok=True)

    def _found(self, node: Node) -> NodeFolder:
        local = self.find(node)
        if local is None:
            raise RefusedError("this node was not started by `respkv up` on this machine")
        return local


def _has_opened(pid: int, path: Path) -> bool:
    return any(os.path.realpath(link) == os.path.realpath(path) for link in Path("/proc").glob(f"{pid}/fd/*"))
