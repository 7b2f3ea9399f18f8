"""Compare the manual's pages of errors, commands and INFO with the code."""

from __future__ import annotations

import ast
import functools
import inspect
import re
from collections.abc import Iterator

import pytest

from respkv.engine.spec import Command
from respkv.engine.table import all_entries
from respkv.errors import Outcome
from tests.simulation.scene import Scene
from tests.upgrades.offers import VARYING, listed
from tools.generate_readme import ROOT, info_fields

ONLY_BETWEEN_NODES = {"NOTYET"}


def error_words(tree: ast.AST) -> Iterator[str]:
    """The `code` of classes and calls, and the first word of replies that are written as bytes."""
    for node in ast.walk(tree):
        match node:
            case (
                ast.Assign(targets=[ast.Name(id="code")], value=ast.Constant(value=str(word)))
                | ast.keyword(arg="code", value=ast.Constant(value=str(word)))
            ):
                yield word
            case ast.Constant(value=bytes(reply)):
                yield from re.findall(r"^-([A-Z]{3,}) ", reply.decode("latin-1"))


def sources() -> list[str]:
    """The code of a node."""
    paths = (ROOT / "respkv").rglob("*.py")
    others = {"cli", "client", "copying", "children", "simulation"}
    return [path.read_text() for path in paths if others.isdisjoint(path.relative_to(ROOT).parts)]


def with_outcomes(code: str) -> str:
    """Write out the words that an `Outcome` adds to the texts of errors."""
    code = re.sub(r'"(.*)",\s+outcome=Outcome\.(\w+)', lambda found: Outcome[found[2]].template.format(found[1]), code)
    return re.sub(r"\{Outcome\.(\w+)\.phrase\}", lambda found: Outcome[found[1]].phrase, code)


def first_column_of_errors() -> str:
    return "".join(re.findall(r"^\|([^|]+)\|", (ROOT / "docs/reference/errors.md").read_text(), re.MULTILINE))


@pytest.mark.slow
def test_the_page_of_errors_has_exactly_the_words_that_clients_can_get() -> None:
    likely = [source for source in sources() if re.search(r'code ?= ?"|b"-[A-Z]', source)]  # parsing all takes seconds
    raised = {word for source in likely for word in error_words(ast.parse(source))}
    assert set(re.findall(r"`-([A-Za-z]+)`", first_column_of_errors())) == raised - ONLY_BETWEEN_NODES


def test_the_texts_on_the_page_of_errors_are_those_of_the_code() -> None:
    code = with_outcomes("".join(sources()))
    quoted = [text for text in re.findall(r"`([^`]+)`", first_column_of_errors()) if " " in text]
    # The code fills in numbers and the name of a region, so only the words after the last of them can be found.
    assert quoted
    assert [text for text in quoted if re.split(r"\d|\bus\b", text)[-1] not in code] == []


@functools.cache
def functions_in(module: str) -> list[ast.FunctionDef]:
    tree = ast.parse((ROOT / f"{module.replace('.', '/')}.py").read_text())
    return [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]


def only_raises(command: Command) -> bool:
    """Whether its handler never returns. Containers and commands that run on a leader are answered elsewhere."""
    if command.subcommands or command.run is not None:
        return False
    handler = inspect.unwrap(command.handler)
    functions = [node for node in functions_in(handler.__module__) if node.name == handler.__name__]
    assert functions, command.name
    return not any(isinstance(node, ast.Return) for function in functions for node in ast.walk(function))


def test_commands_that_only_return_an_error_are_declared_as_unsupported() -> None:
    assert [command.name for command in all_entries() if command.unsupported != only_raises(command)] == []


@pytest.mark.quick
def test_each_own_field_of_info_has_one_line_and_each_line_a_field() -> None:
    # The tests of upgrades compare this list with real nodes. Those have one region, so simulated ones add the rest.
    shown = {line.split()[2] for line in listed() if re.match(r"info \w+ respkv_", line)}
    (reply,) = Scene(regions="eu us").ask(0, "INFO everything")
    assert isinstance(reply, bytes)
    for name in re.findall(r"^respkv_\w+", reply.decode(), re.MULTILINE):
        general = name
        for pattern, replacement in (VARYING | {r"(?<=region_)us$": "NAME"}).items():
            general = re.sub(pattern, replacement, general)
        shown.add(general)
    assert [name for name, _ in info_fields()] == sorted(shown), (
        "write `# INFO name: Meaning.` where a field is defined"
    )
