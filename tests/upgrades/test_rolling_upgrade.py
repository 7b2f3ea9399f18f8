"""A cluster of format 2 is upgraded one node at a time, under load."""

from __future__ import annotations

import signal

import pytest

from tests.processes.mixed_load import PATIENT, MixedLoad
from tests.upgrades.releases import FORMAT_2
from tools.cluster.harness import running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_only_commands_in_flight_at_a_node_of_the_earlier_release_fail_and_no_write_is_lost(tmp_path, release):
    earlier = [*release(FORMAT_2), "server"]
    with running_cluster(tmp_path, count=3, directives=PATIENT, start=False) as cluster:
        first, second, third = cluster.nodes
        present = first.entry
        for node in cluster.nodes:
            node.entry = earlier
        cluster.start()
        abrupt, orderly = [], []
        # A node of the earlier release keeps a key reserved for five timeouts if the release goes to another node, or
        # is never sent.
        with MixedLoad(cluster, pause_s=0.01, reserves=False) as load:
            load.wait_more(50)
            # The first node goes back once, so it hands over to nodes of the earlier release.
            for node, entry in (
                (first, present),
                (first, earlier),
                (second, present),
                (first, present),
                (third, present),
            ):
                restarts = abrupt if node.entry is earlier else orderly
                restarts.append(load.restart(node, lambda node=node: node.signal(signal.SIGTERM), entry=entry))

        def was_in_flight(entry):
            return any(restart.overlaps(entry) for restart in abrupt)

        failed = [entry for entry in load.entries if not entry.is_acknowledged and not was_in_flight(entry)]
        assert [entry for entry in failed if not any(restart.has_closed(entry) for restart in abrupt + orderly)] == []
        load.check_ledger(may_be_done=was_in_flight)
        assert "handed over its partitions" in first.log()
