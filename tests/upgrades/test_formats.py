"""Real processes: a cluster of two releases, going back, the switch to format 3, and directories of other formats."""

from __future__ import annotations

import json
import signal
import subprocess

import pytest

from respkv import __version__, formats
from respkv.cluster.state import RING_FILE
from respkv.storage.disk.directory import state_path
from respkv.storage.disk.files import write_atomic
from respkv.storage.disk.format_file import read_format, write_format
from respkv.storage.small_files import FORMAT_NAME
from tests.support.command_line import respkv
from tests.upgrades.releases import FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_4, FORMAT_5, FORMAT_6, FORMAT_7, RELEASE_0_8
from tools.cluster.harness import PATIENCE_S, NodeProcess, free_ports, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NEWER = formats.NEWEST + 1
REFUSAL = f"has format {NEWER}, and respkv {__version__} reads formats up to {formats.NEWEST}"
PATIENT = ("--request-timeout", "20000")


def tree_of(folder):
    """Return every name in a folder, with the time of its last change and its content."""
    return {
        path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in (folder, *folder.rglob("*"))
    }


def stop(node):
    node.signal(signal.SIGTERM)
    assert node.wait_ended() == 0


def refusal_of(node):
    """Start a node that must refuse its directory without changing it. Return its exit code and what it logs."""
    before, logged = tree_of(node.folder), len(node.log())
    node.start()
    code = node.wait_ended()
    assert tree_of(node.folder) == before
    return code, node.log()[logged:]


def releases_seen_by(node):
    return {each["port"]: each["release"] for each in node.status()["nodes"] if each["state"] == "up"}


@pytest.mark.release
def test_a_node_can_go_back_until_the_switch_and_is_refused_afterwards(tmp_path, release, capsys):
    earlier = release(FORMAT_2)
    with running_cluster(tmp_path, count=2, directives=PATIENT, start=False) as cluster:
        new, other = cluster.nodes
        present, other.entry = other.entry, [*earlier, "server"]
        cluster.start()
        assert new.ask("SET", "first", "new") == b"OK"
        stop(other)
        other.entry = present
        cluster.start()
        assert read_format(other.folder) == 2
        stop(other)
        other.entry = [*earlier, "server"]
        cluster.start()
        assert other.ask("SET", "second", "old") == b"OK"

        wait_until("gossip", lambda: releases_seen_by(new) == {new.port: __version__, other.port: "0.1.0"})
        behind = f"{other.id[:8]} at {other.host}:{other.port} (respkv 0.1.0, format 2)"
        assert f"needs format 3, but these nodes are behind and must be upgraded: {behind}" in str(
            new.ask("RESPKV", "FORMAT", 3)
        )
        respkv("status", "-p", new.port)
        assert f"releases are mixed: 0.1.0 on {other.id[:8]}; {__version__} on {new.id[:8]}" in capsys.readouterr().out
        respkv("status", "-p", other.port)
        assert "runs respkv 0.1.0" in capsys.readouterr().out
        shown = subprocess.run(
            [*earlier, "status", "--json", "-p", str(new.port)], capture_output=True, timeout=PATIENCE_S, check=False
        )
        assert len(json.loads(shown.stdout)["nodes"]) == 2

        stop(other)
        other.entry = present
        cluster.start()
        wait_until("the switch", lambda: new.ask("RESPKV", "FORMAT", 3) == b"OK")
        assert [read_format(node.folder) for node in cluster.nodes] == [3, 3]
        cluster.kill_all()
        for commit, said in ((FORMAT_2, "another version of respkv has written the data"), (FORMAT_1, "cannot start")):
            other.entry = [*release(commit), "server"]
            code, log = refusal_of(other)
            assert (code, said in log) == (1, True), log
        other.entry = present
        cluster.start()
        assert other.ask("MGET", "first", "second") == [b"new", b"old"]
        wait_until(
            "both use it", lambda: [node.info("respkv")["respkv_format"] for node in cluster.nodes] == ["3", "3"]
        )


