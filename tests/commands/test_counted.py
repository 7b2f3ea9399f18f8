"""What a node says about its memory and its keys, if they came from its disk or from another node."""

from __future__ import annotations

import re
from typing import cast

import pytest

from respkv import formats
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow
VALUE = "v" * 40
NUMBERS = range(400)
LARGE = {
    "hash": [f"HSET k {' '.join(f'f{number} {VALUE}' for number in NUMBERS)}"],
    "set": [f"SADD k {' '.join(f'{number}{VALUE}' for number in NUMBERS)}"],
    "sorted set": [f"ZADD k {' '.join(f'{number} {number}{VALUE}' for number in NUMBERS)}"],
    "list": [f"RPUSH k {' '.join([VALUE] * len(NUMBERS))}"],
    "stream": [f"XADD k * f {VALUE}" for _ in NUMBERS],
    "document": ["JSON.SET k $ {}", *(f'JSON.SET k $.f{number} "{VALUE}"' for number in NUMBERS)],
    "filter": ["BF.RESERVE k 0.01 1000000", f"BF.MADD k {' '.join(map(str, range(4000)))}"],
}


def assert_counted(scene: Scene, index: int, key: bytes = b"k") -> None:
    elements = scene.node(index).store.elements
    assert elements.is_divided(key)
    counted, parts = elements.size(key), elements.view()[key].parts.values()
    units = [unit for part in parts for each in part.directories() for unit in each.units_in_memory()]
    assert counted > sum(unit.memory_bytes() for unit in units if not unit.is_stored)
    assert elements.cache.used_bytes >= sum(unit.memory_bytes() for unit in units if unit.is_stored)
    elements.measure_all()
    assert elements.size(key) == counted
    if not elements.stored.is_paging:
        assert elements.large_bytes >= counted > elements.view()[key].packed_bytes()


@pytest.fixture(params=[formats.PAGES.format - 1, formats.PAGES.format])
def first_format(request) -> int:
    return request.param


@pytest.mark.parametrize("source", ["log", "tables"])
@pytest.mark.parametrize("kind", LARGE)
def test_a_large_collection_is_counted_right_after_a_start(kind: str, source: str, first_format: int) -> None:
    scene = Scene(nodes=1, first_format=first_format)
    scene.ask(0, *LARGE[kind])
    if source == "tables":
        scene.node(0).freeze_soon()
    scene.run(2.0)
    scene.process(0).kill()
    scene.process(0).start()
    assert_counted(scene, 0)


@pytest.mark.parametrize("command", ["COPY k other", "RENAME k other", "SUNIONSTORE other k"])
def test_a_large_collection_that_one_command_makes_is_counted_at_once(command: str, first_format: int) -> None:
    scene = Scene(nodes=2, first_format=first_format)
    scene.ask(0, *LARGE["set"], command)
    scene.wait_until(lambda: all(node.store.get(b"other") for _, node in scene.world.nodes()), step_s=0.01)
    assert_counted(scene, 0, b"other")
    assert_counted(scene, 1, b"other")


def test_a_large_collection_is_counted_when_a_newcomer_has_copied_it(first_format: int) -> None:
    scene = Scene(nodes=2, newcomers=1, first_format=first_format)
    scene.ask(0, *LARGE["hash"])
    scene.process(1).start()
    elements = scene.node(1).store.elements
    scene.wait_until(lambda: elements.is_divided(b"k"), step_s=0.01)
    assert elements.bytes > 256 * len(VALUE)
    assert_counted(scene, 1)


def keyspace(scene: Scene) -> list[int]:
    """Return `keys`, `expires` and `subexpiry`."""
    info = cast("bytes", scene.ask(0, "INFO keyspace")[0])
    return [int(number) for number in re.findall(rb"(?:keys|expires|subexpiry)=(\d+)", info)]


def test_info_counts_the_expiries_of_keys_that_are_only_on_disk() -> None:
    scene = Scene(nodes=1, directives={"maxmemory": "20kb"}, rows_before_serving=0)
    scene.ask(0, *(f"SET k{number} v EX 9999" for number in range(300)), *(f"SET p{each} v" for each in range(50)))
    for number in range(40):
        scene.ask(0, f"HSET h{number} a 1 b 2", f"HEXPIRE h{number} 9999 FIELDS 1 a", f"SET s{number} v EX 8")
    scene.node(0).freeze_soon()
    scene.run(2.0)
    assert sum(map(len, scene.node(0).store.key_counts.volatile)) < 150
    assert keyspace(scene) == [430, 340, 40]
    scene.ask(0, *(f"PERSIST k{number}" for number in range(100)), "DEL k100 h0", "GET k101", "EXPIRE p0 9999")
    scene.run(12.0)
    assert keyspace(scene) == [388, 200, 39]
    scene.process(0).kill()
    scene.process(0).start()
    scene.wait_for_rest()
    scene.wait_until(lambda: not scene.node(0).store.residency.unread)
    # The log brings back the keys that had expired, and they expire again.
    scene.wait_until(lambda: keyspace(scene) == [388, 200, 39], within_s=10.0)
    scene.ask(0, "SELECT 1", "SET other v", "SELECT 0", "FLUSHDB", "SET k v EX 9999")
    scene.run(2.0)
    assert keyspace(scene)[:3] == [1, 1, 0]


@pytest.mark.parametrize("nodes", [3, 5])
def test_each_node_reports_one_that_lacks_writes_whose_hints_were_dropped(nodes: int) -> None:
    """A script that restarts one node after the other relies on `nodes_behind`."""
    scene = Scene(nodes=nodes, directives={"max-hints-size": "2kb"})
    scene.process(2).kill()
    scene.run(5.0)
    scene.ask(0, *(f"SET k{number} v" for number in range(600)))
    scene.run(2.0)
    scene.process(2).start()
    misleading_count = 0
    for _ in range(600):
        scene.run(0.1)
        infos = [cast("bytes", scene.ask(index, "INFO everything")[0]) for index in range(nodes)]
        if all(b"respkv_nodes_counting:%d\r" % nodes in info for info in infos):
            if not scene.differences() and all(b"respkv_nodes_behind:0\r" in info for info in infos):
                break
            if scene.differences():
                assert all(b"respkv_nodes_behind:1\r" in info for info in infos)
                misleading_count += b"respkv_hints_outstanding:0\r" in infos[0]
    else:
        pytest.fail("the node stays behind")
    assert misleading_count
