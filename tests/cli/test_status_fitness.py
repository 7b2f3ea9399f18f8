"""What `respkv status`, the console, the metrics and Sentinel's replies say about nodes that do not work well."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from respkv.cli.console.events import Events
from respkv.cli.console.exposition import exposition
from respkv.cli.console.verdict import judge
from respkv.cli.console.views import Picture
from respkv.cli.fitness_warnings import fitness_warnings
from respkv.cli.next_restart import _problem_of
from respkv.commands.cluster.reports import Cluster, Node, Problem, Status
from tests.simulation.scene import Scene, both_ways

SLOW = Problem(kind="slow", text="it answers b late")


def status_with(**fields):
    """Return three nodes, of which `a` has these fields."""
    first, *others = (Node(id=name, name=name, host=name, port=1, cluster_port=2, state="up") for name in "abc")
    return Status(Cluster(n=3, r=2, w=2, sloppy="yes", epoch=1, agreed="3/3"), [replace(first, **fields), *others])


def lines_of(status):
    return [line.plain for line in fitness_warnings(status)]


def lines_at(scene, index):
    return lines_of(msgspec.json.decode(scene.ask(index, "RESPKV STATUS")[0], type=Status))


def test_the_cause_the_effect_and_what_to_check_are_shown_everywhere():
    status = status_with(unfit=True, problem=SLOW)
    assert lines_of(status) == [
        "[WARN] a is unfit to lead: it answers b late. Its keys are led by their fit replicas. "
        "Check its CPU load, swapping and packet loss"
    ]
    verdict = judge(Picture(status, {}), [])
    assert (verdict.level, verdict.headline) == ("warning", "a is unfit to lead. No database has keys.")
    assert b'respkv_node_problem{kind="slow",node="a:1"} 1' in exposition(status.nodes, {})
    events = Events()
    for each in (status_with(), status, status, status_with()):
        events.compare(0, each, {})
    assert [each.text for each in events.recent] == ["a is unfit to lead: it answers b late", "a is fit to lead again"]


def test_a_probation_is_no_warning_and_a_kind_of_a_later_release_is_one():
    assert lines_of(status_with(unfit=True, problem=Problem(kind="probation", text="t")))[0].startswith("[INFO] a ")
    assert lines_of(status_with(unfit=True, problem=Problem(kind="later", text="t")))[0].endswith("See its log")


def test_an_ignored_clock_is_not_said_to_harm_commands():
    status = status_with(problem=Problem(kind="clock_ignored", text="it ignores its clock"))
    assert lines_of(status) == [
        "[WARN] a has a problem: it ignores its clock. It serves with the time of the cluster. "
        "Check the time synchronization of its machine"
    ]
    verdict = judge(Picture(status, {}), [])
    assert (verdict.level, verdict.headline) == ("warning", "All 3 nodes are up. No database has keys.")


def test_a_fault_delays_a_rolling_restart_and_a_probation_does_not():
    assert _problem_of(status_with(unfit=True, problem=SLOW).nodes[0]) == "has a problem: it answers b late"
    assert _problem_of(status_with(unfit=True, problem=Problem(kind="probation", text="t")).nodes[0]) == ""


@pytest.mark.slow
def test_a_broken_link_is_named_and_clients_are_sent_to_the_new_leader():
    scene = Scene(nodes=3)
    first = scene.world.primaries_of(0)[0].index
    second, third = (first + 1) % 3, (first + 2) % 3
    scene.cut(*both_ways(first, second))
    scene.run(2.0)
    lines = lines_at(scene, third)
    assert {line.partition(" is unfit to lead: it does not answer ")[0] for line in lines} == {
        f"[WARN] {scene.process(index).me[:8]}" for index in (first, second)
    }
    leader = scene.process(third).me.encode()
    for index in range(3):
        master, slots = scene.ask(index, "SENTINEL MASTER db0", "CLUSTER SLOTS")
        assert master[master.index(b"runid") + 1] == leader
        assert {each[2][2] for each in slots} == {leader}
    scene.mend(*both_ways(first, second))
    scene.wait_for_rest()
    assert lines_at(scene, third) == []
    scene.process(first).kill(power_lost=False)
    scene.run(2.0)
    assert lines_at(scene, third) == []


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [{"nodes": 2}, {"nodes": 3, "newest_format": 7, "first_format": 7}])
def test_a_broken_link_is_named_where_no_verdict_is_possible(scenario):
    scene = Scene(**scenario)
    scene.cut((0, 1))
    scene.run(1.8)
    lines = lines_at(scene, scenario["nodes"] - 1)
    start = f"[WARN] {scene.process(0).me[:8]} has a problem: it does not answer {scene.process(1).me[:8]}. It has not"
    assert any(line.startswith(start) for line in lines), lines
