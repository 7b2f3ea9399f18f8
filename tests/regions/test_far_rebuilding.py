"""Long absences and lost data with several regions."""

from __future__ import annotations

import pytest

from respkv.config.shared_config import marked_nodes
from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene

BRIEF = {"max-downtime": "5"}
KEYS = [f"k{number}" for number in range(100)]
VALUE = "v" * 1000


def write(scene: Scene, index: int) -> None:
    assert scene.ask(index, *(f"SET {key} {VALUE}" for key in KEYS)) == [b"OK"] * len(KEYS)


def held_by(scene: Scene, index: int) -> int:
    return sum(bool(held_record(scene.process(index), key.encode())) for key in KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("regions", ["eu eu eu eu us us us", "eu us", "eu eu eu us"])
def test_a_long_cut_makes_no_region_outdated(regions: str) -> None:
    scene = Scene(regions=regions, directives=BRIEF)
    last = scene.indexes("us")[-1]
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(20.0)
    write(scene, last)
    assert not marked_nodes(scene.node(0).cluster.config)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_for_rest()
    assert scene.world.wipes() == []
    assert scene.ask(0, f"EXISTS {' '.join(KEYS)}") == [len(KEYS)]


@pytest.mark.slow
@pytest.mark.parametrize("regions", ["eu eu eu eu us us us", "eu eu eu us"])
def test_a_region_that_restarts_during_a_long_cut_serves_its_clients(regions: str) -> None:
    scene = Scene(regions=regions, directives=BRIEF)
    scene.cut(*scene.around("us"), breaks=True)
    scene.kill_region("us")
    scene.run(10.0)
    scene.start_region("us")
    scene.run(5.0)
    write(scene, scene.indexes("us")[0])


@pytest.mark.slow
def test_a_node_that_is_away_for_too_long_is_rebuilt_from_its_own_region() -> None:
    scene = Scene(regions="eu eu eu us us us", directives=BRIEF)
    write(scene, 0)
    scene.run(1.0)
    scene.process(5).kill()
    scene.wait_until(lambda: marked_nodes(scene.node(0).cluster.config))
    scene.process(5).start()
    scene.wait_until(lambda: scene.process(5).wipes)
    scene.wait_for_rest()
    assert held_by(scene, 5) == len(KEYS)
    assert scene.node(5).coordinator.statistics.copied_bytes_total < 2.1 * len(KEYS) * len(VALUE)


@pytest.mark.slow
def test_copies_in_other_regions_do_not_allow_to_discard_a_node() -> None:
    scene = Scene(regions="eu eu eu us")
    (reply,) = scene.ask(0, f"RESPKV REBUILD {scene.process(3).me}")
    assert "only 0 other complete replicas in its region" in str(reply)


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["emptied", "damaged", "wiped"])
def test_the_only_node_of_a_region_gets_its_data_back_from_another_one(loss: str) -> None:
    scene = Scene(regions="eu eu eu us", directives={"anti-entropy-interval": "0"})
    write(scene, 3)
    scene.ask(3, "SADD large " + " ".join(map(str, range(700))))
    scene.run(2.0)
    scene.process(3).kill(**{loss: True})
    scene.world.network.wide_bytes.clear()
    scene.process(3).start()
    scene.run(1.0)
    scene.wait_until(lambda: not scene.world.unrest(), within_s=120.0)
    assert scene.ask(3, f"EXISTS {' '.join(KEYS)}", "SCARD large") == [len(KEYS), 700]
    assert scene.differences() == []
