"""`tools/benchmark.py --more-nodes` works at a tiny scale, and judges the growth of a cost by the kind of client."""

from __future__ import annotations

import pytest

from tools.benchmarks import more_nodes


@pytest.mark.slow
@pytest.mark.release
def test_every_load_is_measured_and_plotted():
    costs = more_nodes.measure([3, 4], rounds=1, scale=0.01)
    assert [len(figure.measured) for figure in more_nodes.figures(costs)] == [3] * 7
    assert all(found[0] > 0 for by_size in costs.values() for found in by_size.values())
    assert more_nodes.plot(costs).count("<polyline") == 6


def test_goals_depend_on_the_client():
    grown = {"3": [100.0], "64": [150.0]}
    costs = {"SET, cluster": grown, "SET, plain": grown, "idle": {"3": [1.0], "64": [6.0]}}
    assert [figure.is_met for figure in more_nodes.figures(costs)] == [False, True, False]
