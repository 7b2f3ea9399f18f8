"""A cluster of an earlier format is upgraded one node at a time."""

from __future__ import annotations

import signal

import pytest

from tests.processes.mixed_load import PATIENT, MixedLoad
from tests.upgrades.releases import FORMAT_2, FORMAT_3, FORMAT_4, FORMAT_7, FORMAT_9, RELEASE_0_8, RELEASE_0_10
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.release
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


@pytest.mark.release
def test_a_cluster_without_regions_is_upgraded_under_load_and_its_leaders_take_the_quorums_of_a_client(
    tmp_path, release
):
    with running_cluster(tmp_path, count=3, directives=PATIENT, start=False) as cluster:
        present = cluster[0].entry
        for node in cluster.nodes:
            node.entry = [*release(FORMAT_4), "server"]
        cluster.start()
        restarts = []
        with MixedLoad(cluster, pause_s=0.01) as load:
            load.wait_more(50)
            for count, node in enumerate(cluster.nodes, start=1):
                restarts.append(load.restart(node, lambda node=node: node.signal(signal.SIGTERM), entry=present))
                # Each node leads some of these keys.
                increments = [("INCR", f"counted{number}") for number in range(30)]
                with node.connect() as wire:
                    assert wire.ask_all([("RESPKV", "QUORUM", "PR", 1), *increments]) == [b"OK", *[count] * 30]
        failed = [entry for entry in load.entries if not entry.is_acknowledged]
        assert [entry for entry in failed if not any(restart.has_closed(entry) for restart in restarts)] == []
        load.check_ledger(may_be_done=lambda _: False)


@pytest.mark.release
@pytest.mark.parametrize(("commit", "number"), [(FORMAT_2, 2), (FORMAT_3, 3)])
def test_a_cluster_has_databases_once_its_last_node_is_upgraded(tmp_path, release, commit, number):
    with running_cluster(tmp_path, count=3, directives=PATIENT, start=False) as cluster:
        first, present = cluster[0], cluster[0].entry
        for node in cluster.nodes:
            node.entry = [*release(commit), "server"]
        cluster.start()
        if number == 3:
            wait_until("the switch", lambda: first.ask("RESPKV", "FORMAT", 3) == b"OK")
        assert (first.ask("SET", "flushed", "v"), first.ask("FLUSHALL")) == (b"OK", b"OK")
        for count, node in enumerate(cluster.nodes, start=1):
            assert node.ask("RPUSH", "k", count) == count
            node.signal(signal.SIGTERM)
            node.wait_ended()
            node.entry = present
            cluster.start()
            if count < 3:
                wait_until("the refusal", lambda: "behind and must be upgraded" in str(first.ask("SELECT", 1)))
                assert first.info("respkv")["respkv_format"] == str(number)
        wait_until("the switch", lambda: first.ask("SELECT", 1) == b"OK")
        assert first.client(db=1).eval("return redis.call('rpush', 'k', 'one') + redis.call('incr', 'n')", 0) == 2
        cluster.kill_all()
        cluster.start()
        last = cluster[2]
        assert (last.ask("KEYS", "*"), last.ask("LRANGE", "k", 0, -1)) == ([b"k"], [b"1", b"2", b"3"])
        assert last.client(db=1).lrange("k", 0, -1) == [b"one"]


@pytest.mark.parametrize(
    "commit",
    [*(pytest.param(old, marks=pytest.mark.release) for old in (FORMAT_7, RELEASE_0_8, FORMAT_9)), RELEASE_0_10],
)
def test_a_recent_release_is_upgraded_under_load_and_a_node_can_go_back(tmp_path, release, commit):
    earlier = [*release(commit), "server"]
    with running_cluster(tmp_path, count=3, directives=PATIENT, start=False) as cluster:
        first, second, third = cluster.nodes
        present = first.entry
        for node in cluster.nodes:
            node.entry = earlier
        cluster.start()
        with MixedLoad(cluster, pause_s=0.01) as load:
            load.wait_more(50)
            steps = [(first, present), (second, present), (first, earlier), (third, present), (first, present)]
            restarts = [
                load.restart(node, lambda node=node: node.signal(signal.SIGTERM), entry=entry) for node, entry in steps
            ]
        failed = [entry for entry in load.entries if not entry.is_acknowledged]
        assert [entry for entry in failed if not any(restart.has_closed(entry) for restart in restarts)] == []
        load.check_ledger(may_be_done=lambda _: False)
        assert not any("old copy or snapshot" in node.log() for node in cluster.nodes)
