"""The three ways of docs/installing.md, in new environments outside the checkout. pip uses its configured index."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from respkv.cli.conf_files import conf_files
from respkv.compilation import compiled_folder
from tests.support.supervisor import ask, supervised
from tools.cluster.harness import ROOT, free_run, wait_until
from tools.environment import lock_variables

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

PIP_OPTIONS = {"PIP_NO_COMPILE": "0", "PIP_DISABLE_PIP_VERSION_CHECK": "1", "PIP_NO_INPUT": "1"}
"""They only save time. pip reads 0 as "do not compile"."""


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in os.environ.copy():
        if name.startswith(("RESPKV_", "GIT_")) or name == "PYTHONPATH":
            monkeypatch.delenv(name)
    for name, value in (PIP_OPTIONS | lock_variables()).items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A copy of the files as they are, committed or not."""
    folder = tmp_path / "clone"
    for name in ("respkv", "tools", "conf", "docs"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "CHANGELOG.md", "LICENSE", ".gitignore"):
        shutil.copy(ROOT / name, folder)
    return folder


def run(*command: str | Path, cwd: Path, code: int = 0) -> str:
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def install(what: str | Path, folder: Path) -> Path:
    """Install into a new environment, and return its command `respkv`."""
    run(sys.executable, "-m", "venv", "env", cwd=folder)
    run(folder / "env/bin/pip", "install", what, cwd=folder)
    return folder / "env/bin/respkv"


def serve(respkv: Path, folder: Path) -> str:
    """Check that a cluster serves, and return what `respkv up` has printed."""
    first = free_run(3)
    options = ("--nodes", "3", "--port", str(first), "--request-timeout", "5000")
    # In the checkout, `python -m respkv` would find the sources there.
    with supervised(folder / "data", *options, command=["env", "-C", str(folder), str(respkv)]) as up:
        up.read_until("Ctrl-C stops all nodes.")
        wait_until("a write is acknowledged", lambda: ask(first, "SET", "k", "v") == b"OK")
        wait_until(
            "a script reads it", lambda: ask(first + 2, "EVAL", "return redis.call('GET', KEYS[1])", "1", "k") == b"v"
        )
        assert up.stop() == 0
        return up.said


def test_a_clone_serves_and_names_the_command_that_adds_the_console(clone: Path, tmp_path: Path) -> None:
    (clone / "conf/secret.conf").write_text("requirepass secret")
    respkv = install(clone, tmp_path)
    shutil.rmtree(clone)
    assert list((tmp_path / "env").rglob("secret.conf")) == []
    assert run(respkv, "conf", "respkv.service", cwd=tmp_path) == (ROOT / "conf/respkv.service").read_text()
    said = serve(respkv, tmp_path)
    assert f"  {respkv} status -p " in said
    assert " console -p " not in said
    assert "in the background" not in said
    assert "-m pip install 'mypy[mypyc]" in run(respkv, "compile", cwd=tmp_path, code=1)

    advice = run(respkv, "console", cwd=tmp_path, code=1).rpartition(": ")[2]
    run(*shlex.split(advice), cwd=tmp_path)
    run(respkv.with_name("python"), "-c", "import respkv.cli.console.web", cwd=tmp_path)


@pytest.mark.release
@pytest.mark.stock("git")
def test_a_git_url_serves_with_the_console(clone: Path, tmp_path: Path) -> None:
    git = ("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    for words in (["init"], ["add", "."], ["commit", "--no-verify", "-m", "Everything"]):
        run(*git, *words, cwd=clone)
    respkv = install(f"respkv[console] @ git+file://localhost{clone}", tmp_path)
    shutil.rmtree(clone)
    assert " console -p " in serve(respkv, tmp_path)


@pytest.mark.release
def test_a_wheel_from_the_sdist_has_all_files_and_serves(clone: Path, tmp_path: Path) -> None:
    files = {str(path.relative_to(clone)) for path in (clone / "respkv").rglob("*") if path.is_file()}
    assert {"respkv/cli/console/page/index.html", "respkv/engine/plans/script.py", "respkv/scripting/redis.lua"} < files
    pip = (sys.executable, "-m", "pip")
    run(*pip, "install", "--target", tmp_path / "builder", "hatchling", cwd=tmp_path)
    build = (sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", tmp_path)
    run("env", f"PYTHONPATH={tmp_path / 'builder'}", *build, cwd=clone)
    shutil.rmtree(clone)
    (sdist,) = tmp_path.glob("*.tar.gz")
    with tarfile.open(sdist) as archive:
        assert files - {name.partition("/")[2] for name in archive.getnames()} == set()

    run(*pip, "wheel", "--no-deps", sdist, cwd=tmp_path)
    (wheel,) = tmp_path.glob("*-py3-none-any.whl")
    with zipfile.ZipFile(wheel) as archive:
        assert (files | {f"respkv/conf/{name}" for name in conf_files()}) - set(archive.namelist()) == set()
        archive.extractall(tmp_path / "unpacked")
    # Otherwise nodes would not find the compiled files of a wheel.
    assert compiled_folder(tmp_path / "unpacked/respkv") == compiled_folder()
    serve(install(wheel, tmp_path), tmp_path)
