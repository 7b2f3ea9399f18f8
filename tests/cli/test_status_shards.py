"""What `respkv status`, `respkv key`, plans, INFO, the metrics and the console say about shards."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from respkv.cli import key
from respkv.cli.console.views import joined, unanswered
from respkv.cli.output import print_parts
from respkv.cli.ring_changes import plan_table
from respkv.cli.status import databases
from respkv.cli.status_shards import shard_table
from respkv.cli.status_warnings import warnings
from respkv.commands.cluster.reports import Cluster, Database, Node, Plan, Shard, Status, Whereabouts
from tests.simulation.sharded import replicas, sharded_scene


def status_of(*shards, nodes="abc", down="", full=""):
    """Each shard is given by the letters of its replicas."""
    members = [
        Node(id=name, name=name, host="::1", port=1, cluster_port=ord(name), state="down" if name in down else "up")
        for name in nodes
    ]
    width = 16384 // len(shards)
    described = [
        Shard(
            number=number,
            first_slot=number * width,
            last_slot=(number + 1) * width - 1,
            leader=live[0] if 2 * len(live := [name for name in each if name not in down]) > len(each) else None,
            replicas=list(each),
        )
        for number, each in enumerate(shards)
    ]
    figures = {"leader": None, "replicas": [], "keys": 0, "bytes": 0, "r": 2, "w": 2, "settings": {}}
    has_quorum = all(each.leader for each in described)
    database = Database(number=0, consistency="linearizable", has_quorum=has_quorum, shards=described, **figures)
    members = [replace(each, refuses_writes="the disk is full") if each.id in full else each for each in members]
    return Status(Cluster(n=3, r=2, w=2, sloppy="yes", epoch=1, agreed="1/1"), members, [database])


def said(status):
    return [line.plain for line in warnings(status)]


def printed(capsys, parts):
    print_parts(*parts)
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines() if line.strip()]


def test_the_table_names_a_distributed_database_in_full(capsys):
    status = status_of("abc")
    distributed = replace(status.databases[0], consistency="available", shards=[], settings={"maxmemory": "1"})
    (_, row) = printed(capsys, databases(replace(status, databases=[distributed])))
    assert row.startswith("0 available distributed distributed ")


def test_the_tables_count_and_list_the_shards(capsys):
    status = status_of("abc", "dce", nodes="abcde", down="ab")
    assert printed(capsys, [*databases(status), *shard_table(status)])[1:] == [
        "0 linearizable 2 shards distributed majority majority 0 0 B -",
        "Shard Slots Leader Replicas",
        "0 0-8191 none a b c",
        "1 8192-16383 d d c e",
    ]


def test_shards_without_a_majority_are_named_with_their_slots_and_replicas():
    assert said(status_of("abc", "bca", "cde", "cab", nodes="abcde", down="ab")) == [
        "[WARN] 2 nodes down: replicas are missing in 3 of 4 shards of database 0",
        "[WARN] database 0 refuses all commands on shards 0-1, 3 (slots 0-8191, 12288-16383) until a majority of "
        "these replicas is in contact: a, b, c",
    ]


def test_fallbacks_are_only_promised_to_available_databases():
    status = status_of("abc", "bcd", nodes="abcd", down="a")
    other = replace(status.databases[0], number=1, consistency="available", shards=[], leader="b", replicas=[*"bcd"])
    (line,) = said(replace(status, databases=[*status.databases, other]))
    assert "missing in 1 of 2 shards of database 0. In available databases: writes" in line


def test_full_disks_single_copies_and_idle_nodes_are_named():
    assert said(status_of("abc", "bca")) == []
    assert (
        "refuses writes to shard 0 (slots 0-8191) until" in said(status_of("abc", "cde", nodes="abcde", full="ab"))[0]
    )
    assert not any("linearizable database 0" in line for line in said(status_of("abc", "cde", nodes="abcde", full="a")))
    assert "a single copy of 2 of 2 shards" in said(status_of("a", "b", nodes="ab"))[0]
    (note,) = said(status_of("abc", nodes="abcdef"))
    assert note.startswith("[INFO] database 0 has 1 shard, and nothing of it is on 3 of the 6 nodes")


def test_the_console_takes_each_leader_from_the_side_of_a_cut_that_has_it():
    picture = joined([status_of("abc", "cde", nodes="abcde", down=down) for down in ("cde", "ab")])
    assert [each.leader for each in picture.status.databases[0].shards] == ["a", "c"]
    assert picture.refusals == {0: ""}
    assert [each.leader for each in unanswered(picture.status).status.databases[0].shards] == [None, None]


def report(scene, index, line, kind):
    return msgspec.json.decode(scene.ask(index, f"RESPKV {line}")[0], type=kind)


@pytest.mark.slow
def test_nodes_report_their_shards(capsys):
    scene = sharded_scene(4, nodes=5)
    assert scene.ask(0, "CONFIG SET db1-consistency linearizable", "SET k v") == [b"OK", b"OK"]
    scene.run(3)
    status, found = report(scene, 0, "STATUS", Status), report(scene, 0, "KEY k", Whereabouts)
    shards, ids = status.databases[0].shards, [scene.process(index).me for index in replicas(scene, "k")]
    assert shards[1] == Shard(number=1, first_slot=4096, last_slot=8191, leader=ids[0], replicas=ids)
    assert "slot 7629 shard 1" in printed(capsys, [key.headline(found)])[0]
    assert (said(status), status.margins[0].nodes) == ([], 1)
    for process in scene.world.processes:
        info = dict(line.split(":", 1) for line in scene.ask(process.index, "INFO quorum")[0].decode().split()[2:])
        assert info["respkv_shards_led"] == ",".join(str(each.number) for each in shards if each.leader == process.me)
        assert info["respkv_linearizable_led"] == ("1" if status.databases[1].leader == process.me else "")
        assert info["respkv_shards"] == "4"
    plan = report(scene, 0, f"LEAVE {ids[0]} PLAN", Plan)
    copies = sum(ids[0] in each.replicas for each in shards)
    assert any(line.startswith(f"{copies} copies of shards") for line in printed(capsys, plan_table(plan)))

    first, second, third = replicas(scene, "k")
    scene.process(first).kill()
    scene.process(second).kill()
    scene.run(8)
    status = report(scene, third, "STATUS", Status)
    assert [each.leader is None for each in status.databases[0].shards] == [
        len({*ids[:2]} & {*each.replicas}) == 2 for each in shards
    ]
    assert (status.databases[0].has_quorum, status.margins[0].nodes) == (False, -1)


@pytest.mark.slow
def test_each_region_reports_its_own_copies_and_shares():
    scene = sharded_scene(4, regions="eu eu eu us us")
    assert scene.ask(4, *[f"SET k{number} v" for number in range(8)]) == [b"OK"] * 8
    scene.run(5)
    status = report(scene, 4, "STATUS", Status)
    assert [(each.copies, each.keys) for each in status.regions] == [(3, 8), (2, 8)]
    assert [sum(node.owns_ratio for node in status.nodes if node.region == name) for name in ("eu", "us")] == [1, 1]
    assert (status.cluster.n, status.margins[0].nodes, status.margins[0].stopped_by) == (2, 2, ["region eu"])


@pytest.mark.parametrize("count", [2, 4])
def test_a_file_that_asks_for_other_shards_is_named(count):
    status = status_of("abc", "bca")
    status.nodes[0] = replace(status.nodes[0], unfinished=f"shards={count}")
    assert any(f"asks for `db0-shards {count}`" in line for line in said(status)) == (count != 2)
