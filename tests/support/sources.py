"""Walks through parsed files, for the tests that check rules about code."""

from __future__ import annotations

import ast
from collections.abc import Iterator

BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements at any depth. `ast.walk` also visits all expressions, which takes ten times as long."""
    for block in BLOCKS:
        for statement in getattr(node, block, ()):
            yield statement
            yield from statements(statement)
