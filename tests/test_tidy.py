"""Check rules for which there is no linter: sizes, names, which code may wait, and who writes to a keyspace."""

from __future__ import annotations

import ast
import tomllib
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.keyspace_writes import keyspace_writes
from tests.support.sources import statements

ROOT = Path(__file__).parent.parent
FILES = sorted(
    path
    for folder in ("respkv", "tools", "tests")
    for path in (ROOT / folder).rglob("*")
    if path.suffix in {".py", ".sh", ""}
)
SOURCES = [path for path in FILES if path.is_file()]
PYTHON = [path for path in SOURCES if path.suffix == ".py"]
FUNCTION_LINES_MAX = 60
LONG_FUNCTIONS = ["respkv/engine/client.py: __init__", "respkv/node/clients/session.py: _begin_each"]
"""The fields of a connection, and the loop of the plain GET and SET, in which a call would cost as much as they do."""
BANNED_NAMES = {"util", "utils", "common", "helper", "helpers", "manager", "managers", "misc"}


class Function(NamedTuple):
    name: str
    lines: int
    is_async: bool


class Content(NamedTuple):
    """What the rules ask about a file."""

    docstring: str
    functions: list[Function]
    task_starts: list[int]
    """The lines that start tasks."""
    keyspace_writes: list[str]
    """The fields of keyspaces that it changes."""
    late_fields: list[str]
    """The fields that it declares without a value."""


def relative(path: Path) -> str:
    return str(path.relative_to(ROOT))


def may_not_write_keyspaces(path: Path) -> bool:
    return path.is_relative_to(ROOT / "respkv") and not path.is_relative_to(ROOT / "respkv" / "keyspace")


def late_fields(module: ast.Module) -> list[str]:
    """Return the fields that a class with an `__init__` declares without a value, and does not set there."""
    found: list[str] = []
    for owner in [node for node in statements(module) if isinstance(node, ast.ClassDef)]:
        bare = [
            node.target
            for node in statements(owner)
            if isinstance(node, ast.AnnAssign)
            and node.value is None
            and (isinstance(node.target, ast.Attribute) or node in owner.body)
        ]
        for init in owner.body if bare else ():
            if isinstance(init, ast.FunctionDef) and init.name == "__init__":
                targets = [node for node in ast.walk(init) if isinstance(node, ast.Attribute) and node not in bare]
                assigned = {node.attr for node in targets if isinstance(node.ctx, ast.Store)}
                names = [ast.unparse(node).removeprefix("self.") for node in bare]
                found += [f"{owner.name}.{name}" for name in names if name not in assigned]
    return found


@cache
def content_of(path: Path) -> Content:
    """Parse a file. That takes seconds for all of them, so no test does it again."""
    text = path.read_text()
    module = ast.parse(text)
    writes = keyspace_writes(module) if may_not_write_keyspaces(path) else []
    content = Content(ast.get_docstring(module) or "", [], [], writes, late_fields(module))
    for node in ast.walk(module) if "start_soon" in text else statements(module):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            lines = (node.end_lineno or 0) - node.lineno + 1
            content.functions.append(Function(node.name, lines, isinstance(node, ast.AsyncFunctionDef)))
        elif isinstance(node, ast.Attribute) and node.attr == "start_soon":
            content.task_starts.append(node.lineno)
    return content


@cache
def pure_modules() -> list[str]:
    """Return the modules that the import contract calls pure."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    contract = next(each for each in project["tool"]["importlinter"]["contracts"] if each["id"] == "pure")
    return [name.removesuffix(".**") for name in contract["source_modules"]]


def is_shell(path: Path) -> bool:
    """Return whether a file may wait: only `server` and `cli` may, except for modules that the contract calls pure."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return parts[:2] in {("respkv", "server"), ("respkv", "cli")} and ".".join(parts) not in pure_modules()


SERVER = [path for path in PYTHON if path.is_relative_to(ROOT / "respkv" / "server")]
MACHINES = [path for path in PYTHON if path.is_relative_to(ROOT / "respkv") and not is_shell(path)]


def test_files_that_call_themselves_pure_are_in_the_contract() -> None:
    claims = {path for path in SERVER if "Pure." in content_of(path).docstring}
    assert [relative(path) for path in claims if is_shell(path)] == [], (
        "add it to the contract `pure` in pyproject.toml"
    )


def test_functions_are_short() -> None:
    too_long = [
        f"{relative(path)}: {function.name}"
        for path in PYTHON
        for function in content_of(path).functions
        if function.lines > FUNCTION_LINES_MAX
    ]
    assert too_long == LONG_FUNCTIONS


def test_file_names_say_what_is_inside() -> None:
    words = {
        path: {word for part in path.relative_to(ROOT).with_suffix("").parts for word in part.split("_")}
        for path in PYTHON
    }
    assert [relative(path) for path, found in words.items() if found & BANNED_NAMES] == []


def test_only_server_and_cli_wait_and_start_tasks() -> None:
    waiting = [
        f"{relative(path)}: {function.name}"
        for path in MACHINES
        for function in content_of(path).functions
        if function.is_async
    ]
    assert waiting == []
    assert [f"{relative(path)}:{line}" for path in MACHINES for line in content_of(path).task_starts] == []


def test_fields_have_a_value_from_the_start() -> None:
    # mypy takes such a field for set, so it cannot see a task that reads it too early.
    sources = [path for path in PYTHON if path.is_relative_to(ROOT / "respkv")]
    late = [f"{relative(path)}: {field}" for path in sources for field in content_of(path).late_fields]
    assert late == [], "pass it to the constructor, or begin with an empty value"


@pytest.mark.parametrize(
    ("body", "fields"),
    [
        ("def __init__(self):\n  self.table: Table", ["A.table"]),
        ("table: Table\n def __init__(self): pass", ["A.table"]),
        ("table: Table\n def __init__(self): self.table = Table()", []),
        ("def __init__(self):\n  local: int\n  self.table: Table | None = None", []),
        ("field_of_a_dataclass: int", []),
    ],
)
def test_late_fields_are_found(body: str, fields: list[str]) -> None:
    assert late_fields(ast.parse(f"class A:\n {body}")) == fields


def test_only_the_keyspace_writes_its_fields() -> None:
    writes = [f"{relative(path)}: {field}" for path in PYTHON for field in content_of(path).keyspace_writes]
    assert writes == [], "call a method of `Keyspace`, or add one"


@pytest.mark.parametrize(
    ("source", "fields"),
    [
        ("db.resp = 3", ["resp"]),
        ("job.events, self._keyspace.events = self._keyspace.events, []", ["events"]),
        ("used = context.executor.keyspace.asked = []", ["asked"]),
        ("db.unions.unsent_bytes += 1; db.events[1:] = []; del db.pairs[-2:]", ["unions", "events", "pairs"]),
        ("self._db.events.append(event)", ["events"]),
        ("def run(keys: Keyspace):\n if keys: keys.prefix = b''", ["prefix"]),
        ("copies = scratch.db; copies.no_touch = True", ["no_touch"]),
        ("self.keyspace = db; job.resp = db.resp; db.add_event(event); scripts_in(db).caller = b''", []),
    ],
)
def test_writes_to_a_keyspace_are_found(source: str, fields: list[str]) -> None:
    assert keyspace_writes(ast.parse(source)) == fields
