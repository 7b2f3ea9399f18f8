from __future__ import annotations

import ast
import builtins
import importlib
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from respkv import compilation
from respkv.cli.compilation import compile_in_background, note_for_up, what_compiling_lacks
from tests.support.command_line import respkv

HOT = compilation.HOT
SLOTS = "respkv.placement.slots"


@pytest.fixture(autouse=True)
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing is compiled yet, and one module is hot."""
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(compilation, "HOT", (SLOTS,))


@pytest.mark.slow
def test_a_compiled_module_is_loaded(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert respkv("compile") == 0
    said = capsys.readouterr().err
    assert said.index(" 0 %  translating") < said.index("99 %  compiling C, 3 of 3 files") < said.index("compiled in")
    assert respkv("compile") == 0
    assert "already compiled" in capsys.readouterr().err
    program = f"""
import sys
from respkv import compilation
sys.prefix, compilation.HOT = {str(tmp_path)!r}, ({SLOTS!r},)
compilation.load_compiled()
from respkv.placement.slots import key_slot
print(compilation.describe(), key_slot(b"foo"))
"""
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True, env={"PYTHONPATH": "."}
    )
    assert run.stdout == "compiled 12182\n"


@pytest.mark.slow
def test_an_edit_of_any_module_makes_compiled_files_stale(tmp_path: Path) -> None:
    """Mypyc copies the constants of files that it does not compile, so an upgraded node ran old values."""
    copy = shutil.copytree(compilation.PACKAGE, tmp_path / "respkv", ignore=shutil.ignore_patterns("__pycache__"))
    (copy / ".#formats.py").symlink_to("the lock of an editor")
    folders = [compilation.compiled_folder(copy)]
    assert folders == [compilation.compiled_folder()]
    for name in ("placement/slots.py", "commands/shared/scan_options.py", "formats.py", "compilation.py", "new.py"):
        with (copy / name).open("a") as file:
            file.write("LIMIT: Final = 1\n")
        folders.append(compilation.compiled_folder(copy))
    assert len(set(folders)) == len(folders)


def install_version(name: str, monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
    (folder / f"{name}-9.9.9.dist-info").mkdir(parents=True)
    (folder / f"{name}-9.9.9.dist-info" / "METADATA").write_text(f"Name: {name}\nVersion: 9.9.9\n")
    monkeypatch.syspath_prepend(folder)


@pytest.mark.slow
def test_other_tools_compile_again_and_nodes_use_the_old_result_until_then(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    builds = []
    monkeypatch.setattr(compilation, "_build", lambda scratch, *, output, report: builds.append(output.mkdir()))
    monkeypatch.setenv("CC", sys.executable)
    assert (respkv("compile"), respkv("compile"), len(builds)) == (0, 0, 1)
    install_version("mypy", monkeypatch, tmp_path / "libraries")
    assert compilation.compiled_folder().is_dir()
    assert (respkv("compile"), respkv("compile"), len(builds)) == (0, 0, 2)
    monkeypatch.setenv("CFLAGS", "-march=native -O1")
    assert (respkv("compile"), len(builds)) == (0, 3)
    # As where a wheel was installed.
    monkeypatch.setenv("CC", "no-such-compiler")
    assert (respkv("compile"), len(builds)) == (0, 3)


@pytest.mark.slow
def test_files_compiled_for_another_librt_are_not_loaded(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    before = compilation.compiled_folder()
    install_version("librt", monkeypatch, tmp_path)
    assert compilation.compiled_folder() != before
    assert compilation.compiled_folder().name.endswith("-librt-9.9.9")


@pytest.mark.slow
def test_what_cannot_be_compiled_is_no_failure_of_a_node(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")
    assert respkv("compile") == 1
    assert "not compiled" in capsys.readouterr().err


def test_up_does_not_compile_without_a_compiler(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv(compilation.SWITCH, raising=False)
    monkeypatch.setenv("CC", "no-such-compiler -O2")
    assert "no-such-compiler" in what_compiling_lacks()
    assert compile_in_background(tmp_path / "compile.log") is None


@pytest.mark.slow
def test_up_mentions_uncompiled_code(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv(compilation.SWITCH, raising=False)
    monkeypatch.setenv("CC", "no-such-compiler")
    monkeypatch.setenv("RESPKV_COMMAND", "respkv")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    assert "`respkv compile` fixes that, but the C compiler `no-such-compiler`" in note_for_up(is_compiling=False)
    assert "`respkv compile` now runs in the background" in note_for_up(is_compiling=True)
    compilation.compiled_folder().mkdir(parents=True)
    assert note_for_up(is_compiling=False) is None
    monkeypatch.setenv(compilation.SWITCH, "no")
    assert note_for_up(is_compiling=False).endswith("because of RESPKV_COMPILED=no.")


@pytest.mark.slow
def test_class_fields_of_hot_files_have_types_that_exist_at_run_time() -> None:
    # mypyc evaluates these annotations when it creates the class. Imports for type checkers alone do not exist then.
    lacking = []
    for name in HOT:
        module = ast.parse(compilation.source_path(name).read_text())
        defined = {
            alias.asname or alias.name
            for node in module.body
            if isinstance(node, ast.Import | ast.ImportFrom)
            for alias in node.names
        }
        defined |= {node.name for node in module.body if isinstance(node, ast.ClassDef)} | set(dir(builtins))
        defined |= {
            target.id
            for node in module.body
            if isinstance(node, ast.Assign)
            for target in node.targets
            if isinstance(target, ast.Name)
        }
        fields = [
            item
            for node in module.body
            if isinstance(node, ast.ClassDef)
            for item in node.body
            if isinstance(item, ast.AnnAssign)
        ]
        used = {part.id for item in fields for part in ast.walk(item.annotation) if isinstance(part, ast.Name)}
        lacking += [f"{name}: {missing}" for missing in sorted(used - defined)]
    assert lacking == []


@pytest.mark.slow
def test_no_interpreted_class_inherits_from_a_compiled_one() -> None:
    # mypyc refuses to create an object of such a class.
    compiled, bases = set(), []
    for path in compilation.PACKAGE.rglob("*.py"):
        module = ".".join(path.relative_to(compilation.PACKAGE.parent).with_suffix("").parts)
        tree = ast.parse(path.read_text())
        classes = [node for node in tree.body if isinstance(node, ast.ClassDef)]
        if module in HOT:
            compiled |= {(module, each.name) for each in classes}
            continue
        imported = {
            alias.name: node.module for node in tree.body if isinstance(node, ast.ImportFrom) for alias in node.names
        }
        bases += [
            (imported.get(base.id), base.id) for each in classes for base in each.bases if isinstance(base, ast.Name)
        ]
    assert compiled.isdisjoint(bases)


@pytest.mark.slow
def test_no_compiled_code_waits_while_it_handles_an_exception() -> None:
    # A script that waited inside `except` cleared the exception of the leader that resumed it. Its `raise` failed.
    waiting = [
        f"{name}:{part.lineno}"
        for name in HOT
        for node in ast.walk(ast.parse(compilation.source_path(name).read_text()))
        if isinstance(node, ast.Try)
        for handler in (*node.handlers, *node.finalbody)
        for part in ast.walk(handler)
        if isinstance(part, ast.Yield | ast.YieldFrom | ast.Await | ast.AsyncWith | ast.AsyncFor)
    ]
    assert waiting == []


def rebound_bases(statement):
    """Return the variables that an assignment sets, while it also sets one of their attributes or items."""
    parts = [part for target in statement.targets for part in ast.walk(target)]
    names = [part for part in parts if isinstance(part, ast.Name)]
    stored = {name.id for name in names if isinstance(name.ctx, ast.Store)}
    return stored & {name.id for name in names if isinstance(name.ctx, ast.Load)}


@pytest.mark.slow
def test_no_compiled_assignment_writes_to_an_object_whose_variable_it_rebinds() -> None:
    # In `link.flag, link = True, link.next`, mypyc frees the old `link` first. Writing the flag then crashed a node.
    unsafe = [
        f"{name}:{node.lineno}"
        for name in HOT
        for node in ast.walk(ast.parse(compilation.source_path(name).read_text()))
        if isinstance(node, ast.Assign) and rebound_bases(node)
    ]
    assert unsafe == []


def test_no_compiled_class_inherits_from_an_interpreted_one() -> None:
    # mypyc put the attributes of such an exception where its base keeps weak references. The collector then crashed.
    # `abc.ABC` and `typing.Generic` have empty `__slots__`, so they claim no place in an instance.
    harmless = {*HOT, "abc", "builtins", "enum", "typing"}
    inheriting = [
        each
        for name in HOT
        for each in vars(importlib.import_module(name)).values()
        if isinstance(each, type) and each.__module__ == name
        if not harmless.issuperset(base.__module__ for base in each.__bases__)
    ]
    assert inheriting == []


def test_no_code_reads_the_slots_of_another_class() -> None:
    # Classes that mypyc has compiled have no `__slots__`, so CONFIG RESETSTAT failed on compiled nodes. Tests run nodes
    # from source.
    readers = [path.name for path in compilation.PACKAGE.rglob("*.py") if ").__slots__" in path.read_text()]
    assert readers == []
