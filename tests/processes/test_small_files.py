"""A node with a damaged file in `state/` corrects it, does without it, or gets it from the other nodes."""

import signal

import pytest

from respkv.server.main import EXIT_DAMAGE
from respkv.storage.small_files import DISPENSABLE_NAMES, MARKER_NAMES
from tools.cluster.harness import ROOT, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
KEYS = [f"k{number}" for number in range(200)]


def fill(node):
    with node.connect() as wire:
        assert set(wire.ask_all([["SET", key, key] for key in KEYS])) == {b"OK"}


def has_all_keys(node):
    return wait_until("all keys are there", lambda: node.ask("MGET", *KEYS) == [key.encode() for key in KEYS])


def stop(node):
    node.signal(signal.SIGTERM)
    node.wait_ended()


def wipe(path):
    path.write_bytes(bytes(path.stat().st_size))


def test_a_single_node_corrects_a_bit_in_each_file_and_does_without_some(tmp_path):
    with running_cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        fill(node)
        stop(node)
        files = {path: path.read_bytes() for path in (node.folder / "state").iterdir()}
        for number, (path, content) in enumerate(files.items()):
            at = 7 * number % len(content)
            with path.open("r+b") as file:
                file.write(content[:at] + bytes([content[at] ^ 1 << number % 8]))
        cluster.start()
        assert has_all_keys(node)
        assert node.log().count("is corrected") == len(files) > 5
        stop(node)
        for name in DISPENSABLE_NAMES | MARKER_NAMES:
            (node.folder / "state" / name).write_bytes(bytes(50))
        cluster.start()
        assert has_all_keys(node)
        assert not {"rebuilding", "copy"} & set(node.log().split())


def test_the_dispensable_files_exist():
    sources = "".join(path.read_text() for path in (ROOT / "respkv").rglob("*.py"))
    assert [name for name in DISPENSABLE_NAMES if f'= "{name}"\n' not in sources] == []


@pytest.mark.parametrize("factor", ["1", "3"])
def test_a_lost_ring_comes_from_the_other_nodes_although_ring_size_differs(tmp_path, factor):
    with running_cluster(tmp_path, count=3, directives=["--replication-factor", factor]) as cluster:
        node = cluster[2]
        fill(node)
        cluster.wait_replicated()
        node.kill()
        wipe(node.folder / "state" / "ring")
        # With so little memory, it would write its log to RocksDB at once, in the wrong partitions.
        node.start("--ring-size", "16", "--maxmemory", "1")
        cluster.wait_ready()
        cluster.wait_settled()
        assert has_all_keys(node)
        assert "accept-data-loss" not in node.log()


def test_a_single_node_without_its_ring_names_the_choices_and_keeps_its_data(tmp_path):
    with running_cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        fill(node)
        stop(node)
        wipe(node.folder / "state" / "ring")
        node.start()
        assert node.wait_ended() == EXIT_DAMAGE
        assert "the ring is lost, and this node knows no other" in node.log()
        node.start("--accept-data-loss", "yes")
        assert has_all_keys(node)
