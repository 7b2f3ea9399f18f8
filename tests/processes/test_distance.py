"""Nodes that are far apart get their links, and get them back after a silent cut."""

import pytest

from tools.cluster.harness import running_cluster, wait_until

pytestmark = pytest.mark.cluster


@pytest.mark.slow
def test_nodes_half_a_second_apart_get_links_again_after_a_silent_cut(tmp_path):
    with running_cluster(tmp_path, count=2, regions=("eu", "us"), start=False) as cluster:
        cluster.link.set_delay(round_trip_ms=500, jitter_ms=10)
        cluster.start()
        assert cluster.link.carried_bytes() > 0
        cluster.link.cut("us")
        for node in cluster.nodes:
            wait_until("the other one is down", lambda node=node: node.info("respkv")["respkv_nodes_down"] == "1")
        cluster.link.heal()
        cluster.wait_ready()
