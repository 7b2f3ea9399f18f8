"""`respkv conf`, and the commands that respkv suggests."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from respkv.cli.conf_files import PURPOSES, conf_files
from respkv.cli.output import own_command
from tests.support.command_line import respkv
from tools.cluster.harness import ROOT

CONF = ROOT / "conf"


def files_in(folder: Path) -> dict[str, bytes]:
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_all_files_are_listed_printed_and_copied(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    files = {name: text for name, text in files_in(CONF).items() if name not in {"README.md", "secret.conf"}}
    assert respkv("conf") == 0
    assert {line.split()[0] for line in capsys.readouterr().out.splitlines()} == {Path(each).parts[0] for each in files}
    assert respkv("conf", "respkv@.service") == 0
    assert capsys.readouterr().out.encode() == files["respkv@.service"]
    assert respkv("conf", "helm/", "--to", tmp_path) == 0
    assert files_in(tmp_path).keys() == {name for name in files if name.startswith("helm/")}
    assert respkv("conf", "--to", tmp_path) == 0
    assert files_in(tmp_path) == files


def test_an_edited_file_is_not_replaced(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "respkv.conf").write_text("mine")
    assert respkv("conf", "--to", tmp_path) == 1
    assert f"differ: {tmp_path}/respkv.conf" in capsys.readouterr().err
    assert respkv("conf", "--to", tmp_path / "respkv.conf") == 1
    assert files_in(tmp_path) == {"respkv.conf": b"mine"}


@pytest.mark.parametrize(
    ("name", "error"), [("respkv", "no file"), ("../pyproject.toml", "no file"), ("helm", "conf helm --to FOLDER")]
)
def test_other_names_are_refused(name: str, error: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert respkv("conf", name) == 1
    assert error in capsys.readouterr().err


def test_the_image_gets_these_files_and_no_secret() -> None:
    copied = re.findall(r"^COPY (conf.*) \S+$", (CONF / "Dockerfile").read_text(), re.MULTILINE)
    names = {path.name for pattern in " ".join(copied).split() for path in ROOT.glob(pattern)}
    assert names == PURPOSES.keys() == {Path(name).parts[0] for name in conf_files()}
    assert "*" not in " ".join(copied)


def test_a_suggested_command_names_the_program_that_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in ("my env", "other"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "respkv").touch(mode=0o755)
    monkeypatch.delenv("RESPKV_COMMAND", raising=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["my env/respkv"])
    in_full = f"'{tmp_path}/my env/respkv'"
    for folder, command in (("none", in_full), ("other", in_full), ("my env", "respkv")):
        monkeypatch.setenv("PATH", str(tmp_path / folder))
        assert own_command() == command
