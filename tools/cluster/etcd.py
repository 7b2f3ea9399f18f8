"""Three nodes of etcd, to compare with."""

from __future__ import annotations

import contextlib
import http.client
import json
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from tools.cluster.harness import HOST, NodeProcess, free_ports, wait_until


class Etcd:
    """Three nodes of etcd with default settings. Its methods use the JSON gateway, which is too slow for loads."""

    def __init__(self, program: str, folder: Path, hosts: Sequence[str] = (HOST,) * 3) -> None:
        ports = free_ports(6)
        self.nodes = [
            NodeProcess(f"e{at}", folder=folder / f"e{at}", ports=ports[at::3], host=host)
            for at, host in enumerate(hosts)
        ]
        members = ",".join(f"{node.name}=http://{node.host}:{node.cluster_port}" for node in self.nodes)
        for node in self.nodes:
            clients, peers = f"http://{node.host}:{node.port}", f"http://{node.host}:{node.cluster_port}"
            node.entry = [program]
            node.arguments = ["--name", node.name, "--data-dir", str(node.folder), "--initial-cluster", members]
            node.arguments += ["--listen-client-urls", clients, "--advertise-client-urls", clients]
            node.arguments += ["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]

    @staticmethod
    def _post(node: NodeProcess, path: str, body: dict[str, str], timeout_s: float) -> Any:
        """Return the reply, or None after an error."""
        with contextlib.closing(http.client.HTTPConnection(node.host, node.port, timeout=timeout_s)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            return json.load(response) if response.status == http.client.OK else None

    def _leads(self, node: NodeProcess) -> bool:
        status = self._post(node, "maintenance/status", {}, 5.0)
        return bool(status) and status.get("leader") == status["header"]["member_id"]

    def leader(self) -> NodeProcess:
        """Wait until there is a leader, and return it."""
        leader: NodeProcess = wait_until("etcd has a leader", lambda: next(filter(self._leads, self.nodes), None))
        return leader

    def write(self, node: NodeProcess, timeout_s: float) -> bool:
        """Write a key through a node, and return whether that succeeded."""
        return self._post(node, "kv/put", {"key": "cHJvYmU=", "value": "MQ=="}, timeout_s) is not None


@contextlib.contextmanager
def etcd_cluster(program: str, folder: Path) -> Iterator[Etcd]:
    """Run three nodes of etcd."""
    folder.mkdir()
    etcd = Etcd(program, folder)
    with contextlib.ExitStack() as stack:
        for node in etcd.nodes:
            node.start()
            stack.callback(node.kill)
        for node in etcd.nodes:
            wait_until(f"{node.name} of etcd serves", partial(etcd.write, node, 5.0))
        yield etcd
