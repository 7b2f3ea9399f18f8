"""The command line works on a cluster with `cluster-enabled no`, which refuses CLUSTER."""

import json

import pytest

from respkv.cli.key import show_key
from respkv.cli.readiness import problem_among
from respkv.cli.status import show_status
from respkv.client.connection import Address
from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = pytest.mark.slow


def test_tools_work_and_a_node_with_the_other_value_joins(tmp_path, capsys):
    with running_cluster(tmp_path, count=2, directives=["--cluster-enabled", "no", "--ring-size", "16"]) as cluster:
        addresses = [Address(node.host, node.port) for node in cluster.running]
        wait_until("the nodes are ready", lambda: problem_among(addresses) is None)
        wait_until("the first node is ready", lambda: respkv("ready", "-p", cluster[0].port) == 0)
        assert cluster[0].client(db=3).set("k", "three")
        assert cluster[0].ask("SET", "k", "zero") == b"OK"
        capsys.readouterr()
        show_key(addresses[1], "k", database=3, as_json=True)
        assert len("three") in [replica["size"] for replica in json.loads(capsys.readouterr().out)["replicas"]]
        wait_until("both databases are listed", lambda: len(cluster[0].status()["databases"]) == 2)
        show_status(addresses[0])
        assert "Database  Consistency  Leader" in capsys.readouterr().out
        newcomer = cluster.add("--cluster-enabled", "yes")
        wait_until("the new node follows the cluster", lambda: "cluster-enabled stays no" in newcomer.log())
        cluster.wait_ready()
        assert newcomer.ask("GET", "k") == b"zero"
