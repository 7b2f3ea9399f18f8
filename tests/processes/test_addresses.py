"""Nodes with several addresses, and with addresses that change."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes.namespaces import ip, needs_namespace, run_in_namespace
from tools.cluster.harness import NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_cluster_meet_reunites_nodes_whose_addresses_have_all_changed(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3, hosts=["127.0.0.2", "127.0.0.3", "127.0.0.4"]) as cluster:
        assert cluster[0].ask("SET", "kept", "yes") == b"OK"
        cluster.kill_all()
        for number, node in enumerate(cluster.nodes, 12):
            node.host = f"127.0.0.{number}"
            node.start("--bind", node.host)
        wait_until("it answers", lambda: cluster[0].ask("PING"))
        for node in cluster.nodes[1:]:
            assert cluster[0].ask("CLUSTER", "MEET", node.host, node.port, node.cluster_port) == b"OK"
        cluster.wait_ready()
        assert cluster[2].ask("GET", "kept") == b"yes"


def two_machines(folder: Path) -> None:
    """The second machine is a further namespace, at the other end of a virtual cable."""
    here, there = "192.0.2.1", "192.0.2.2"
    shell = ["unshare", "--net", "sh", "-c", "echo && exec cat"]
    with subprocess.Popen(shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as machine:
        assert machine.stdout is not None
        machine.stdout.readline()
        enter = ["nsenter", "--net", "--target", str(machine.pid)]
        ip(f"link add here type veth peer name there netns {machine.pid}")
        for prefix, cable, address in (([], "here", here), (enter, "there", there)):
            lines = f"address add {address}/24 dev {cable}\nlink set {cable} up\nlink set lo up\n"
            subprocess.run([*prefix, "ip", "-batch", "-"], input=lines, text=True, check=True)
        directives = ["--cluster-secret", "a secret of two machines", "--protected-mode", "no"]
        with running_cluster(folder, count=2, hosts=[here, there], directives=directives, start=False) as cluster:
            cluster[1].entry = [*enter, sys.executable, "-m", "respkv", "server"]
            for node in cluster.nodes:
                node.start("--bind", "127.0.0.1", node.host)
            cluster.wait_ready()

            hidden = NodeProcess(
                "hidden", folder=folder / "hidden", directives=[*directives, "--cluster-nodes", cluster[1].address]
            )
            cluster.nodes.append(hidden)
            hidden.start()
            wait_until(
                "it says why it cannot join",
                lambda: "announces 127.0.0.1, which other machines cannot reach" in hidden.log(),
            )
            assert len(cluster[1].ring().members) == 2


@needs_namespace
def test_nodes_with_a_loopback_address_first_form_a_cluster_and_one_with_no_other_stays_out(tmp_path: Path) -> None:
    run_in_namespace(two_machines, tmp_path)
