"""Whole clusters with one gray failure: who leads meanwhile, and that no result is given twice."""

from __future__ import annotations

import pytest

from respkv.node.membership.probation import PROBATION_MIN_S
from respkv.simulation.gray_scenario import EARLIER_FORMAT, PROMISES, gray_scenario
from respkv.simulation.verdict import play
from respkv.transport import frames
from tests.simulation.scene import Scene, both_ways

DELAY_S = 0.005


def strict_scene(**fields):
    """Messages take a fixed time, so that a test can act between two of them."""
    return Scene(directives={"sloppy-quorum": "no"}, delay_s=(DELAY_S, DELAY_S), look_s=0.02, **fields)


def unfit(scene, index):
    return {scene.world.index_of[node] for node in scene.node(index).membership.fitness.unfit}


def hang_until_unfit(scene):
    scene.process(0).stop(10.0)
    scene.wait_until(lambda: unfit(scene, 1) == unfit(scene, 2) == {0}, within_s=1.0, step_s=0.01)


def increments(scene, key, indexes, *, rounds):
    """Send INCR to several nodes at once, again and again, and return the numbers that they reply."""
    readers = []
    for _ in range(rounds):
        readers += [scene.send(index, f"INCR {key}") for index in indexes]
        scene.run(DELAY_S)
    scene.wait_until(lambda: not any(reader.waiting for reader in readers), within_s=3.0, step_s=0.1)
    return [reader.replies[0] for reader in readers if isinstance(reader.replies[0], int)]


@pytest.mark.slow_cases
@pytest.mark.parametrize("fault", sorted(PROMISES))
def test_healthy_nodes_serve_during_a_fault(fault):
    regions = ("eu", "eu", "eu", "us", "us") if fault == "split-regions" else ()
    assert play(gray_scenario(fault, regions=regions, nodes=len(regions) or 3)).violations == []


@pytest.mark.slow
def test_no_verdict_counts_beside_an_earlier_release():
    assert play(gray_scenario("hang", first_format=EARLIER_FORMAT, has_earlier_release=True)).violations == []


@pytest.mark.slow
def test_a_dead_connection_is_dialled_again():
    scene = strict_scene()
    links, peer = scene.process(1).links, scene.process(0).me
    dead = links[peer]
    scene.world.network.black_hole((1, 0))
    scene.wait_until(lambda: links.get(peer, dead) is not dead, within_s=3.5, step_s=0.1)


@pytest.mark.slow
def test_one_complaint_moves_nothing():
    scene = strict_scene()
    scene.world.network.reset(scene.process(1), scene.process(0))
    scene.run(1.5)
    assert [node.membership.fitness.failovers_total for _, node in scene.world.nodes()] == [0, 0, 0]


@pytest.mark.slow
def test_the_complaints_of_a_node_that_is_cut_off_do_not_count():
    scene = strict_scene(nodes=5)
    scene.cut(*both_ways(0, 1, 2, 3))
    scene.run(2.0)
    before = unfit(scene, 4)
    scene.world.network.reset(scene.process(4), scene.process(1))
    scene.run(0.5)
    assert unfit(scene, 4) == before == {0}


@pytest.mark.slow
def test_a_former_leader_does_not_give_the_result_of_the_new_one():
    scene = strict_scene()
    key = scene.key_of(primary=0)
    assert scene.ask(0, f"INCR {key}") == [1]
    scene.run(0.1)
    former = scene.send(0, f"INCR {key}")
    # The answers to its version check arrive while it hangs.
    scene.run(DELAY_S)
    hang_until_unfit(scene)
    assert scene.ask(1, f"INCR {key}") == [2]
    scene.process(0).go_on()
    scene.wait_until(lambda: not former.waiting, within_s=3.0, step_s=0.1)
    assert former.replies != [2]


@pytest.mark.slow
def test_a_node_tells_all_peers_of_a_verdict_in_the_turn_in_which_it_learns_of_it():
    scene = strict_scene(nodes=5)
    told = []

    def on_turn(departures):
        if unfit(scene, 1) and not told:
            sent = [(peer, kind) for peer, frame in departures.frames for kind, _, _ in frames.messages(frame)]
            told.append({scene.world.index_of[peer] for peer, kind in sent if kind == frames.GOSSIP})

    scene.process(1).on_turn = on_turn
    scene.process(0).stop(3.0)
    scene.wait_until(lambda: told, within_s=3.0, step_s=0.1)
    assert told == [{0, 2, 3, 4}]


@pytest.mark.slow
def test_a_closed_link_does_not_make_a_second_leader():
    scene = strict_scene()
    key = scene.key_of(primary=0)
    second = scene.replicas(key, "")[1]
    scene.world.network.block([(second, 0)], refuses=True)
    scene.run(2 * DELAY_S)
    results = increments(scene, key, (0, second), rounds=25)
    assert len(set(results)) == len(results) >= 25


@pytest.mark.slow
def test_a_relapse_doubles_the_probation():
    scene = strict_scene()
    for probation_s in (PROBATION_MIN_S, 2 * PROBATION_MIN_S):
        hang_until_unfit(scene)
        scene.process(0).go_on()
        scene.run(probation_s - 0.5)
        assert unfit(scene, 1) == {0}
        scene.wait_until(lambda: not unfit(scene, 1), within_s=3.0, step_s=0.1)


@pytest.mark.slow
def test_a_node_takes_its_keys_back_in_order_after_its_probation():
    scene = strict_scene()
    key = scene.key_of(primary=0)
    hang_until_unfit(scene)
    scene.process(0).go_on()
    scene.wait_until(lambda: unfit(scene, 0), within_s=1.0, step_s=0.1)
    scene.wait_until(lambda: not unfit(scene, 0), within_s=2 * PROBATION_MIN_S, step_s=DELAY_S / 5)
    assert sorted(increments(scene, key, (0, 1, 2), rounds=5)) == list(range(1, 16))
