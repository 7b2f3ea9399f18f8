"""A plugin of pytest that selects the scenes, so that CI can play them with compiled code in half of the time.

A scene is a test of whole nodes under virtual time. Compiled code cannot be patched or subclassed, and ignores a
replaced `Final` constant without an error. So a test is not selected if it has the marker `sources`, or if it uses
`monkeypatch` for anything but the other constants of a module.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from respkv.compilation import load_compiled, source_path

ONLY, WITHOUT = "only", "without"
ROOT = Path(__file__).parents[2]
CLUSTERS = {"respkv.simulation.verdict", "respkv.simulation.world", "tests.support.harness"}
"""A file has scenes if it or its support files import one of these modules, and none of `NEED_SOURCES`."""
NEED_SOURCES = {"gc", "tracemalloc", "tests.coordinator.lab", "tests.simulation.planted"}
"""These modules patch, subclass or inspect the code of a node."""
_IMPORTED = re.compile(r"^(?:from|import) ([\w.]+)", re.MULTILINE)
_TEST = re.compile(r"^(?:async )?def (test_\w+)\(.*\n(?:[ )].*\n|\n)*", re.MULTILINE)
_PATCH = re.compile(r"""\.(?:set|del)attr\((?:(\w+), "(\w+)"|"([\w.]+)\.(\w+)")?""")
"""Its groups are a variable and the name of an attribute, or the full name of a module and that of an attribute."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--compiled-scenes", choices=[ONLY, WITHOUT], help="run only the scenes, compiled, or the rest")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """`conftest.py` imports modules that have a compiled form, so this has to come first."""
    if early_config.known_args_namespace.compiled_scenes == ONLY:
        load_compiled()


@cache
def _imports(path: Path) -> set[str]:
    """Return the modules that a file imports, also through other files of the tests."""
    names = set(_IMPORTED.findall(path.read_text())) if path.suffix == ".py" and path.is_file() else set()
    return names.union(
        *(_imports(ROOT / f"{name.replace('.', '/')}.py") for name in names if name.startswith("tests."))
    )


@cache
def _has_scenes(path: Path) -> bool:
    if not _imports(path) & CLUSTERS or _imports(path) & NEED_SOURCES:
        return False
    return "\npytestmark = pytest.mark.sources\n" not in path.read_text()


def _is_replaceable(module: str, name: str) -> bool:
    """Return whether a module of respkv defines a constant without `Final`. Compiled code looks it up each time."""
    if not (module.startswith("respkv.") and name.isupper() and source_path(module).is_file()):
        return False
    return bool(re.search(rf"^(\w+, )*{name}(, \w+)* = ", source_path(module).read_text(), re.MULTILINE))


def _patches_code(item: pytest.Function) -> bool:
    """Look at the text of the test, and at all that is not a test in its file."""
    text = _TEST.sub(lambda test: test[0] * (test[1] == item.originalname), item.path.read_text())
    return not all(
        _is_replaceable(module or getattr(vars(item.module).get(variable), "__name__", ""), name or name_in_module)
        for variable, name, module, name_in_module in _PATCH.findall(text)
    )


def _is_scene(item: pytest.Function) -> bool:
    if not _has_scenes(item.path) or any(map(item.get_closest_marker, ("sources", "cluster", "release"))):
        return False
    return "monkeypatch" not in item.fixturenames or not _patches_code(item)


class _FileWithoutScenes(pytest.File):
    def collect(self) -> list[pytest.Item]:
        return []


def pytest_configure(config: pytest.Config) -> None:
    """Replace a named test with its file if that has no scenes, or pytest would fail to find the test."""
    if config.getoption("compiled_scenes") == ONLY:
        files = {each: each.partition("::")[0] for each in config.args}
        config.args[:] = [each if _has_scenes(Path(file)) else file for each, file in files.items()]


@pytest.hookimpl(wrapper=True)
def pytest_collect_file(file_path: Path, parent: pytest.Collector) -> Iterator[None]:
    """Import no other test file beside compiled code, because it may subclass that."""
    collectors = yield
    is_compiled = parent.config.getoption("compiled_scenes") == ONLY
    if collectors and is_compiled and not _has_scenes(file_path):
        return [_FileWithoutScenes.from_parent(parent, path=file_path)]
    return collectors


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if choice := config.getoption("compiled_scenes"):
        chosen = {item: _is_scene(item) == (choice == ONLY) for item in items}
        config.hook.pytest_deselected(items=[item for item in items if not chosen[item]])
        items[:] = filter(chosen.get, items)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Fail a compiled scene if a patch may have no effect. `_patches_code` does not see those in other files."""
    if item.config.getoption("compiled_scenes") != ONLY:
        return (yield)
    replace = pytest.MonkeyPatch.setattr

    def replace_constant(self, target, *arguments, **options):
        names = target.rsplit(".", 1) if isinstance(target, str) else (getattr(target, "__name__", ""), arguments[0])
        if not _is_replaceable(*names):
            pytest.fail("this test needs the marker `sources`")
        replace(self, target, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pytest.MonkeyPatch, "setattr", replace_constant)
        return (yield)
