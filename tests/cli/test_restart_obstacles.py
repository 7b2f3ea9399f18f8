"""Which states of a node make `respkv ready --wait` hold back the next restart."""

from __future__ import annotations

import pytest

from respkv.cli.next_restart import _problem_of
from respkv.commands.cluster.reports import Node


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({}, ""),
        ({"state": "down"}, "is down"),
        ({"hints_held_for": 3}, "has yet to receive 3 hints"),
        ({"rebuilding": True}, "has yet to copy its data from the other replicas"),
    ],
)
def test_obstacle(fields: dict[str, object], problem: str) -> None:
    fields = {"state": "up", "hints_held_for": 0} | fields
    assert _problem_of(Node(id="a", name="a", host="127.0.0.1", port=1, cluster_port=2, **fields)) == problem
