"""Check the layout: each package has a map in its `__init__.py`, and the tests mirror the packages."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest

from tests.support.sources import statements

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "respkv"
PACKAGES = sorted(path for path in PACKAGE.iterdir() if path.is_dir() and any(path.glob("*.py")))
FOLDERS = sorted({path.parent for path in PACKAGE.rglob("*.py")} - {PACKAGE})
"""The packages and their subfolders."""
# Tests with real processes, which belong to no single package.
WHOLE_CLUSTER_TESTS = {"processes", "libraries", "upgrades"}
TOP = {
    "pyproject.toml",
    "respkv",
    "tests",
    "conf",
    "docs",
    "README.md",
    "tools",
    ".ci",
    "LICENSE",
    "CHANGELOG.md",
    ".gitignore",
    ".python-version",
}


def package_name(package: Path) -> str:
    return package.relative_to(PACKAGE).as_posix()


@pytest.fixture(scope="module")
def project() -> dict[str, Any]:
    return tomllib.loads((ROOT / "pyproject.toml").read_text())


@pytest.mark.parametrize("package", FOLDERS, ids=package_name)
def test_init_file_holds_the_map_and_nothing_else(package: Path) -> None:
    module = ast.parse((package / "__init__.py").read_text())
    assert ast.get_docstring(module), f"{package.name}/__init__.py has no docstring"
    beyond = [
        node for node in module.body[1:] if not (isinstance(node, ast.ImportFrom) and node.module == "__future__")
    ]
    assert not beyond, f"{package.name}/__init__.py holds more than its docstring"


@pytest.mark.parametrize("package", FOLDERS, ids=package_name)
def test_map_names_each_file_and_subfolder_of_the_package(package: Path) -> None:
    docstring = ast.get_docstring(ast.parse((package / "__init__.py").read_text())) or ""
    named = set(re.findall(r"`([a-z0-9_]+)(?:/\w*)?`", docstring))
    files = {path.stem for path in package.glob("*.py") if path.stem != "__init__"}
    files |= {folder.name for folder in FOLDERS if folder.parent == package}
    assert files <= named, f"the map of {package.name} lacks {sorted(files - named)}"


def test_top_map_names_each_package() -> None:
    docstring = ast.get_docstring(ast.parse((PACKAGE / "__init__.py").read_text())) or ""
    named = set(re.findall(r"`([a-z_]+)`", docstring))
    modules = {path.stem for path in PACKAGE.glob("*.py") if not path.stem.startswith("__")}
    assert {package.name for package in PACKAGES} | modules <= named


def test_package_holds_its_version_and_nothing_else() -> None:
    body = ast.parse((PACKAGE / "__init__.py").read_text()).body
    targets = [ast.unparse(node.targets[0]) for node in body if isinstance(node, ast.Assign)]
    assert targets == ["__version__"]
    kinds = {type(node) for node in body}
    assert kinds <= {ast.Expr, ast.Assign, ast.ImportFrom}


@pytest.mark.parametrize("package", PACKAGES, ids=package_name)
def test_package_has_tests(package: Path) -> None:
    assert list((ROOT / "tests" / package.name).rglob("test_*.py")), f"tests/{package.name} holds no tests"


def test_folders_of_tests_are_named_after_packages() -> None:
    folders = {path.parent.relative_to(ROOT / "tests").parts[0] for path in (ROOT / "tests").glob("*/**/test_*.py")}
    assert folders - WHOLE_CLUSTER_TESTS <= {package.name for package in PACKAGES}


def imported_by(path: Path) -> set[str]:
    """Return the full names of what a file imports."""
    names = set()
    for node in statements(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names |= {f"{node.module}.{alias.name}" for alias in node.names}
    return names


def importers(pattern: str, *folders: str, hint: str = "tests") -> set[str]:
    """Return the files of these folders that import a name that matches.

    Parsing is slow, so it skips the files without a match of `hint`, which any such import must contain.
    """
    return {
        path.relative_to(ROOT).as_posix()
        for folder in folders
        for path in (ROOT / folder).rglob("*.py")
        if re.search(hint, path.read_text()) and any(re.match(pattern, name) for name in imported_by(path))
    }


def test_only_the_planted_bugs_import_test_files() -> None:
    """What several test files need belongs in `tests/support`."""
    found = importers(r"tests\.(\w+\.)*test_", "tests", hint=r"test_(?<!def test_)")
    assert found == {"tests/simulation/planted.py"}


def test_only_the_tool_for_planted_bugs_imports_tests() -> None:
    assert importers(r"tests\b", "respkv", "tools") == {"tools/simulate.py"}


def test_each_package_has_a_layer(project: dict[str, Any]) -> None:
    contract = project["tool"]["importlinter"]["contracts"][0]
    names = {name for layer in contract["layers"] for name in re.findall(r"[a-z]+", layer)}
    assert {package.name for package in PACKAGES} <= names


def test_top_folder_holds_only_known_files() -> None:
    ignored = {line.rstrip("/") for line in (ROOT / ".gitignore").read_text().splitlines()}
    found = {path.name for path in ROOT.iterdir()} - ignored - {".git"}
    assert found <= TOP


def test_version_is_written_in_one_place(project: dict[str, Any]) -> None:
    assert "version" not in project["project"]
    assert project["project"]["dynamic"] == ["version"]
