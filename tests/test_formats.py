"""Features have names, and only formats have numbers."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from respkv import formats
from respkv.simulation.linearizable.linearizable_scenario import draw_linearizable
from respkv.simulation.mixed.mixed_scenario import draw_mixed
from respkv.simulation.seeds import draw

PACKAGE = Path(__file__).parent.parent / "respkv"
MAY_COMPARE = {
    "formats.py",
    "cluster/upgrades.py",
    # The ring: it names the format in use, is marked in its file, admits members, and is shown when it changes.
    "placement/ring.py",
    "placement/decoding.py",
    "cluster/state.py",
    "node/startup.py",
    "node/membership/founding.py",
    "node/membership/joining.py",
    "node/membership/newcomers.py",
    "cli/console/events.py",
    # An archive has formats of its own.
    "backup/archive/layout.py",
    # The handshake, and the simulator's processes and links, which act like those of earlier releases.
    "transport/handshake.py",
    "server/links.py",
    "simulation/network.py",
    "simulation/process.py",
    "simulation/scenario.py",
}
MENTION = re.compile(r"formats\.|\.format\b|_format\b|\.in_use|\.newest\b")
"""Parsing the other files would take seconds."""
NUMBER = re.compile(r"(.*[._])?(format|FORMAT|in_use|newest_formats|upgrades\.newest)|formats\.(BASE|NEWEST)")


def is_number(node: ast.AST) -> bool:
    """Return whether an expression has the number of a format. Other functions than these may return anything."""
    if isinstance(node, ast.Call):
        return ast.unparse(node.func) in {"int", "min", "max"} and any(map(is_number, node.args))
    if isinstance(node, ast.Name | ast.Attribute):
        return NUMBER.fullmatch(ast.unparse(node)) is not None
    return any(map(is_number, ast.iter_child_nodes(node)))


def compares(source: str) -> bool:
    for node in ast.walk(ast.parse(source)):
        is_comparison = isinstance(node, ast.Compare) or (
            isinstance(node, ast.Call) and ast.unparse(node.func) in {"min", "max"}
        )
        if is_comparison and is_number(node):
            return True
    return False


@pytest.mark.slow
def test_only_the_ring_the_handshake_and_the_switch_compare_formats() -> None:
    sources = {path.relative_to(PACKAGE).as_posix(): path.read_text() for path in PACKAGE.rglob("*.py")}
    found = {name for name, text in sources.items() if MENTION.search(text) and compares(text)}
    assert found == MAY_COMPARE, "declare a feature in formats.py, and ask `Upgrades` or `Feature.is_in`"


@pytest.mark.parametrize("line", ["a.upgrades.in_use >= 6", "number < formats.FOLDS.format", "ring.format in {4, 5}"])
def test_a_comparison_is_found(line: str) -> None:
    assert compares(line)


def test_each_format_after_the_base_is_there_for_a_feature() -> None:
    numbers = [feature.format for feature in formats.FEATURES]
    assert numbers == sorted(numbers)
    assert set(numbers) == {number for number in formats.FORMATS if number > formats.BASE}


@pytest.mark.slow_cases
@pytest.mark.parametrize("draw_scenario", [draw, draw_linearizable, draw_mixed])
def test_seeds_run_before_during_and_after_the_switch_to_the_newest_format(draw_scenario) -> None:
    drawn = {(scenario.first_format, scenario.newest_format) for scenario in map(draw_scenario, range(100))}
    previous, newest = formats.NEWEST - 1, formats.NEWEST
    assert drawn >= {(previous, previous), (previous, newest), (newest, newest)}
