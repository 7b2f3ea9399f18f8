from __future__ import annotations

import ast
import builtins
import importlib
import subprocess
import sys
from pathlib import Path

import pytest

from respkv import compilation
from respkv.cli.compilation import compile_in_background, what_compiling_lacks
from tests.cli.running import respkv

HOT = compilation.HOT
SLOTS = "respkv.placement.slots"


@pytest.fixture(autouse=True)
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing is compiled yet, and one module is hot."""
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(compilation, "HOT", (SLOTS,))


@pytest.mark.slow
def test_a_compiled_module_is_loaded_until_its_source_changes(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    assert respkv("compile") == 0
    assert "compiled in" in capsys.readouterr().err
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

    edited = tmp_path / "slots.py"
    edited.write_bytes(compilation.source_path(SLOTS).read_bytes() + b"\n")
    monkeypatch.setattr(compilation, "source_path", lambda name: edited)
    assert not compilation.compiled_folder().exists()


def test_files_compiled_for_another_librt_are_not_loaded(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    before = compilation.compiled_folder()
    (tmp_path / "librt-9.9.9.dist-info").mkdir()
    (tmp_path / "librt-9.9.9.dist-info" / "METADATA").write_text("Name: librt\nVersion: 9.9.9\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert compilation.compiled_folder() != before
    assert compilation.compiled_folder().name.endswith("-librt-9.9.9")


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


def test_no_compiled_class_inherits_from_an_interpreted_one() -> None:
    # mypyc put the attributes of such an exception where its base keeps weak references. The collector then crashed.
    harmless = {*HOT, "builtins", "enum", "typing"}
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
