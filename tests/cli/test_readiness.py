from __future__ import annotations

import socket

import pytest

from respkv.cli.readiness import View, disagreement, problem_among
from respkv.client.connection import Address
from respkv.client.replies import pairs_of, why_not_ready


@pytest.mark.parametrize(
    ("view", "problem"),
    [
        (View(5, 4, "ok"), ""),
        (View(1, 1, "ok"), "knows 1 of 5 nodes"),
        (View(5, 3, "ok"), "sees 3 of 4 nodes up and complete"),
        (View(5, 4, "fail"), "says cluster_state:fail"),
    ],
)
def test_a_node_is_ready_when_it_knows_all_members_and_sees_the_running_ones(view: View, problem: str) -> None:
    assert disagreement(view, [View(5, 4, "ok")] * 3 + [view]) == problem


def test_a_running_node_that_was_forgotten_holds_nobody_up() -> None:
    assert disagreement(View(4, 4, "ok"), [View(4, 4, "ok")] * 5) == ""


def test_members_that_run_elsewhere_hold_nobody_up() -> None:
    assert disagreement(View(3, 3, "ok"), [View(3, 3, "ok")] * 2) == ""


def test_the_fields_of_info() -> None:
    assert pairs_of(b"# respkv\r\nrespkv_nodes_counting:5\r\n") == {"respkv_nodes_counting": "5"}


def test_a_node_that_does_not_run_is_not_ready() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = Address("127.0.0.1", unused.getsockname()[1])
        assert problem_among([address]) == (address, "does not answer yet")


@pytest.mark.parametrize(
    ("assigned", "served", "counting", "rebuilding", "reason"),
    [
        (16384, 16384, 5, 0, ""),
        (16384, 16384, 2, 0, ""),
        (16384, 9000, 3, 0, ""),
        (16384, 4000, 2, 0, "12384 of 16384 slots have no quorum, and 2 of 5 nodes count"),
        (16384, 0, 4, 0, "16384 of 16384 slots have no quorum, and 4 of 5 nodes count"),
        (16384, 16384, 4, 1, "this node is being rebuilt from the other replicas"),
        (0, 0, 0, 1, "this node belongs to no cluster"),
    ],
)
def test_a_node_is_ready_for_clients_if_it_serves_all_keys_or_what_the_majority_can(
    assigned: int, served: int, counting: int, rebuilding: int, reason: str
) -> None:
    fields = {"cluster_known_nodes": 5, "cluster_slots_assigned": assigned, "cluster_slots_ok": served}
    fields |= {"respkv_nodes_counting": counting, "respkv_rebuilding": rebuilding}
    assert why_not_ready({name: str(value) for name, value in fields.items()}) == reason


def test_a_node_says_that_its_region_has_no_data():
    fields = {"cluster_known_nodes": 5, "cluster_slots_assigned": 16384, "cluster_slots_ok": 0}
    fields |= {"respkv_nodes_counting": 5, "respkv_rebuilding": 0, "respkv_region": "us", "respkv_n": 0}
    fields |= {"respkv_near_nodes": 3, "respkv_near_nodes_counting": 3}
    assert why_not_ready({name: str(value) for name, value in fields.items()}).startswith("region us has no copy")


@pytest.mark.parametrize(("near", "in_all", "is_ready"), [(3, 3, True), (2, 7, False)])
def test_only_the_own_region_decides_whether_a_node_is_ready(near, in_all, is_ready):
    fields = {"cluster_known_nodes": 10, "cluster_slots_assigned": 16384, "cluster_slots_ok": 9000}
    fields |= {"respkv_nodes_counting": in_all, "respkv_rebuilding": 0}
    fields |= {"respkv_near_nodes": 5, "respkv_near_nodes_counting": near}
    assert (why_not_ready({name: str(value) for name, value in fields.items()}) == "") == is_ready


@pytest.mark.parametrize(("counting", "is_ready"), [(4, True), (3, False)])
def test_the_majority_of_nodes_stays_ready_although_all_shards_lack_theirs(*, counting: int, is_ready: bool) -> None:
    fields = {"cluster_known_nodes": "6", "cluster_slots_assigned": "16384", "cluster_slots_ok": "0"}
    fields |= {"respkv_nodes_counting": str(counting), "respkv_rebuilding": "0", "respkv_shards": "1"}
    assert (not why_not_ready(fields)) == is_ready