@pytest.mark.release
def test_only_nodes_that_read_its_format_join_a_cluster(tmp_path, release):
    earlier = release(FORMAT_2)
    with running_cluster(tmp_path, count=1, directives=PATIENT) as cluster:
        first, new = cluster[0], cluster.add()
        # Until a node has founded its cluster, it accepts the links of all releases.
        wait_until("one joins", lambda: releases_seen_by(first) == {first.port: __version__, new.port: __version__})
        old = NodeProcess("old", folder=tmp_path / "old", directives=["--cluster-nodes", first.address])
        old.entry = [*earlier, "server"]
        cluster.nodes.append(old)
        old.start()
        wait_until(
            "it is refused",
            lambda: f"speaks version {formats.FORMATS[formats.NEWEST].handshake}, this node 8" in old.log(),
        )
        said = f"node {old.id[:8]} reads format 2, and this cluster uses format {formats.NEWEST}: upgrade it to respkv"
        wait_until("the member says why", lambda: said in first.log(), within_s=2 * PATIENCE_S)
        assert releases_seen_by(first) == {first.port: __version__, new.port: __version__}
        assert (read_format(new.folder), old.ring().epoch, len(first.ring().members)) == (formats.NEWEST, 0, 2)


@pytest.mark.release_cases
@pytest.mark.parametrize(
    ("commit", "number"),
    [(RELEASE_0_8, 9), (FORMAT_7, 8), (FORMAT_6, 7), (FORMAT_5, 6), (FORMAT_4, 5), (FORMAT_3, 4), (FORMAT_2, 3)],
)
def test_a_mark_alone_keeps_the_earlier_release_out(tmp_path, release, commit, number):
    """The switch may be decided while a marked node is down."""
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        node = cluster[0]
        node.entry = [*release(commit), "server"]
        cluster.start()
        cluster.kill_all()
        write_atomic(state_path(node.folder, RING_FILE), node.ring().marked(number))
        assert refusal_of(node)[0] == 1


@pytest.mark.parametrize("content", [None, b"garbage"], ids=["lost", "damaged"])
def test_the_format_file_is_written_again(tmp_path, content):
    with running_cluster(tmp_path, count=1, directives=PATIENT) as cluster:
        node = cluster[0]
        assert node.ask("SET", "k", "v") == b"OK"
        stop(node)
        path = state_path(node.folder, FORMAT_NAME)
        path.write_bytes(content) if content else path.unlink()
        cluster.start()
        assert (node.ask("GET", "k"), read_format(node.folder), node.info("respkv")["respkv_damages"]) == (
            b"v",
            formats.NEWEST,
            "0",
        )


def test_a_newer_format_is_refused_untouched(tmp_path, capsys):
    """Nothing else in the folder is as this release would write it."""
    folder = tmp_path / "data"
    node = NodeProcess("n2", folder=folder / "n2")
    node.log_path = tmp_path / "n2.log"
    (node.folder / "state").mkdir(parents=True)
    write_format(node.folder, NEWER)
    state_path(node.folder, RING_FILE).write_bytes(b"another layout")
    (folder / "cluster.json").write_text("[]")
    before = tree_of(folder)
    code, log = refusal_of(node)
    assert (code, f"{node.folder} {REFUSAL}" in log) == (1, True), log
    assert respkv("up", "--dir", folder, "--port", free_ports(1)[0]) == 1
    assert REFUSAL in " ".join(capsys.readouterr().err.split())
    assert tree_of(folder) == before


@pytest.mark.release
def test_a_release_without_regions_does_not_add_the_node_of_another_region_to_its_own(tmp_path, release):
    with running_cluster(tmp_path, count=1, directives=PATIENT, start=False) as cluster:
        (member,) = cluster.nodes
        present, member.entry = member.entry, [*release(FORMAT_4), "server"]
        cluster.start()
        far = cluster.add("--region", "us")
        wait_until(
            "the refusal", lambda: "region us needs format 5, but" in far.log() or len(member.ring().members) > 1
        )
        assert len(member.ring().members) == 1
        stop(member)
        member.entry = present
        member.start()
        wait_until("it joins", lambda: far.ring().regions == ("default", "us"))
