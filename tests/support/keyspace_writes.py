"""Finds the statements that change a field of a `Keyspace`.

Types are not inferred. An expression counts as a keyspace if it ends in one of the usual names, or in a name that the
same file annotates as a keyspace or assigns one to. A field's list that is changed under another name is not found.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

from tests.support.sources import statements

USUAL_NAMES = {"db", "_db", "keyspace", "_keyspace"}
CLASSES = {"Keyspace", "KeyChanges"}
MUTATORS = {"add", "append", "clear", "difference_update", "discard", "extend", "insert", "pop", "remove", "update"}


def keyspace_writes(module: ast.Module) -> list[str]:
    """Return the name of the field for each assignment, deletion or mutating call."""
    found = list(statements(module))
    names = set(USUAL_NAMES)
    for statement in found:
        if isinstance(statement, ast.FunctionDef):
            parameters = statement.args.args + statement.args.kwonlyargs
            names |= {each.arg for each in parameters if _last_name(each.annotation) in CLASSES}
        elif isinstance(statement, ast.Assign):
            value = statement.value
            if _last_name(value.func) in CLASSES if isinstance(value, ast.Call) else _last_name(value) in names:
                names |= {_last_name(target) for target in statement.targets} - {""}
    return [field for statement in found for target in _targets(statement) for field in _fields(target, names)]


def _last_name(node: ast.AST | None) -> str:
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""


def _targets(statement: ast.AST) -> list[ast.expr]:
    match statement:
        case ast.Assign(targets=targets) | ast.Delete(targets=targets):
            return targets
        case ast.AugAssign(target=target) | ast.AnnAssign(target=target) | ast.For(target=target):
            return [target]
        case ast.Expr(value=ast.Call(func=ast.Attribute(value=receiver, attr=method))) if method in MUTATORS:
            return [receiver]
    return []


def _fields(target: ast.expr, names: set[str]) -> Iterator[str]:
    if isinstance(target, ast.Tuple | ast.List):
        for each in target.elts:
            yield from _fields(each, names)
    elif isinstance(target, ast.Attribute) and _last_name(target.value) in names:
        yield target.attr
    elif isinstance(target, ast.Attribute | ast.Subscript | ast.Starred):
        yield from _fields(target.value, names)
