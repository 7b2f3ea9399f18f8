"""To which region a node belongs."""

from __future__ import annotations

import pytest

from tests.simulation.scene import Scene


def regions(scene, index=0):
    ring = scene.node(index).cluster.ring
    return [ring.region_of(process.me) for process in scene.world.processes if process.me in ring.places]


def restart(scene, index, region):
    process = scene.process(index)
    process.kill()
    process.region = region
    process.start()
    scene.run(5)


@pytest.mark.slow
def test_the_default_region_is_named_once():
    scene = Scene(nodes=3)
    scene.ask(0, "SET k v")
    restart(scene, 1, "eu")
    assert regions(scene) == ["eu"] * 3
    restart(scene, 2, "us")
    assert regions(scene) == ["eu"] * 3
    assert any("region is eu, not us as the file says" in line for _, line in scene.world.trace.lines)
    assert scene.ask(2, "GET k") == [b"v"]


def test_a_node_without_a_region_joins_the_only_one():
    scene = Scene(regions="eu eu eu", newcomers=1)
    scene.process(2).region = ""
    scene.process(2).start()
    scene.wait_until(lambda: regions(scene) == ["eu"] * 3)


@pytest.mark.slow
def test_a_node_without_a_region_is_refused_if_there_are_several():
    scene = Scene(regions="eu us us", newcomers=1)
    scene.process(2).region = ""
    scene.process(2).start()
    scene.run(5)
    assert sorted(regions(scene)) == ["eu", "us"]
    assert "the cluster has the regions eu, us: set the directive region" in scene.node(2).joining.problem()


@pytest.mark.slow
def test_a_second_region_switches_the_format():
    scene = Scene(nodes=3, newcomers=1, first_format=4)
    scene.process(2).region = "us"
    scene.process(2).start()
    scene.wait_until(lambda: regions(scene) == ["default", "default", "us"])
    assert scene.node(0).cluster.ring.format == 5


@pytest.mark.slow
def test_more_than_sixteen_copies_are_refused():
    scene = Scene(regions="a " * 9 + "b " * 9, ring_size=32)
    assert "would hold 18 copies" in str(scene.ask(0, "CONFIG SET replication-factor 9"))
    assert scene.ask(0, "CONFIG SET replication-factor 8") == [b"OK"]


@pytest.mark.slow
def test_two_regions_that_have_removed_each_other_say_so_and_can_be_united():
    scene = Scene(regions="eu eu us us")
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(15)
    for index, other in ((0, "us"), (2, "eu")):
        assert scene.ask(index, f"RESPKV RECOVER WITHOUT {other}", f"SADD k {index}") == [b"OK", 1]
    scene.run(15)
    scene.mend(*scene.around("us"), breaks=True)
    scene.run(10)
    assert all(b"the cluster is split" in scene.ask(index, "RESPKV STATUS")[0] for index in range(4))
    assert any("the cluster is split" in line for _, line in scene.world.trace.lines)
    assert scene.ask(0, "RESPKV REBALANCE") == [b"OK"]
    scene.wait_until(lambda: scene.ask(0, "SCARD k") == [2])
    assert not any(node.live.why_split() for _, node in scene.world.nodes())


@pytest.mark.slow
@pytest.mark.parametrize("region", ["default", "us"])
def test_only_a_newcomer_of_another_region_needs_members_that_know_regions(region):
    newcomer = Scene(nodes=2, newcomers=1).process(1)
    newcomer.region = region
    newcomer.start()
    assert newcomer.node.regions.joining.needs_support() == (region == "us")
