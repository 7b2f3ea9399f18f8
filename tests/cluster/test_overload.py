"""Clusters that are short of CPU time or large: the work and the verdicts do not grow with the number of nodes."""

from __future__ import annotations

import pytest

from respkv.cluster.detector import Symptom, load_s
from respkv.cluster.members import Member
from respkv.cluster.messages import Report
from respkv.simulation.overload import Overload
from tests.simulation.scene import Scene

LARGE = 12


def failovers(scene):
    return max(node.membership.fitness.failovers_total for _, node in scene.world.nodes())


def overloaded(nodes):
    scene = Scene(nodes=nodes, look_s=0.02)
    for process in scene.world.processes:
        process.set_overload(Overload(gap_s=0.05))
    scene.run(12.0)
    for process in scene.world.processes:
        process.set_overload(None)
    return scene


@pytest.mark.parametrize(
    ("delays_s", "expected_s"),
    [
        pytest.param([0.25], 0.0, id="one peer cannot excuse itself"),
        pytest.param([0.25, 0.01], 0.01, id="the quicker of two"),
        pytest.param([0.25, 0.2, *[0.06] * 40, *[0.0] * 21], 0.2, id="lucky peers hide no load"),
        pytest.param([*[0.25] * 22, *[0.001] * 41], 0.004, id="a slow zone is no load"),
    ],
)
def test_the_load_that_round_trips_show(delays_s, expected_s):
    assert load_s(delays_s) == pytest.approx(expected_s)


@pytest.mark.slow
def test_overload_causes_no_more_failovers_in_a_large_cluster():
    small, large = overloaded(3), overloaded(LARGE)
    assert failovers(large) <= failovers(small)
    large.wait_until(lambda: not large.world.unrest(), within_s=2.0, step_s=0.1)
    assert [large.ask(index, "INCR counter") for index in range(3)] == [[1], [2], [3]]


@pytest.mark.slow
def test_few_nodes_work_on_a_complaint():
    scene = Scene(nodes=7, look_s=0.02)
    victim, others = scene.process(0), [node.membership.fitness for _, node in scene.world.nodes()[1:]]
    scene.world.network.reset(scene.process(1), victim)
    witnesses = set()
    for _ in range(150):
        scene.run(0.01)
        witnesses.update(index for index, fitness in enumerate(others) if fitness.to_confirm())
    assert (len(witnesses), failovers(scene)) == (2, 0)

    victim.stop(10.0)
    scene.wait_until(lambda: all(fitness.unfit == {victim.me} for fitness in others), within_s=1.0, step_s=0.01)
    scene.run(0.1)
    judge, source, report = others[0], scene.process(2).me, others[1].report()
    members = {view.address.node: view for view in scene.node(1).membership.members(0.0)}
    for serial, (accused, is_urgent) in enumerate([(victim.me, False), (scene.process(3).me, True)], report.serial + 1):
        complaints = [(Member(members[accused].address).short_id, members[accused].generation, Symptom.SLOW.value)]
        assert judge.take_report(source, Report(report.generation, serial, complaints, report.terms, {})) is is_urgent
