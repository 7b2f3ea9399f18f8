"""Nodes are killed at any moment and their files are damaged: no acknowledged write is lost."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from respkv.storage.disk.mark import read_marks
from respkv.storage.log_format import SEGMENT_HEADER_BYTES, SegmentHeader
from tests.processes.load import Load
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import is_error

pytestmark = pytest.mark.cluster

# Small, so that freezes, flushes and deletions of segments happen all the time.
SMALL_SEGMENTS = ["--memtable-size", "1mb"]
BIG_VALUE = 2000


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("five"), count=5, directives=SMALL_SEGMENTS) as found:
        yield found


@pytest.fixture(scope="module")
def three_of_the_module(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directives = ["--appendfsync", "always"]
    with running_cluster(tmp_path_factory.mktemp("three"), count=3, directives=directives) as found:
        yield found


@pytest.fixture
def three(three_of_the_module: Cluster) -> Cluster:
    """Three nodes that sync each write before they acknowledge it."""
    three_of_the_module.start()
    three_of_the_module.wait_replicated()
    return three_of_the_module


@pytest.mark.slow
def test_all_nodes_killed_at_once_lose_no_acknowledged_write(five: Cluster) -> None:
    with Load(five.nodes, writers_count=5, name="killed", value_bytes=BIG_VALUE, pause_s=0.0) as load:
        load.wait_more(1500)
        five.kill_all()
    five.start()
    five.wait_replicated()
    load.check_replicas(five)


def segments_of(node: NodeProcess) -> list[Path]:
    return sorted((node.folder / "log").glob("log-*.seg"))


def durable_end(node: NodeProcess) -> tuple[Path, int]:
    """Return the segment that contains the durable mark, and the offset of the mark."""
    mark = read_marks(node.folder / "log")[0]
    for path in reversed(segments_of(node)):
        header = SegmentHeader.unpack(path.read_bytes()[:SEGMENT_HEADER_BYTES])
        if header.first_position <= mark.position:
            return path, SEGMENT_HEADER_BYTES + mark.position - header.first_position
    raise AssertionError("the mark lies in no segment")


def spoil_tail(node: NodeProcess, how: str, rng: random.Random) -> None:
    """Change the bytes after the mark as a power cut may do."""
    path, offset = durable_end(node)
    content = path.read_bytes()
    # At least half a record was being written.
    tail = content[offset:] + rng.randbytes(300)
    match how:
        case "cut":
            tail = tail[: rng.randrange(len(tail))] + b"\xc9"
        case "zeroed":
            tail = bytes(len(tail))
        case "scrambled":
            tail = rng.randbytes(len(tail))
        case _:
            raise AssertionError(how)
    path.write_bytes(content[:offset] + tail)


@pytest.mark.slow
def test_a_torn_log_loses_nothing_that_was_synced(three: Cluster) -> None:
    rng = random.Random(7)
    with Load(three.nodes, name="torn", value_bytes=200, pause_s=0.0) as load:
        load.wait_more(400)
        three.kill_all()
    for node, how in zip(three.nodes, ["cut", "zeroed", "scrambled"], strict=True):
        spoil_tail(node, how, rng)
    three.start()
    for node in three.nodes:
        assert "the last record of the log is incomplete and was removed" in node.log(), node.log_tail()
        assert node.info("respkv")["respkv_damages"] == "0"
    three.wait_replicated()
    load.check_replicas(three)


def spoil(path: Path, offset: int, count: int = 50) -> None:
    """Flip some bytes of a file."""
    content = bytearray(path.read_bytes())
    content[offset : offset + count] = bytes(byte ^ 0x5A for byte in content[offset : offset + count])
    path.write_bytes(content)


@pytest.mark.slow
def test_a_node_with_a_damaged_log_counts_only_after_it_was_repaired(three: Cluster) -> None:
    damaged, other, third = three.nodes
    with Load(three.nodes, name="damage", value_bytes=200) as load:
        load.wait_more(500)
        load.stop()
    three.wait_replicated()
    actor = damaged.info("respkv")["respkv_actor"]
    three.kill_all()
    path, end = durable_end(damaged)
    spoil(path, end // 2)
    damaged.start()
    other.start()
    wait_until("it answers", lambda: damaged.ask("PING") == b"PONG")
    for node in (damaged, other):
        wait_until("they see each other", lambda node=node: node.info("respkv")["respkv_nodes_up"] == "2")
    wait_until("it is known not to count", lambda: other.info("respkv")["respkv_nodes_counting"] == "1")
    assert "durable data is missing or damaged" in damaged.log()
    assert damaged.info("respkv")["respkv_damages"] == "1"
    assert damaged.info("respkv")["respkv_rebuilding"] == "1"
    assert damaged.info("respkv")["respkv_actor"] != actor
    # Two nodes are up, one counts: less than a quorum, whoever is asked. It takes the third node to know what was lost.
    for node in (damaged, other):
        assert node.info("respkv")["respkv_nodes_counting"] == "1"
        assert is_error(node.ask("GET", "damage0:0"), "NOQUORUM")
        assert is_error(node.ask("SET", "damage0:0", "x"), "NOQUORUM")
    third.start()
    three.wait_ready()
    three.wait_replicated()
    load.check_replicas(three)
    # It has set aside what was left and copied all of it: what was found stays known, and the reason is the right one.
    wait_until(
        "it was rebuilt for the damage", lambda: "it was damaged, and other nodes have all of it" in damaged.log()
    )
    assert "down for too long" not in damaged.log()
    wait_until("it is complete", lambda: damaged.info("respkv").get("respkv_rebuilding") == "0")
    assert damaged.info("respkv")["respkv_damages"] == "1"
    # A further start has nothing to report, and forgets nothing either, until an operator has taken note.
    damaged.kill()
    three.start()
    assert damaged.log().count("durable data is missing or damaged") == 1
    assert damaged.info("respkv")["respkv_damages"] == "1"
    assert damaged.ask("CONFIG", "RESETSTAT") == b"OK"
    assert damaged.info("respkv")["respkv_damages"] == "0"
    wait_until("that is on the disk", lambda: (damaged.folder / "state" / "damages").read_bytes().endswith(b"\n"))
    damaged.kill()
    three.start()
    assert damaged.info("respkv")["respkv_damages"] == "0"


@pytest.mark.slow
def test_a_node_with_a_damaged_table_copies_what_it_lost(five: Cluster) -> None:
    five.start()
    with Load(five.nodes[:4], name="table", value_bytes=BIG_VALUE, pause_s=0.0) as load:
        load.wait_more(1500)
        load.stop()
    five.wait_replicated()
    node = five[4]
    wait_until("its tables have been written", lambda: int(node.info("respkv")["respkv_disk_flushes_total"]) > 0)
    node.kill()
    log_length = len(node.log())
    table = min((node.folder / "tables").glob("*.sst"))
    spoil(table, table.stat().st_size // 3, 2000)
    for _ in range(3):
        node.start()
        wait_until("it serves or has given up", lambda: not node.is_running or node.ask("PING") == b"PONG")
        if node.is_running:
            break
    five.wait_ready()
    said = node.log()[log_length:]
    assert "damaged" in said, node.log_tail()
    assert "complete: " in said, node.log_tail()
    five.wait_replicated()
    load.check_replicas(five)
    keys = five[0].ask("KEYS", "*")
    own = sum(node in five.preference_list(key)[:3] for key in keys)
    wait_until(
        "it has all its keys",
        lambda: next(int(each["keys"]) for each in node.status()["nodes"] if each["id"] == node.id) == own,
    )
