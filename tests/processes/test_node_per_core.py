"""Several nodes on each machine, started with the command line of conf/respkv@.service."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tools.cluster.harness import ROOT, NodeProcess, free_run, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MACHINES = {"127.0.0.2": "one.example.org", "127.0.0.3": "two.example.org", "127.0.0.4": "three.example.org"}


def node_of_unit(root: Path, *, host: str, port: int) -> NodeProcess:
    """Return the instance `port` of the template, on a machine whose files are below `root`."""
    unit = (ROOT / "conf/respkv@.service").read_text().replace("\\\n", "")
    unit = unit.replace("%i", str(port)).replace("%H", MACHINES[host])
    settings = dict(re.findall(r"^(\w+)=(.*)", unit, re.MULTILINE))
    _, subcommand, *words = settings["ExecStart"].split()
    assert subcommand == "server"
    folder = root / "var/lib" / settings["StateDirectory"]
    folder.mkdir(parents=True)
    node = NodeProcess(f"{host}:{port}", folder=folder, ports=(port, port + 10000), host=host)
    node.arguments = [f"{root}{word}" if word.startswith("/") else word for word in words]
    return node


def test_the_copies_of_each_key_are_on_different_machines(tmp_path: Path) -> None:
    ports = [first := free_run(2), first + 1]
    listed = " ".join(f"{host}:{port}" for host in MACHINES for port in ports)
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        cluster.nodes.clear()
        for host in MACHINES:
            files = tmp_path / host / "etc/respkv"
            files.mkdir(parents=True)
            (files / "respkv.conf").write_text(f"bind {host}\ncluster-nodes {listed}\n")
            for port in ports:
                (files / f"{port}.conf").write_text(f"include {files}/respkv.conf\n")
                cluster.nodes.append(node_of_unit(tmp_path / host, host=host, port=port))
        cluster.start()

        ring, machine_of = cluster[0].ring(), {node.id: node.host for node in cluster.nodes}
        replicas = [ring.preference_list(partition)[:3] for partition in range(1024)]
        assert {frozenset(machine_of[node] for node in each) for each in replicas} == {frozenset(MACHINES)}
        assert {node for each in replicas for node in each} == machine_of.keys()
        zones = {node["id"]: node["zone"] for node in cluster[0].status()["nodes"]}
        assert zones == {node: MACHINES[host] for node, host in machine_of.items()}
