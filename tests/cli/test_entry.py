from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from respkv.cli.server_arguments import HELP_WORDS, wants_server
from tests.support.command_line import respkv
from tools import environment

ROOT = Path(__file__).parent.parent.parent


def test_server_runs_a_node_unless_it_is_asked_for_help() -> None:
    assert all(wants_server(line.split()) for line in ("server", "server my.conf", "server --port 7001", "server -"))
    assert not any(wants_server(line.split()) for line in ("", "up", "server --help", "--version"))


@pytest.mark.parametrize("word", sorted(HELP_WORDS))
def test_every_word_for_help_shows_the_help_of_the_server(word: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert respkv("server", word) == 0
    assert "Run one node." in capsys.readouterr().out


def test_a_node_starts_without_the_command_line_libraries() -> None:
    program = "import sys, respkv.cli.entry; sys.exit(bool({'typer', 'rich', 'redis', 'click'} & set(sys.modules)))"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0


def test_it_refuses_to_run_without_assertions() -> None:
    done = subprocess.run(
        [sys.executable, "-O", "-m", "respkv", "version"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert "python -O" in done.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ["status", "-a", "hush"],
        ["status", "--pass=hush", "-p", "1"],
        ["server", "my.conf", "--requirepass", "hush", "--port", "7001"],
        ["server", "--cluster-secret hush"],
        ["server", "--cluster-secret-previous", "hush"],
        ["server", "--tls-client-key-file-pass", "hush"],
        ["server", "--user", "alice", "on", ">hush", "--user", "bob on >hush"],
        ["import", "redis://alice:hush@127.0.0.1"],
        ["import", "unix://:hush@/run/redis.sock"],
        ["import", "unix:///run/redis.sock?db=1&password=hush"],
    ],
)
@pytest.mark.slow_cases
def test_the_process_list_shows_no_password(arguments: list[str]) -> None:
    program = (
        "import sys, pathlib; from respkv.cli.entry import hide_passwords; hide_passwords(); "
        "print(pathlib.Path('/proc/self/cmdline').read_text().rpartition('#END')[2][1:].replace(chr(0), ' '), "
        "'hush' in ''.join(sys.argv)) #END"
    )
    shown = subprocess.run(
        [sys.executable, "-c", program, *arguments], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout
    assert "hush" not in shown
    assert len(shown.split()) == len(" ".join(arguments).split()) + 1
    assert shown.startswith(arguments[0])
    assert shown.endswith(" True\n")


@pytest.mark.parametrize("environment", [None, {}], ids=["inherited", "empty"])
@pytest.mark.slow_cases
def test_hiding_passwords_keeps_the_name_and_the_environment(environment: dict[str, str] | None) -> None:
    program = (
        "import os, pathlib; from respkv.cli.entry import hide_passwords; "
        "state = lambda: [dict(os.environ), *(pathlib.Path('/proc/self', n).read_bytes() for n in ('comm', 'environ'))]"
        "; before = state(); before[0].pop('SPT_NOENV', 0); hide_passwords(); assert state() == before; "
        "print(open('/proc/self/cmdline').read())"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, b"\xff", "-a", "hush"],
        env=environment,
        cwd=ROOT,
        capture_output=True,
        check=True,
    )
    assert (b"? -a *" in done.stdout, done.stderr) == (True, b"")


def test_the_launcher_says_why_it_installs_again() -> None:
    """In a moved clone it blamed pyproject.toml. No test read its messages."""
    project = tomllib.loads((environment.ROOT / "pyproject.toml").read_text())
    here = environment.fingerprint_of(project, "runtime")
    changed = "pyproject.toml or tools/pins/respkv.txt has changed"
    assert environment.reason_to_install(environment.fingerprint_of(project, "dev")) == changed
    assert environment.reason_to_install(here.replace('["/', '["/old/', 1)) == "the clone was moved or copied"


@pytest.mark.slow
def test_the_launcher_passes_over_a_python_that_is_too_new(tmp_path: Path) -> None:
    """The installation of rocksdict failed, although another Python was installed."""
    as_315 = (
        "import runpy, sys; sys.version_info = (3, 15, 0); del sys.argv[0]; "
        "runpy.run_path(sys.argv[0], run_name='__main__')"
    )
    for name, options in (("python3", f'-c "{as_315}"'), ("python", "")):
        (tmp_path / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" {options} "$@"\n')
        (tmp_path / name).chmod(0o755)
    (tmp_path / "sed").symlink_to(shutil.which("sed") or "")
    variables = {"PATH": str(tmp_path), "root": str(ROOT), "RESPKV_PYTHON": str(tmp_path / "python3")}
    script = '. "$root/tools/environment.sh"; find_python; echo "$found"'
    done = subprocess.run(["/bin/sh", "-euc", script], env=variables, capture_output=True, text=True, check=True)
    assert done.stdout == "python\n"
    assert done.stderr == f"respkv: RESPKV_PYTHON={tmp_path}/python3 is not CPython >=3.14,<3.15 with the GIL.\n"
