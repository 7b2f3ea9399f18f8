"""Real processes: linearizable databases and blocking commands beside 0.8.0 and 0.9.0, and the switch to format 9."""

from __future__ import annotations

import json
import signal

import pytest

from respkv.storage.disk.format_file import read_format
from tests.upgrades.releases import FORMAT_9, RELEASE_0_8
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import packed

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DISTRIBUTED, LINEARIZABLE = 0, 1
DIRECTIVES = ("--replication-factor", "2", "--request-timeout", "20000", "--db1-consistency", "linearizable")
HOLD = ("--hold-format", "yes")


def ask(node, database, *words):
    with node.connect() as wire:
        selected, reply = wire.ask_all([("SELECT", database), words])
    assert selected == b"OK"
    return reply


def first_replica(node, database, key):
    return json.loads(ask(node, database, "RESPKV", "KEY", key))["preference_list"][0]


def leader_of(node, database, key):
    if database == DISTRIBUTED:
        return first_replica(node, database, key)
    return next(each["leader"] for each in node.status()["databases"] if each["number"] == database)


def restart(cluster, node, entry, *directives):
    node.signal(signal.SIGTERM)
    assert node.wait_ended() == 0
    node.entry = entry
    node.start(*directives)
    cluster.wait_ready()


def check_waits(cluster, database, *, leader):
    """Block on each node in turn, and write through the other one."""
    tags = [f"{{{number}}}" for number in range(20 if database == DISTRIBUTED else 1)]

    def led_tags():
        return [tag for tag in tags if all(leader_of(node, database, tag) == leader.id for node in cluster.nodes)]

    wait_until(f"{leader.name} leads", led_tags)
    tag = led_tags()[0]
    jobs, taken, stream = (tag + name for name in ("jobs", "taken", "stream"))
    for waiter, writer in (cluster.nodes, cluster.nodes[::-1]):
        assert ask(writer, database, "XGROUP", "CREATE", stream, "all", "$", "MKSTREAM") == b"OK"
        with waiter.connect() as wire:
            assert wire.ask("SELECT", database) == b"OK"
            for wait, write, reply in (
                (("BRPOP", jobs, 0), ("LPUSH", jobs, "a"), [jobs.encode(), b"a"]),
                (("BLMOVE", jobs, taken, "RIGHT", "LEFT", 0), ("LPUSH", jobs, "b"), b"b"),
                (
                    ("XREADGROUP", "GROUP", "all", "ada", "BLOCK", 0, "STREAMS", stream, ">"),
                    ("XADD", stream, "1-1", "f", "v"),
                    [[stream.encode(), [[b"1-1", [b"f", b"v"]]]]],
                ),
            ):
                wire.send(packed(*wait))
                wait_until("it waits", lambda waiter=waiter: waiter.info("clients")["blocked_clients"] == "1")
                assert ask(writer, database, *write) in {1, b"1-1"}
                assert wire.reply() == reply
            left = wire.ask_all([("LLEN", jobs), ("LRANGE", taken, 0, -1), ("XACK", stream, "all", "1-1")])
            assert left == [0, [b"b"], 1]
            assert wire.ask("DEL", taken, stream) == 2


def check_service(cluster, *, leader):
    """`leader` is that of the linearizable database. Each node leads some keys of the distributed one."""
    check_waits(cluster, LINEARIZABLE, leader=leader)
    for node in cluster.nodes:
        check_waits(cluster, DISTRIBUTED, leader=node)
    count = int(ask(leader, LINEARIZABLE, "GET", "count"))
    assert [ask(node, LINEARIZABLE, "INCR", "count") for node in cluster.nodes] == [count + 1, count + 2]


def formats_of(cluster):
    return {(int(node.info("respkv")["respkv_format"]), read_format(node.folder)) for node in cluster.nodes}


@pytest.mark.release
def test_either_release_leads_and_the_format_switches_only_without_a_hold(tmp_path, release):
    earlier = [*release(RELEASE_0_8), "server"]
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        present = cluster[0].entry
        for node in cluster.nodes:
            node.entry = earlier
        cluster.start()
        assert ask(cluster[0], LINEARIZABLE, "SET", "count", 0) == b"OK"
        first = first_replica(cluster[0], LINEARIZABLE, "count")
        leader, follower = sorted(cluster.nodes, key=lambda node: node.id != first)

        restart(cluster, leader, present, *HOLD)
        check_service(cluster, leader=leader)

        restart(cluster, follower, present, *HOLD)
        check_service(cluster, leader=leader)
        assert "the switch is held by hold-format" in str(follower.ask("RESPKV", "FORMAT", 9))
        assert formats_of(cluster) == {(8, 8)}

        # The leader goes back with what this release has written. From here on only its release prevents the switch.
        restart(cluster, leader, earlier)
        assert follower.ask("CONFIG", "SET", "hold-format", "no") == b"OK"
        check_service(cluster, leader=leader)
        assert formats_of(cluster) == {(8, 8)}

        restart(cluster, leader, present)
        wait_until(
            "a read switches the format",
            lambda: ask(follower, LINEARIZABLE, "GET", "count") == b"6" and formats_of(cluster) == {(9, 9)},
        )
        check_service(cluster, leader=leader)


def test_either_release_of_format_9_leads(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        cluster[0].entry = [*release(FORMAT_9), "server"]
        cluster.start()
        wait_until("it serves", lambda: ask(cluster[0], LINEARIZABLE, "SET", "count", 0) == b"OK")
        first = first_replica(cluster[0], LINEARIZABLE, "count")
        leader, follower = sorted(cluster.nodes, key=lambda node: node.id != first)
        check_service(cluster, leader=leader)

        for node, entry in ((leader, follower.entry), (follower, leader.entry)):
            restart(cluster, node, entry)
        check_service(cluster, leader=leader)
        assert formats_of(cluster) == {(9, 9)}
