"""What earlier releases have stored keeps opening. All nodes are stopped together here."""

from __future__ import annotations

import signal

import msgspec
import pytest

from respkv import formats
from respkv.storage.disk.directory import state_path
from respkv.storage.disk.files import write_atomic
from respkv.storage.disk.format_file import read_format
from tests.support.supervisor import supervised
from tests.upgrades import contents, stored
from tests.upgrades.contents import run
from tests.upgrades.releases import FORMAT_1, FORMAT_2, FORMAT_9, RELEASE_0_8
from tools.cluster.harness import free_run, running_cluster, wait_until
from tools.cluster.wire import wire_to

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ZONES = ("a", "a", "b", "b", "c")


def start_release(nodes, command):
    """Start nodes with an earlier release. Their next start uses the present code."""
    for node in nodes:
        present, node.entry = node.entry, [*command, "server"]
        node.start()
        node.entry = present


def stop_cleanly(nodes):
    for node in nodes:
        node.signal(signal.SIGTERM)
    assert [node.wait_ended() for node in nodes] == [0] * len(nodes)


def wait_for_replicas(cluster, count):
    """Wait until all members hold partitions, and no data moves."""

    def is_steady(ring):
        return ring.replica_count == count and not ring.stage and len(ring.holders) == len(cluster.nodes)

    for node in cluster.nodes:
        wait_until(f"the ring of {node.name} is steady", lambda node=node: is_steady(node.ring()))


def versions_of(node, key):
    return {replica["version"] for replica in node.whereabouts(key)["replicas"] if replica["role"] == "primary"}


def check_upgrade(cluster, expected, *, has_collections):
    """Start the present code on what `contents.fill` has left. The last node comes late, and gets its hints."""
    for node in cluster.nodes[:-1]:
        node.start()
    cluster.wait_ready()
    assert contents.hints_held(cluster)
    assert contents.read(cluster[0], has_collections=has_collections) == expected["replies"]
    cluster.start()
    cluster.wait_replicated()
    assert len({node.ring().cluster for node in cluster.nodes}) == 1
    assert contents.placement(cluster[-1]) == expected["placement"]
    keys = [f"{place}:{number}" for place in contents.PLACES for number in range(contents.STRINGS_COUNT)]
    for key in keys:
        wait_until(f"the replicas of {key} are equal", lambda key=key: len(versions_of(cluster[0], key)) == 1)
    assert contents.read(cluster[-1], has_collections=has_collections) == expected["replies"]
    context, _ = expected["replies"][repr(("RESPKV", "SIBLINGS", "cart:log"))]
    writes = [
        ("RESPKV", "RESOLVE", "cart:log", context, "both"),
        ("RESPKV", "SIBLINGS", "cart:log"),
        ("INCR", "tables:counter"),
    ]
    _, (_, values), counter = run(cluster[1], writes)
    assert (values, counter) == ([b"both"], 42)
    for node in cluster.nodes:
        assert read_format(node.folder) >= formats.BASE
        assert "rebuilding from" not in node.log().rpartition("restored ")[2]
        assert not list(node.folder.glob("*.set-aside"))


@pytest.mark.parametrize("commit", [FORMAT_1, RELEASE_0_8])
def test_every_kind_of_data_survives_an_upgrade(release, tmp_path, commit):
    command, has_collections = release(commit), commit != FORMAT_1
    with running_cluster(tmp_path, count=len(ZONES), directives=contents.DIRECTIVES, start=False) as cluster:
        for node in cluster.nodes:
            node.arguments += [
                "--cluster-nodes",
                *(f"{each.address}/{zone}" for each, zone in zip(cluster.nodes, ZONES, strict=True)),
            ]
        start_release(cluster.nodes, command)
        cluster.wait_ready()
        expected = contents.fill(cluster, has_collections=has_collections)
        stop_cleanly(cluster.nodes[:2])
        cluster.kill_all()
        with max(cluster[2].folder.glob("log/*.seg")).open("ab") as segment:
            segment.write(b"\xc9\x5a\x01\x00\x00\x00\x10\x00 a torn record")

        check_upgrade(cluster, expected, has_collections=has_collections)
        assert "the last record of the log is incomplete" in cluster[2].log()

        if commit == FORMAT_1:
            # These nodes have never voted for a ring.
            before = contents.read(cluster[0], has_collections=False)
            newcomer = cluster.add()
            wait_for_replicas(cluster, 3)
            cluster.wait_ready()
            assert contents.read(newcomer, has_collections=False) == before


def has_reported(node, key):
    return key in repr(run(node, [("SELECT", 15), ("XRANGE", "changes:0", "-", "+")]))


