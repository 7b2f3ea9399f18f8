"""Several regions add entries to one stream."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from respkv.datatypes.types.entry_ids import NO_ID, REPLICAS_MAX, first_range, new_id
from tests.simulation.scene import Scene


def read(scene: Scene, index: int) -> list[bytes]:
    reply: Any = scene.ask(index, "XREADGROUP GROUP g c NOACK STREAMS log >")[0]
    return [entry_id for entry_id, _ in reply[0][1]] if reply else []


@pytest.mark.slow
def test_two_regions_never_make_the_same_id() -> None:
    scene = Scene(regions="eu us us us")
    scene.cut(*scene.around("us"))
    ids = scene.ask(0, "XADD log 5-* from eu") + scene.ask(1, "XADD log 5-* from us")
    first = scene.replicas("log", "us")[0]
    scene.process(first).kill()
    scene.run(5)
    ids += scene.ask(0, "XADD log 6-* from eu") + scene.ask(first % 3 + 1, "XADD log 6-* from us")
    scene.process(first).start()
    scene.mend(*scene.around("us"))
    scene.run(5)
    scene.wait_for_rest()
    assert len(set(ids)) == 4
    assert scene.ask(0, "XLEN log") == scene.ask(1, "XLEN log") == [4]


@pytest.mark.slow
def test_the_ids_of_a_region_do_not_depend_on_the_ring() -> None:
    """So they also differ while the regions use different rings."""
    assert len({first_range("us", regions) for regions in (["eu", "us"], ["us", "eu"], ["ap", "eu", "us"])}) == 1
    many = [f"region{number}" for number in range(200)]
    places = [first_range(name, many) + place for name in many for place in range(REPLICAS_MAX)]
    last_id = new_id(NO_ID, 5, replica=places[1000])
    assert last_id is not None
    assert len({new_id(last_id, 5, replica=place) for place in places}) == len(places)


@pytest.mark.slow
def test_a_group_gets_each_late_entry_once_while_its_leader_stops_and_dies() -> None:
    scene = Scene(regions="eu eu eu us")
    leader, _, client = scene.replicas("log", "eu")
    added = scene.ask(client, "XGROUP CREATE log g 0 MKSTREAM", *["XADD log * f v"] * 300)[1:]
    delivered: list[bytes] = []
    process = scene.process(leader)
    for fault in (partial(process.terminate, restart_after_s=1), process.kill, process.start, None):
        for _ in range(20):
            added += scene.ask(3, "XADD log * from us") + scene.ask(client, "XADD log * from eu")
            delivered += read(scene, client)
            scene.run(0.01)
        if fault is not None:
            fault()
        scene.run(6)
    delivered += read(scene, client)
    assert delivered != sorted(delivered)
    assert sorted(delivered) == sorted(added)


def test_blocked_consumers_of_two_regions_do_not_keep_each_other_busy() -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, "XGROUP CREATE log g 0 MKSTREAM", "XADD log * f v")
    scene.run(1)
    assert len(read(scene, 0) + read(scene, 1)) == 2
    waiting = [scene.send(index, f"XREADGROUP GROUP g c{index} BLOCK 0 STREAMS log >") for index in (0, 1)]
    scene.run(1)
    version = scene.node(0).store.get(b"log")
    scene.run(3)
    assert scene.node(0).store.get(b"log") == version
    scene.ask(1, "XADD log * f v")
    scene.run(1)
    assert any(each.replies[0] for each in waiting)
