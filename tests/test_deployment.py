"""How tools/deployment.py judges. Its checks need root and take minutes, so no test runs them."""

from __future__ import annotations

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tools.deployment import run_checks
from tools.deployments.builds import without_compiling
from tools.deployments.checks import CONF, Workspace, expect, need, probe, run

REFUSING = (sys.executable, "-c", "raise SystemExit('not permitted')")
CHECKS = {
    "good": lambda _: expect("it holds", 1, 1),
    "wrong": lambda _: expect("it holds", 1, 2),
    "broken": lambda _: run(*REFUSING),
    "refused": lambda _: probe("a bridge", *REFUSING),
    "lacking": lambda _: need("no-such-program", debian="its-package"),
}


@pytest.mark.parametrize(
    ("names", "code", "line"),
    [
        ("good", 0, "passed  good"),
        ("refused good", 3, "skipped refused: this machine refuses a bridge: not permitted"),
        ("lacking", 3, "skipped lacking: no-such-program is missing: install Debian's its-package"),
        ("wrong refused", 1, "FAILED  wrong: it holds: expected 2, but found 1"),
        ("broken good", 1, "passed  good"),
    ],
)
def test_a_skipped_check_is_named_and_is_no_success(
    tmp_path: Path, names: str, code: int, line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_checks({name: CHECKS[name] for name in names.split()}, Workspace(tmp_path, ExitStack())) == code
    assert line in capsys.readouterr().out.splitlines()


def test_a_refusal_is_not_tried_again(tmp_path: Path) -> None:
    attempts = []

    def build(workspace: Workspace) -> None:
        attempts.append(workspace)
        probe("a build", *REFUSING)

    checks = dict.fromkeys(["first", "second"], lambda workspace: workspace.once(build))
    assert run_checks(checks, Workspace(tmp_path, ExitStack())) == 3
    assert len(attempts) == 1


def test_the_short_build_leaves_out_nothing_but_compiling() -> None:
    text = (CONF / "Dockerfile").read_text()
    assert without_compiling(text).split() == text.replace("&& respkv compile", "").split()
