"""The rows of `tools/benchmark.py --overload` work at a tiny scale."""

from __future__ import annotations

import signal
from xml.etree import ElementTree

import pytest

from tools.benchmarks.overload import floods, table
from tools.cluster.harness import ROOT, free_ports

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release, pytest.mark.stock("valkey-9")]

ROWS = {"lines": "lines", "floods": "floods-set", "goodput": "goodput-hset", "recovery": "recovery-jobs"}


def figures_of(group, name, folder, **options):
    rows, heads = table.GROUPS[group]
    tiny = {"rounds": 1, "scale": 0.02, "sizes": [3], "baseline": None, "plot": None} | options
    figures = list(rows[name](table.Options(**tiny), folder))
    assert {1 + len(figure.measured) for figure in figures if not isinstance(figure.measured, str)} <= {len(heads)}
    return figures


@pytest.fixture(autouse=True)
def one_kind_of_database(monkeypatch):
    monkeypatch.setattr(table, "KINDS", {2: table.KINDS[2]})


@pytest.mark.parametrize(("group", "name"), ROWS.items())
def test_row_judges_respkv(group, name, tmp_path):
    assert any(figure.goal for figure in figures_of(group, name, tmp_path))


@pytest.mark.parametrize("group", ["floods", "goodput", "recovery"])
def test_a_row_reports_a_crash_and_goes_on(group, tmp_path, monkeypatch):
    monkeypatch.setattr(table, "KINDS", {0: "distributed"})
    capacity = floods.Flooder.capacity

    def crash_afterwards(flooder, *arguments, **options):
        found = capacity(flooder, *arguments, **options)
        flooder.system.nodes[-1].signal(signal.SIGKILL)
        return found

    monkeypatch.setattr(floods.Flooder, "capacity", crash_afterwards)
    assert [(figure.measured, figure.is_met) for figure in figures_of(group, f"{group}-set", tmp_path)] == [
        ("respkv: a server has crashed", False),
        ("Valkey: a server has crashed", None),
    ]


def test_a_quiet_client_that_cannot_connect_counts_an_error():
    with floods.quiet_client() as ask_quietly:
        assert ask_quietly(free_ports(1), ["PING"], 0.1).result()["PING"].errors_count == 1


def test_a_capacity_is_never_zero(tmp_path):
    options = table.Options(rounds=1, scale=0.02, sizes=[3], baseline=None, plot=None)
    with options.running(table.OURS, tmp_path) as system:
        assert table.Flooder(system, table.LOADS["set"], database=0).capacity(0.0001).rate > 0


def test_the_curve_is_drawn_for_each_system(tmp_path):
    figures_of("curve", "curve", tmp_path, plot=tmp_path / "plot.svg")
    lines = ElementTree.parse(tmp_path / "plot.svg").findall("{*}polyline")
    assert [len(line.get("points").split()) for line in lines] == [len(table.OFFERED)] * 4


@pytest.mark.skipif(not (ROOT / ".venv").exists(), reason="a baseline runs in the .venv of its checkout")
def test_usual_loads_are_compared_with_a_baseline(tmp_path):
    assert len(figures_of("usual", "usual", tmp_path, baseline=ROOT)) == 2 * len(table.LOADS)
