"""Compare the manual's page of errors with the code."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from tools.generate_readme import ROOT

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
    return [path.read_text() for path in paths if {"cli", "simulation"}.isdisjoint(path.relative_to(ROOT).parts)]


def first_column_of_errors() -> str:
    return "".join(re.findall(r"^\|([^|]+)\|", (ROOT / "docs/errors.md").read_text(), re.MULTILINE))


def test_the_page_of_errors_has_exactly_the_words_that_clients_can_get() -> None:
    raised = {word for source in sources() for word in error_words(ast.parse(source))}
    assert set(re.findall(r"`-([A-Z]+)`", first_column_of_errors())) == raised - ONLY_BETWEEN_NODES


def test_the_texts_on_the_page_of_errors_are_those_of_the_code() -> None:
    code = "".join(sources())
    quoted = [text for text in re.findall(r"`([^`]+)`", first_column_of_errors()) if " " in text]
    # The code fills in numbers and the name of a region, so only the words after the last of them can be found.
    assert quoted
    assert [text for text in quoted if re.split(r"\d|\bus\b", text)[-1] not in code] == []
