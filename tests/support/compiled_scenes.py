"""A plugin of pytest that selects the scenes, so that CI can play them with compiled code in half of the time.

A scene is a test of whole nodes under virtual time. Compiled code cannot be patched or subclassed, and ignores a
replaced constant without an error. So a test that uses `monkeypatch`, or has the marker `sources`, is never selected.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from respkv.compilation import load_compiled

ONLY, WITHOUT = "only", "without"
CLUSTERS = {
    "respkv.simulation.verdict",
    "tests.simulation.scene",
    "tests.simulation.sharded",
    "tests.support.harness",
    "tests.support.script",
    "tests.support.simulated_node",
}
"""A file has scenes if it imports one of these modules, and none of `NEED_SOURCES`."""
NEED_SOURCES = {
    "gc",
    "tracemalloc",
    "tests.coordinator.lab",
    "tests.simulation.ballot_scene",
    "tests.simulation.planted",
    "tests.support.keyspace_alone",
    "tests.support.leaders",
}
"""These modules patch, subclass or inspect the code of a node."""
_IMPORTED = re.compile(r"^(?:from|import) ([\w.]+)", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--compiled-scenes", choices=[ONLY, WITHOUT], help="run only the scenes, compiled, or the rest")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """`conftest.py` imports modules that have a compiled form, so this has to come first."""
    if early_config.known_args_namespace.compiled_scenes == ONLY:
        load_compiled()


@cache
def _has_scenes(path: Path) -> bool:
    imported = set(_IMPORTED.findall(path.read_text()))
    return bool(imported & CLUSTERS) and not imported & NEED_SOURCES


def _is_scene(item: pytest.Item) -> bool:
    needs_sources = "monkeypatch" in item.fixturenames or item.get_closest_marker("sources")
    return _has_scenes(item.path) and not needs_sources and not item.get_closest_marker("cluster")


@pytest.hookimpl(wrapper=True)
def pytest_collect_file(file_path: Path, parent: pytest.Collector) -> Iterator[None]:
    """Import no other test file beside compiled code, because it may subclass that."""
    collectors = yield
    is_compiled = parent.config.getoption("compiled_scenes") == ONLY
    return [] if collectors and is_compiled and not _has_scenes(file_path) else collectors


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if choice := config.getoption("compiled_scenes"):
        items[:] = [item for item in items if _is_scene(item) == (choice == ONLY)]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Fail a compiled scene that patches without the fixture, because its patch may have no effect."""
    if item.config.getoption("compiled_scenes") != ONLY:
        return (yield)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            pytest.MonkeyPatch, "setattr", lambda *_, **__: pytest.fail("this test needs the marker `sources`")
        )
        return (yield)
