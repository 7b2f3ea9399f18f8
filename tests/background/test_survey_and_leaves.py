"""Reading the leaves of a partition that the survey has not finished."""

import pytest

from respkv.simulation.checks.copies import check_trees
from tests.simulation.scene import Scene


@pytest.mark.slow
def test_reading_the_leaves_of_an_unread_partition_does_not_count_its_rows_twice():
    scene = Scene(nodes=1, directives={"maxmemory": "2000"}, memtable_bytes=1 << 10, rows_before_serving=0)
    assert set(scene.ask(0, *(f"SET k{number} v" for number in range(200)))) == {b"OK"}
    scene.run(2.0)
    scene.process(0).kill()
    scene.process(0).start()
    local = scene.node(0).local

    def read_all(partition):
        yield from local.read(partition, 0, 1 << local.store.trees.leaf_bits)
        return b""

    assert len(local.store.residency.unread) > 1
    local.operations.start(read_all(min(local.store.residency.unread)))
    scene.wait_for_rest()
    assert list(check_trees(scene.world)) == []
