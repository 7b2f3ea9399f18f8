"""What RESPKV STATUS and KEY report of several regions, and what the command line and the console make of it."""

import msgspec
import pytest

from respkv.cli import status as shown
from respkv.cli.console.views import joined
from respkv.cli.output import print_parts
from respkv.cli.status_warnings import warnings
from respkv.cluster.advice import IF_REGION_GONE
from respkv.commands.cluster.reports import Status, Whereabouts
from tests.simulation.scene import Scene

KEYS = 200


def status_of(scene, index):
    return msgspec.json.decode(scene.ask(index, "RESPKV STATUS")[0], type=Status)


def lines_of(capsys, *parts):
    print_parts(*parts)
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]


@pytest.mark.slow
def test_each_region_has_its_own_shares_copies_leaders_and_keys():
    scene = Scene(regions="eu eu eu eu us us")
    scene.ask(0, "CONFIG SET db2-consistency linearizable")
    scene.run(3)
    scene.ask(0, *(f"SET k{number} v" for number in range(KEYS)), "SELECT 1", "SET a 1", "SELECT 2", "SET b 1")
    scene.run(5)
    for index, region, n in ((1, "eu", 3), (5, "us", 2)):
        status = status_of(scene, index)
        region_of = {node.id: node.region for node in status.nodes}
        assert (status.cluster.region, status.cluster.n) == (region, n)
        assert [(each.name, each.nodes, each.up, each.copies, each.keys) for each in status.regions] == [
            ("eu", 4, 4, 3, KEYS + 2),
            ("us", 2, 2, 2, KEYS + 2),
        ]
        for name in ("eu", "us"):
            assert sum(node.owns_ratio for node in status.nodes if node.region == name) == pytest.approx(1)
        distributed, single_leader, linearizable = status.databases
        assert (distributed.keys, single_leader.keys, linearizable.keys) == (KEYS, 1, 1)
        assert region_of[single_leader.leader] == region != region_of[single_leader.far_leaders[0]]
        assert (len(single_leader.replicas), len(linearizable.replicas), linearizable.far_leaders) == (5, 5, [])
        assert warnings(status) == []
        for database, key in ((0, "k1"), (2, "b")):
            found = msgspec.json.decode(
                scene.ask(index, f"SELECT {database}", f"RESPKV KEY {key}")[1], type=Whereabouts
            )
            assert sorted((each.region, each.role, each.state) for each in found.replicas) == [
                *[("eu", "primary", "in step")] * 3,
                *[("us", "primary", "in step")] * 2,
            ]
            assert database or region_of[found.preference_list[0]] == region


@pytest.mark.slow
def test_a_region_that_is_away_is_named_with_its_lag_and_the_remedy(capsys):
    scene = Scene(regions="eu eu us us")
    scene.cut(*scene.around("us"))
    scene.ask(1, "SET here 1")
    scene.ask(2, "SET there 1")
    scene.run(15)
    status = status_of(scene, 0)
    eu, us = status.regions
    assert (eu.is_unreachable, us.is_unreachable, us.up, us.keys, us.lags_ms) == (False, True, 0, None, {})
    assert 12_000 < eu.lags_ms["us"] < 16_000
    _, titles, _, far, warning = lines_of(capsys, *shown.regions(status), *warnings(status))
    assert (titles, far) == ("Region Up Copies Keys Size Lag to eu Lag to us", "us 0/2 2 ? ? ? -")
    assert "no data moves and no tombstone is purged" in warning
    assert warning.endswith(f"Start it, or repair the network. {IF_REGION_GONE}")

    both = joined([status, status_of(scene, 3)]).status
    assert {node.state for node in both.nodes} == {"up"}
    assert sum(node.hints_held_for for node in both.nodes) == 2
    assert (both.regions[1].is_unreachable, both.regions[1].keys) == (True, 1)
    assert both.regions[1].lags_ms["eu"] > 12_000

    scene.mend(*scene.around("us"))
    scene.wait_until(lambda: [each.lags_ms for each in status_of(scene, 0).regions] == [{"us": 0}, {"eu": 0}])


@pytest.mark.slow
def test_a_node_that_is_down_is_explained_within_its_region():
    scene = Scene(regions="eu us us us us")
    scene.process(4).kill(power_lost=False)
    scene.run(10)
    status = status_of(scene, 0)
    assert (status.cluster.short_ratio, status.regions[1].short_ratio) == (0, 0.75)
    assert [line.plain for line in warnings(status)] == [
        "[WARN] 1 node down in us: writes for 75.0% of the ring are handed to fallback nodes (0 hints)"
    ]


def test_one_region_is_not_mentioned(capsys):
    status = status_of(Scene(nodes=2), 0)
    assert status.regions == shown.regions(status) == []
    headline, titles, *_ = lines_of(capsys, shown.headline(status), shown.table(status))
    assert "seen from" not in headline
    assert titles == "State Node Address Owns Load Keys Hints phi Uptime Release"


@pytest.mark.slow
def test_a_new_region_is_shown_as_changing_until_it_has_all_its_copies():
    """Between its two changes, the status showed a cluster at rest."""
    scene = Scene(regions="eu eu us us", newcomers=2)
    scene.start_region("us")
    scene.wait_until(lambda: status_of(scene, 0).regions, step_s=0.05)
    status = status_of(scene, 0)
    assert "[INFO] region us refuses clients until it has a copy of all data" in map(str, warnings(status))
    seen = set()
    while status.cluster.change or status.cluster.waits:
        seen.add(status.regions[1].copies)
        scene.run(0.1)
        status = status_of(scene, 0)
    assert (seen, status.regions[1].copies) == ({0, 1}, 2)


@pytest.mark.slow
def test_a_region_whose_loss_leaves_a_majority_is_told_to_leave():
    scene = Scene(regions="ap eu us")
    scene.kill_region("us")
    scene.run(10)
    assert warnings(status_of(scene, 0))[0].plain.endswith("respkv leave us")
    assert scene.ask(0, "RESPKV LEAVE us") == [b"OK"]
    scene.run(5)
    assert "It was told to leave" in warnings(status_of(scene, 0))[0].plain


@pytest.mark.slow
def test_a_minority_of_the_regions_is_not_advised_to_remove_the_others():
    scene = Scene(regions="eu us asia")
    scene.kill_region("us")
    scene.kill_region("asia")
    scene.run(10)
    status = status_of(scene, 0)
    assert [line.plain.endswith(IF_REGION_GONE) for line in warnings(status)] == [True, True]
    assert scene.ask(0, "RESPKV RECOVER WITHOUT us asia") == [b"OK"]


@pytest.mark.slow
def test_the_keys_of_a_region_are_not_overestimated_while_it_gets_its_copies():
    scene = Scene(regions="eu eu eu us us us", newcomers=3)
    scene.ask(0, *(f"SET k{number} v" for number in range(KEYS)))
    scene.start_region("us")
    seen = set()

    def has_copies():
        seen.update((each.copies, each.keys or 0) for each in status_of(scene, 0).regions if each.name == "us")
        return (3, KEYS) in seen

    scene.wait_until(has_copies, step_s=0.1)
    assert any(keys for copies, keys in seen if not copies)
    assert max(keys for _, keys in seen) == KEYS
