"""A node whose tables have lost a part of a large collection ends, salvages the rest, and is rebuilt."""

from __future__ import annotations

from random import Random

import pytest

from respkv.server.main import EXIT_DAMAGE
from respkv.storage.disk.tables import Tables
from respkv.storage.disk.tables_salvage import salvage
from respkv.storage.dropped_rows import COUNTER_KEY
from respkv.storage.freeze import DROPPED_PARTITION, UNITS_PARTITION
from respkv.storage.row_keys import number_key
from tests.support.large_collections import StoredRows, freeze, run
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DIRECTIVES = ("--ring-size", "16", "--memtable-size", "1mb", "--request-timeout", "20000")
LISTS = {b"list:%d" % number: [Random(f"{number} {at}").randbytes(200) for at in range(600)] for number in range(5)}
"""The values cannot be compressed, so they can be found in the files."""


def fill(cluster):
    run(cluster[0], [("SET", "string", "v"), *[("RPUSH", key, *values) for key, values in LISTS.items()]])
    cluster.wait_replicated()
    freeze(cluster)


def damage_block_with(node, value):
    """Change a value in all table files that have it."""
    paths = [path for path in node.folder.glob("tables/*.sst") if value[50:150] in path.read_bytes()]
    assert paths
    for path in paths:
        path.write_bytes(path.read_bytes().replace(value[50:150], bytes(100)))


def write_rows(node, rows):
    tables = Tables(node.folder / "tables")
    assert tables.write(rows)
    tables.write_out()
    tables.close()


def test_only_the_incomplete_collections_are_lost(tmp_path):
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster:
        fill(cluster)
    node = cluster[0]
    before = StoredRows(node.folder)
    highest = max(before.units)
    rows = [
        (UNITS_PARTITION, number_key(before.numbers_of(b"list:0")[0][0]), None),
        (UNITS_PARTITION, number_key(highest + 2), b"a scratch row"),
        (DROPPED_PARTITION, number_key(highest + 1), b"an unreadable entry"),
        (DROPPED_PARTITION, COUNTER_KEY, None),
    ]
    write_rows(node, rows)
    # Whichever order the rows have, some list lies between two damaged blocks.
    first, *_, last = sorted(list(LISTS)[1:], key=before.numbers_of)
    for key in (first, last):
        damage_block_with(node, LISTS[key][300])

    source, target = Tables(node.folder / "tables"), Tables(tmp_path / "new" / "tables")
    saved = salvage(source, target)
    entries = [row[1:] for row in target.rows(DROPPED_PARTITION, DROPPED_PARTITION + 1)]
    source.close()
    target.close()
    after = StoredRows(tmp_path / "new")
    assert (saved.lost_collections_count, set(after.roots)) == (3, set(LISTS) - {b"list:0", first, last})
    assert after.units == {number: before.units[number] for number in after.listed()}
    assert entries == [(COUNTER_KEY, number_key(max(after.units) + 1))]


@pytest.mark.parametrize("is_in_log", [False, True], ids=["read by a command", "read by the start"])
def test_a_single_node_serves_the_rest_after_one_salvage(tmp_path, is_in_log):
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster:
        node = cluster[0]
        fill(cluster)
        if is_in_log:
            run(node, [("LSET", "list:1", 300, "new")])
        node.kill()
        damage_block_with(node, LISTS[b"list:1"][300])
        if not is_in_log:
            cluster.start()
            with pytest.raises(ConnectionError):
                node.ask("LINDEX", "list:1", 300)
            assert node.wait_ended() == EXIT_DAMAGE
            assert "cannot read a large collection" in node.log()
        node.start("--accept-data-loss", "yes")
        cluster.wait_ready()
        assert "1 large collections were incomplete" in node.log()
        assert int(node.info("respkv")["respkv_damages"]) > 0
        run(node, [("DEL", "list:1"), ("RPUSH", "list:1", *LISTS[b"list:1"])])
        freeze(cluster)
        node.kill()
        cluster.start()
        assert run(node, [("LRANGE", key, 0, -1) for key in LISTS]) == list(LISTS.values())
        assert [path.name for path in node.folder.glob("tables.damaged-*")] == ["tables.damaged-1"]
        assert int(node.info("respkv")["respkv_damages"]) > 0


def test_a_node_is_rebuilt_from_its_replicas(tmp_path):
    with running_cluster(tmp_path, count=3, directives=DIRECTIVES) as cluster:
        fill(cluster)
        node = cluster.preference_list(b"list:1")[0]
        node.kill()
        damage_block_with(node, LISTS[b"list:1"][300])
        cluster.start()

        def has_ended():
            node.ask("LINDEX", "list:1", 300)
            return False

        wait_until("it reads the section", lambda: not node.is_running or has_ended())
        assert node.wait_ended() == EXIT_DAMAGE
        assert cluster.running[0].ask("LINDEX", "list:1", 300) == LISTS[b"list:1"][300]
        cluster.start()
        assert "1 large collections were incomplete" in node.log()
        others = [each for each in cluster.nodes if each is not node]
        for other in others:
            other.kill()
        cluster.wait_seen_down(*others)
        reads = [("RESPKV", "QUORUM", "R", 1, "PR", 0), *[("LRANGE", key, 0, -1) for key in LISTS]]
        assert run(node, reads)[1:] == list(LISTS.values())