@pytest.mark.parametrize("is_going_back", [False, True])
def test_each_release_of_format_9_opens_what_the_other_has_stored(release, tmp_path, is_going_back):
    """Format 9 adds members that expire, change streams, and the replies that a linearizable database keeps."""
    directives = [*contents.DIRECTIVES, "--db15-consistency", "linearizable", "--db0-change-stream", "online"]
    with running_cluster(tmp_path, count=stored.NODES_COUNT, directives=directives, start=False) as cluster:
        first, entries = cluster[0], [[*release(FORMAT_9), "server"], cluster[0].entry]
        writer, reader = entries[::-1] if is_going_back else entries
        for node in cluster.nodes:
            node.entry = writer
        cluster.start()
        expected = contents.fill(cluster, has_collections=True)
        for node in cluster.running:
            run(node, [("SELECT", 15), ("INCR", "count")])
        run(first, [("SADDEX", "online", "PXAT", contents.YEAR_2100_MS, "MEMBERS", 1, "ada")])
        wait_until("the change stream has the key", lambda: has_reported(first, "online"))
        expected["replies"] = contents.read(first, has_collections=True)
        stop_cleanly([first])
        cluster.kill_all()

        for node in cluster.nodes:
            node.entry = reader
        check_upgrade(cluster, expected, has_collections=True)
        replies = run(first, [("SPEXPIRETIME", "online", "MEMBERS", 1, "ada"), ("SELECT", 15), ("INCR", "count")])
        assert replies == [[contents.YEAR_2100_MS], b"OK", stored.NODES_COUNT]
        assert has_reported(first, "online")
        assert {read_format(node.folder) for node in cluster.nodes} == {9}


@pytest.mark.parametrize("commit", [FORMAT_1, FORMAT_2])
def test_stored_directories_open_after_a_long_stop(tmp_path, commit):
    expected = stored.extract(commit, tmp_path)
    with running_cluster(tmp_path, count=stored.NODES_COUNT, directives=contents.DIRECTIVES, start=False) as cluster:
        for node in cluster.nodes:
            # This node was last with the majority in 1970.
            write_atomic(state_path(node.folder, "seen"), msgspec.msgpack.encode((0, {})))
        check_upgrade(cluster, expected, has_collections=commit != FORMAT_1)


def test_a_change_of_replicas_that_format_1_began_is_finished(release, tmp_path):
    """The last node is down and never hears of the change, which waits for it. It has the only copy of some keys."""
    keys = [b"key:%d" % number for number in range(60)]
    with running_cluster(
        tmp_path, count=3, directives=["--replication-factor", "1", "--request-timeout", "20000"], start=False
    ) as cluster:
        start_release(cluster.nodes, release(FORMAT_1))
        cluster.wait_ready()
        run(cluster[0], [("SET", key, key) for key in keys])
        stop_cleanly([cluster[2]])
        cluster.wait_seen_down(cluster[2])
        run(cluster[0], [("CONFIG", "SET", "replication-factor", 3)])
        cluster.kill_all()

        cluster.start()
        wait_for_replicas(cluster, 3)
        cluster.wait_ready()
        assert cluster.holdings(keys) == {key: [key] * 3 for key in keys}


def test_a_migrated_node_waits_for_the_others_and_only_format_1_refuses_its_directory(release, tmp_path):
    with running_cluster(tmp_path, count=2, directives=["--request-timeout", "20000"], start=False) as cluster:
        early, late = cluster.nodes
        start_release(cluster.nodes, release(FORMAT_1))
        cluster.wait_ready()
        run(early, [("SET", "k", "v")])
        stop_cleanly([early])
        early.start()
        wait_until("it names the old node", lambda: "runs a release of format 1" in early.log())
        stop_cleanly(cluster.nodes)
        assert read_format(early.folder) == 2

        log_path, early.log_path = early.log_path, tmp_path / "refusal.log"
        start_release([early], release(FORMAT_1))
        assert early.wait_ended() != 0
        early.log_path = log_path

        start_release([early], release(FORMAT_2))
        late.start()
        cluster.wait_ready()
        assert run(early, [("RESPKV", "QUORUM", "R", 1), ("GET", "k")]) == [b"OK", b"v"]


def test_respkv_up_opens_its_folder_of_format_1(release, tmp_path, monkeypatch):
    monkeypatch.setenv("RESPKV_COMPILED", "no")
    port, keys = free_run(2), [b"key:%d" % number for number in range(40)]
    options = [
        "--replication-factor",
        "1",
        "--requirepass",
        "a b",
        "--request-timeout",
        "20000",
        "--turn-commands-max",
        "99",
    ]
    with supervised(tmp_path, "--nodes", "2", "--port", str(port), *options, command=release(FORMAT_1)) as old:
        old.read_until("Ctrl-C stops")
        with wire_to(port) as wire:
            assert set(wire.ask_all([("AUTH", "a b"), *(("SET", key, key) for key in keys)])) == {b"OK"}
        assert old.stop() == 0
    with supervised(tmp_path) as new:
        new.read_until("Ctrl-C stops")
        with wire_to(port + 1) as wire:
            assert wire.ask_all([("AUTH", "a b"), *(("GET", key) for key in keys)]) == [b"OK", *keys]
        assert new.stop() == 0
