"""The lock of the dependencies fits pyproject.toml, and the launcher follows it."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools.environment import LOCK, PINS_BY_KIND, ROOT, lock_variables, read_project, requirements_of, variables_for_uv
from tools.programs import PINS

PIN = re.compile(r"([a-z0-9-]+)==([\w.]+)(?: ; [\w .'<>=!()*]+)?")
"""A name, a version, and perhaps a marker. It matches no URL, option or comment."""


def test_the_pins_hold_only_names_and_versions() -> None:
    lines = [line for path in PINS.iterdir() for line in path.read_text().splitlines()]
    assert [line for line in lines if not PIN.fullmatch(line)] == []


@pytest.mark.parametrize("kind", PINS_BY_KIND)
def test_the_lock_covers_pyproject(kind: str) -> None:
    """If this fails, run `python3 -m tools.programs --pin`."""

    def applying(lines: list[str]) -> list[Requirement]:
        return [each for each in map(Requirement, lines) if not each.marker or each.marker.evaluate()]

    pins = applying(PINS_BY_KIND[kind].read_text().splitlines())
    locked = {pin.name: str(pin.specifier).removeprefix("==") for pin in pins}
    wanted = [
        (canonicalize_name(each.name), each.specifier) for each in applying(requirements_of(read_project(), kind))
    ]
    assert [name for name, allowed in wanted if name not in locked or locked[name] not in allowed] == []


def test_each_part_of_the_lock_has_the_versions_of_the_next() -> None:
    runtime, for_compiling, whole = (set(PIN.findall(path.read_text())) for path in PINS_BY_KIND.values())
    assert runtime < for_compiling < whole
    assert "mypy" in dict(for_compiling - runtime)


@pytest.mark.parametrize(
    ("config", "variables"),
    [
        ("global.timeout='9'\n", {}),
        (":env:.index-url='file:///a'\nglobal.index-url='file:///b'\n", {"UV_DEFAULT_INDEX": "file:///a"}),
        ("install.no-index='true'\n", None),
        ("global.proxy='http://127.0.0.1:1'\n", None),
    ],
)
def test_uv_connects_only_where_pip_would(config, variables):
    assert variables_for_uv(config) == variables


@pytest.mark.slow
def test_a_changed_lock_outdates_the_environment(tmp_path: Path) -> None:
    """The launcher compares a checksum first, and then the fingerprint. Both must change."""
    lock = tmp_path / LOCK.relative_to(ROOT)
    lock.parent.mkdir(parents=True)
    for name in ("pyproject.toml", "tools/environment.py", "tools/environment.sh"):
        shutil.copy(ROOT / name, tmp_path / name)
    script = 'root=$PWD; . tools/environment.sh; find_python() { found=echo; }; ensure_environment runtime; "$@"'
    program = "from environment import *; print(fingerprint_of(read_project(), 'runtime'))"
    command = ["/bin/sh", "-euc", script, "sh", "env", "PYTHONPATH=tools", sys.executable, "-S", "-c", program]
    printed = []
    for text in ("trio==0.27.0\n", "trio==0.28.0\n"):
        lock.write_text(text)
        printed.append(subprocess.check_output(command, cwd=tmp_path, text=True).splitlines())
    assert [old != new for old, new in zip(*printed, strict=True)] == [True, True]


def test_all_files_name_the_same_python() -> None:
    version = (ROOT / ".python-version").read_text().strip()
    assert read_project()["project"]["requires-python"].startswith(f">={version},")
    for name in ("conf/Dockerfile", "tools/environment.sh", "README.md", "docs/installing.md"):
        assert set(re.findall(r"(?i)python[ :]?(3\.\d+)", (ROOT / name).read_text())) == {version}, name


def test_the_image_is_built_with_the_lock() -> None:
    text = (ROOT / "conf/Dockerfile").read_text()
    path = LOCK.relative_to(ROOT)
    assert f"COPY {path} /opt/respkv/{path.parent}/\n" in text
    assert [name for name in lock_variables() if f" {name}=/opt/respkv/{path} " not in text] == []
