"""A short run of `tools/leaks.py`, which looks for memory that native libraries lose."""

from __future__ import annotations

import ctypes
import re
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

from tools.leaks import measure
from tools.native_calls.libraries import LIBRARIES
from tools.native_calls.paths import CallPath

ROOT = Path(__file__).parent.parent
PROGRAMS = {"obstore": pytest.mark.stock("seaweedfs"), "ssl": pytest.mark.stock("openssl")}
pytestmark = pytest.mark.slow


def test_look_ups_in_the_cache_of_the_tables_lose_no_memory() -> None:
    """Asked to fetch an absent row, rocksdict loses 32 bytes."""
    command = [sys.executable, "tools/leaks.py", "rocksdict", "--path", "get_cached", "--calls", "50000"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert len(re.findall(r"^ok +rocksdict +get_cached", done.stdout, re.MULTILINE)) == 9


@pytest.mark.release
def test_the_smallest_allocation_is_found() -> None:
    malloc = ctypes.CDLL(None).malloc
    assert measure(CallPath("leak", lambda: malloc(1)), calls_max=200_000, processor_s=60).is_leak


@pytest.mark.parametrize("library", [pytest.param(name, marks=PROGRAMS.get(name, ())) for name in LIBRARIES])
@pytest.mark.release
def test_each_call_takes_the_path_that_it_names(library: str, tmp_path: Path) -> None:
    """The calls check their results and their errors themselves."""
    names = []
    for path in LIBRARIES[library](tmp_path):
        path.call()
        path.collect()
        names.append(path.name)
    assert len(set(names)) == len(names) > 1


def test_each_native_dependency_has_paths() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    modules = {
        file.parts[0].partition(".")[0]
        for requirement in project["dependencies"] + project["optional-dependencies"]["s3"]
        for file in metadata.files(re.split(r"[<>=\[]", requirement)[0]) or ()
        if file.suffix == ".so"
    }
    assert modules - LIBRARIES.keys() == {"setproctitle"}
