"""Nodes with more rows than a start reads before it serves."""

import re
import signal
from contextlib import closing

import pytest

from respkv.client.replies import pairs_of, why_not_ready
from respkv.node.restore import ROWS_BEFORE_SERVING
from respkv.placement.layout import Layout
from respkv.storage.disk.directory import SUMMARY_NAME
from respkv.storage.disk.tables import Tables
from respkv.storage.freeze import BATCH_ROWS
from respkv.versions.records import string
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import is_error

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS_COUNT = ROWS_BEFORE_SERVING * 3 // 2
SERVES_FIRST = "more rows are read while the node serves"


def stop(node):
    node.signal(signal.SIGTERM)
    assert node.wait_ended() == 0


def start(node, *directives):
    """Return whether the node has left rows to the survey."""
    count = node.log().count(SERVES_FIRST)
    node.start(*directives)
    wait_until("the node serves", lambda: node.ask("GET", "k7") == b"v7", within_s=120)
    return node.log().count(SERVES_FIRST) > count


def wait_counted(node):
    wait_until("the survey has ended", lambda: node.info("respkv")["respkv_surveying_since_start"] == "0", within_s=120)


@pytest.fixture
def node(tmp_path):
    """A stopped node whose tables have many rows, and know their newest stamp."""
    with running_cluster(tmp_path, count=1) as cluster:
        node = cluster[0]
        wait_until("the node has saved its ring", lambda: node.ring().epoch)
        stop(node)
        layout = Layout(node.ring().size)
        with closing(Tables(node.folder / "tables")) as tables:
            for first in range(0, KEYS_COUNT, BATCH_ROWS):
                pairs = [(b"k%d" % number, b"v%d" % number) for number in range(first, first + BATCH_ROWS)]
                rows = [(layout.partition(key), key, string(value, stamp=9, actor=b"an actor")) for key, value in pairs]
                while not tables.write(rows):
                    tables.write_out()
            tables.write_out()
        assert not start(node, "--maxmemory", "5mb"), "the first start reads everything"
        wait_until("a freeze has ended", lambda: node.info("respkv").get("respkv_disk_flushes_total", "0") != "0")
        stop(node)
        yield node


@pytest.mark.release_cases
@pytest.mark.parametrize(("maxmemory", "has_summary"), [("5mb", False), ("0", False), ("0", True)])
def test_a_node_serves_before_it_has_counted_its_keys_and_never_seems_empty(node, maxmemory, has_summary):
    if not has_summary:
        (node.folder / SUMMARY_NAME).unlink()
    assert start(node, "--maxmemory", maxmemory)
    with node.connect() as wire:
        assert wire.ask_all([("DEL", "k1", "k2"), ("SET", "k3", "new"), ("SET", "added", "v")]) == [2, b"OK", b"OK"]
        size, key, info = wire.ask("DBSIZE"), wire.ask("RANDOMKEY"), wire.ask("INFO")
    assert is_error(size, "LOADING") or size == KEYS_COUNT - 1
    assert is_error(key, "LOADING") or key[:1] in {b"k", b"a"}
    fields = pairs_of(info)
    assert int(fields["db0"].removeprefix("keys=").partition(",")[0]) == pytest.approx(KEYS_COUNT, rel=0.1)
    if fields["respkv_surveying_since_start"] == "1":
        assert "has yet to count" in why_not_ready(fields | pairs_of(node.ask("CLUSTER", "INFO")))
    wait_counted(node)
    assert node.ask("DBSIZE") == KEYS_COUNT - 1
    assert node.ask("MGET", "k1", "k3", "k4") == [None, b"new", b"v4"]
    if has_summary:
        wait_until("all rows are read", lambda: node.info("respkv")["respkv_unread_percent"] == "0", within_s=120)
        assert node.ask("DBSIZE") == KEYS_COUNT - 1
    assert node.info("respkv")["respkv_memory_complete"] == str(int(maxmemory == "0"))


def test_a_clean_stop_leaves_a_short_log(tmp_path):
    with running_cluster(tmp_path, count=1) as cluster:
        node = cluster[0]
        with node.connect() as wire:
            assert set(wire.ask_all([("SET", f"k{number}", f"v{number}" * 2000) for number in range(500)])) == {b"OK"}
        assert int(node.info("respkv").get("respkv_disk_flushes_total", 0)) == 0
        stop(node)
        cluster.start()
        assert re.findall(r"restored (\d+) rows from RocksDB and \d records", node.log()) == ["0", "500"]
        assert node.ask("GET", "k7") == b"v7" * 2000


def test_damage_that_the_survey_finds_is_handled_like_damage_at_a_start(node):
    table = max((node.folder / "tables").glob("*.sst"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    content[len(content) // 3] ^= 0xFF
    table.write_bytes(content)
    node.start("--maxmemory", "5mb")
    assert node.wait_ended(120) == 3
    assert "Corruption" in node.log()
    node.start("--maxmemory", "5mb", "--accept-data-loss", "yes")
    wait_until("the node serves", lambda: node.ask("PING") == b"PONG", within_s=120)
    assert 0.9 * KEYS_COUNT < node.ask("DBSIZE") < KEYS_COUNT
