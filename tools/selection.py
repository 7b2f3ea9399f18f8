"""Find the tests that guard a source file, for `tools/test PATH`. `python -m tools.selection PATH...` lists them.

These are the test files that were measured to run its lines (see `guards.py`), those that import it, those with a
similar name, and those whose planted bugs patch it. A file that was not measured, because it is new or has no
functions, also gets the tests of the files that import it, or else those of its package.
Files are parsed and never imported, because importing all tests takes a long time.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TESTS = ROOT / "tests"
PLANTED = TESTS / "simulation" / "planted.py"
GUARDS_FILE = ROOT / "tools" / "guards.txt"
"""Each line has a path below `respkv`, and then paths below `tests`, all without `test_` and `.py`."""
OPTIONS_WITH_VALUES = {"-k", "-m", "-c", "-p", "--basetemp", "--deselect", "--ignore", "--ignore-glob", "--rootdir"}
"""Options of pytest whose value can look like a path to test."""
PATCH_LEN = 3
"""A patch is a tuple: a class or module, a name in it, and the replacement."""


class SelectionError(Exception):
    """No test is known to guard a path."""


def imports_of(tree: ast.Module) -> dict[str, str]:
    """Return the full name of everything that a file imports, by its name in that file."""
    names: dict[str, str] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            names |= {alias.asname or alias.name: prefix + alias.name for alias in node.names}
    return names


@cache
def file_of(name: str) -> Path | None:
    """Return the file of this project that has a module, or something in a module."""
    path = ROOT.joinpath(*name.split("."))
    return next((file for each in (path, path.parent) if (file := Path(f"{each}.py")).is_file()), None)


@cache
def _test_files() -> dict[Path, str]:
    """Return the text of each test file."""
    return {test: test.read_text() for test in TESTS.rglob("test_*.py")}


def _imports(text: str, source: Path) -> bool:
    """Return whether a text imports a file. Parsing is slow, so only texts that name it are parsed."""
    package = ".".join(source.relative_to(ROOT).parent.parts)
    is_named = f"{package}.{source.stem}" in text or (f"from {package} import" in text and source.stem in text)
    return is_named and source in map(file_of, imports_of(ast.parse(text)).values())


@cache
def _words(path: Path) -> str:
    """Return the name of a file without plural endings, and with each word between underscores."""
    return "".join(f"_{word.removesuffix('s')}" for word in path.stem.split("_")) + "_"


def _is_named_alike(test: Path, source: Path) -> bool:
    """Return whether a test file has the name of a source file, or contains it and tests the same package."""
    if _words(test) == "_test" + _words(source):
        return True
    return _words(source) in _words(test) and test.relative_to(TESTS).parts[0] in source.relative_to(ROOT).parts


def _patched_names(function: ast.FunctionDef, functions: dict[str, ast.FunctionDef]) -> Iterator[str]:
    """Yield the classes and modules in the patches of a function, and of the other `functions` that it uses."""
    others = {name: other for name, other in functions.items() if other is not function}
    for node in ast.walk(function):
        if isinstance(node, ast.Tuple) and len(node.elts) == PATCH_LEN:
            yield ast.unparse(node.elts[0]).partition(".")[0]
        elif isinstance(node, ast.Name) and node.id in others:
            yield from _patched_names(others[node.id], others)
        elif isinstance(node, ast.Call) and ast.unparse(node.func) in others:
            # The other function may patch its argument.
            yield from map(ast.unparse, node.args)


@cache
def patched_files() -> dict[str, set[Path | None]]:
    """Return the files that each planted bug patches."""
    patched = {}
    for path in (PLANTED.parent / "bugs").glob("*.py"):
        tree = ast.parse(path.read_text())
        imports = imports_of(tree)
        functions = {node.name: node for node in tree.body if isinstance(node, ast.FunctionDef)}
        for function in functions.values():
            for decorator in function.decorator_list:
                match decorator:
                    case ast.Call(func=ast.Name(id="bug"), args=[ast.Constant(value=str(bug))]):
                        names = imports.keys() & _patched_names(function, functions)
                        patched[bug] = {file_of(imports[name]) for name in names}
                    case _:
                        pass
    return patched


@cache
def scenes() -> dict[str, list[str]]:
    """Return the files of the tests that `SCENES` names for each planted bug."""
    tree = ast.parse(PLANTED.read_text())
    files = {name: file_of(full) for name, full in imports_of(tree).items()}
    table = next(
        node.value for node in tree.body if isinstance(node, ast.AnnAssign) and ast.unparse(node.target) == "SCENES"
    )
    assert isinstance(table, ast.Dict)
    return {
        ast.literal_eval(bug): [
            str(file.relative_to(ROOT))
            for node in ast.walk(scene)
            if isinstance(node, ast.Attribute)
            and node.attr.startswith("test_")
            and (file := files.get(ast.unparse(node.value)))
        ]
        for bug, scene in zip(table.keys, table.values, strict=True)
        if bug is not None
    }


@cache
def measured_guards() -> dict[str, list[str]]:
    """Return the test files of `GUARDS_FILE` by source file. Those that no longer exist are left out."""
    guards = {}
    for source, *names in (line.split() for line in GUARDS_FILE.read_text().splitlines() if line.strip()):
        tests = [Path("tests", name).with_name(f"test_{Path(name).name}.py") for name in names]
        guards[f"respkv/{source.removesuffix(':')}.py"] = [str(test) for test in tests if ROOT / test in _test_files()]
    return guards


def guards_of(source: Path) -> set[str]:
    """Return the test files that guard a source file."""
    found = {
        str(test.relative_to(ROOT))
        for test, text in _test_files().items()
        if _is_named_alike(test, source) or _imports(text, source)
    }
    found.update(measured_guards().get(str(source.relative_to(ROOT)), ()))
    return found.union(*(tests for bug, tests in scenes().items() if source in patched_files().get(bug, ())))


def _indirect_guards_of(source: Path) -> set[str]:
    package = source.relative_to(ROOT).parts[:-1]
    if package[:1] != ("respkv",) or source.suffix != ".py":
        return set()
    users = [file for file in (ROOT / "respkv").rglob("*.py") if _imports(file.read_text(), source)]
    folders = [TESTS.joinpath(*package[1:end]) for end in range(len(package), 1, -1)]
    nearest = [str(folder.relative_to(ROOT)) for folder in folders if folder.is_dir()][:1]
    return {test for user in users for test in guards_of(user)} or set(nearest)


def tests_for(argument: str) -> set[str]:
    """Return the tests for a path. Raises SelectionError if there are none."""
    path = (ROOT / argument.partition("::")[0]).resolve()
    if path == ROOT:
        return {argument}
    if path.is_relative_to(TESTS) and (path.is_dir() or path.name.startswith("test_")):
        return {argument}
    found = {test for source in (path.rglob("*.py") if path.is_dir() else [path]) for test in guards_of(source)}
    if not measured_guards().get(str(path.relative_to(ROOT))):
        found |= _indirect_guards_of(path)
    if not found:
        raise SelectionError(
            f"no tests found for {argument}: no test file imports it or has a similar name, and no planted bug with a "
            "scene patches it. Name a test file instead"
        )
    return found


def select(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split arguments into the tests for their paths, and all others. Raises SelectionError."""
    tests: set[str] = set()
    others = []
    for previous, argument in zip(["", *arguments], arguments, strict=False):
        name = argument.partition("::")[0]
        if name and not name.startswith("-") and previous not in OPTIONS_WITH_VALUES and _is_in_project(name):
            tests |= tests_for(argument)
        else:
            others.append(argument)
    return sorted(test for test in tests if "::" not in test or test.partition("::")[0] not in tests), others


def _is_in_project(name: str) -> bool:
    path = (ROOT / name).resolve()
    return path.is_relative_to(ROOT) and path.exists()


if __name__ == "__main__":
    try:
        selected, unknown = select(sys.argv[1:])
    except SelectionError as error:
        sys.exit(str(error))
    if unknown or not selected:
        sys.exit(f"expected paths in the project, but got: {' '.join(unknown) or 'nothing'}")
    print("\n".join(selected))
