"""What `respkv status`, the metrics, INFO and SENTINEL say about a linearizable database."""

import msgspec
import pytest

from respkv.cli.console.exposition import exposition
from respkv.cli.output import print_parts
from respkv.cli.status import databases
from respkv.cli.status_warnings import database_warnings, warnings
from respkv.commands.cluster.reports import Status
from respkv.databases import linearizable_prefix
from tests.simulation.scene import Scene, both_ways

NAMING = "SENTINEL GET-MASTER-ADDR-BY-NAME db2"


def scene_of(nodes):
    """Return a scene, and the replicas of its database 2 with the leader first."""
    scene = Scene(nodes=nodes, directives={"db2-consistency": "linearizable", "replication-factor": str(min(nodes, 3))})
    scene.run(2.0)
    return scene, [process.index for process in scene.world.primaries(linearizable_prefix(2))]


def status_of(scene, index):
    return msgspec.json.decode(scene.ask(index, "RESPKV STATUS")[0], type=Status)


def metrics_of(status):
    return [line for line in exposition(status.nodes, {}, status.databases).decode().splitlines() if line[0] != "#"]


def counters_of(scene, index):
    prefix, lines = "respkv_linearizable_", scene.ask(index, "INFO quorum")[0].decode().splitlines()
    return dict(line.removeprefix(prefix).split(":") for line in lines if line.startswith(prefix))


@pytest.mark.slow
def test_status_and_metrics_show_kind_and_leader_until_the_majority_is_lost(capsys):
    scene, (leader, second, third) = scene_of(3)

    def shown():
        status = status_of(scene, second)
        print_parts(*databases(status), *database_warnings(status.databases))
        return " ".join(capsys.readouterr().out.split()), metrics_of(status)

    names = [scene.node(index).me[:8] for index in (leader, second, third)]
    text, metrics = shown()
    assert text.endswith(f"2 linearizable {names[0]} {' '.join(names)} majority majority 0 0 B -")
    assert 'respkv_database_linearizable{database="2"} 1.0' in metrics
    assert sum(line.startswith("respkv_database_leader") for line in metrics) == 1
    scene.cut(*both_ways(second, leader, third))
    scene.run(10.0)
    text, metrics = shown()
    assert "2 linearizable none" in text
    assert text.endswith(f"refuses all commands until a majority of its replicas is in contact: {', '.join(names)}")
    assert 'respkv_database_has_quorum{database="2"} 0.0' in metrics
    assert not any(line.startswith("respkv_database_leader") for line in metrics)
    assert str(scene.ask(second, NAMING)[0]).startswith("IDONTKNOW")


@pytest.mark.slow
def test_metrics_show_the_leader_of_each_shard_that_has_a_majority():
    scene = Scene(directives={"db0-consistency": "linearizable", "db0-shards": "2"})
    metrics = metrics_of(status_of(scene, 0))
    assert 'respkv_shard_has_quorum{shard="1"} 1.0' in metrics
    assert sum(line.startswith("respkv_shard_leader") for line in metrics) == 2
    scene.cut(*both_ways(0, 1, 2))
    scene.run(10.0)
    of_shards = [line for line in metrics_of(status_of(scene, 0)) if line.startswith("respkv_shard_")]
    assert of_shards == [f'respkv_shard_has_quorum{{shard="{number}"}} 0.0' for number in (0, 1)]


def test_status_warns_of_a_single_copy():
    scene, _ = scene_of(1)
    scene.ask(0, "SELECT 1", "SET a 1")
    scene.run(3.0)
    status = status_of(scene, 0)
    assert [each.consistency for each in status.databases] == ["available", "linearizable"]
    (line,) = database_warnings(status.databases)
    assert line.plain.startswith("[WARN] the linearizable database 2 has a single copy")


@pytest.mark.slow
def test_a_leader_that_is_cut_off_from_the_other_replicas_is_not_named():
    scene, (leader, second, third) = scene_of(5)
    other = next(index for index in range(5) if index not in {leader, second, third})
    before = scene.ask(other, NAMING)
    assert before == scene.ask(leader, NAMING)
    scene.cut(*both_ways(leader, second, third))
    scene.run(10.0)
    assert scene.ask(other, NAMING) == scene.ask(second, NAMING) != before
    assert [each.leader for each in status_of(scene, other).databases] == [scene.node(second).me]


@pytest.mark.slow
def test_info_counts_what_a_leader_does():
    scene, (leader, second, third) = scene_of(3)
    assert counters_of(scene, second) == {
        "databases": "2",
        "led": "",
        "takeovers": "0",
        "proposals": "0",
        "failed_rounds": "0",
    }
    before = counters_of(scene, leader)
    assert (before["led"], before["takeovers"]) == ("2", "1")
    scene.ask(leader, "SELECT 2", "SET a 1")
    assert int(counters_of(scene, leader)["proposals"]) > int(before["proposals"])
    scene.cut(*both_ways(leader, second, third))
    scene.ask(leader, "SELECT 2", "GET a")
    scene.run(10.0)
    after = counters_of(scene, leader)
    assert after["led"] == ""
    assert int(after["failed_rounds"]) > int(before["failed_rounds"])
    assert counters_of(scene, second)["led"] == "2"


@pytest.mark.slow
def test_writes_are_refused_for_certain_and_status_warns_if_most_disks_are_full():
    scene, (leader, second, third) = scene_of(3)

    def warned():
        return [line.plain for line in warnings(status_of(scene, leader)) if "linearizable" in line.plain]

    scene.process(second).press(free_bytes=1)
    scene.run(1.0)
    assert (scene.ask(leader, "SELECT 2", "MSET a 1 b 2")[1], warned()) == (b"OK", [])
    scene.process(third).press(free_bytes=1)
    scene.run(1.0)
    refusal = "BUSY too few replicas store writes: the disk is nearly full (min-free-disk); nothing was done"
    assert str(scene.ask(leader, "INCR a")[0]) == refusal
    _, *others = scene.ask(leader, "SET c 3", "DEL b", "MGET a b c")
    assert others == [1, [b"1", None, None]]
    assert warned() == ["[WARN] the linearizable database 2 refuses writes until most of its replicas store them"]
    scene.process(third).press(free_bytes=1 << 40)
    scene.run(1.0)
    assert (scene.ask(leader, "INCR a"), warned()) == ([2], [])
