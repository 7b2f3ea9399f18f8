from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from respkv.config.settings import Settings
from respkv.node.edits.notices import FILES
from respkv.server.logfile import LEVELS, SAME_LINES_PER_WINDOW, SIGNS, LogFile


@contextlib.contextmanager
def opened(path: Path, *, level: str = "notice") -> Iterator[LogFile]:
    settings = Settings()
    settings.update({"loglevel": level, "logfile": str(path)})
    logfile = LogFile(settings)
    try:
        yield logfile
    finally:
        logfile.close()


@pytest.mark.parametrize("level", LEVELS)
def test_the_level_decides_what_is_written(tmp_path: Path, level: str) -> None:
    with opened(tmp_path / "log", level=level) as logfile:
        for each in SIGNS:
            logfile.write(each, f"a line for {each}")
    written = [line.rpartition(" ")[2] for line in (tmp_path / "log").read_text().splitlines()]
    assert written == [each for each in SIGNS if LEVELS[each] >= LEVELS[level]]


def test_a_file_that_was_rotated_away_is_begun_again(tmp_path: Path) -> None:
    with opened(tmp_path / "log") as logfile:
        logfile.write("notice", "before")
        (tmp_path / "log").rename(tmp_path / "log.1")
        logfile.write("notice", "after")
    assert (tmp_path / "log.1").read_text().endswith("before\n")
    assert (tmp_path / "log").read_text().endswith("after\n")


@pytest.mark.parametrize(
    ("text", "written"),
    [
        ("\x1b[2J\x1b]0;title\x07", r"\x1b[2J\x1b]0;title\a"),
        ("a\n1:M 01 Jan 2030 00:00:00.000 # forged", "a | 1:M 01 Jan 2030 00:00:00.000 # forged"),
        ("a\rb\x0bc\x0cd\x00", r"a b\x0bc\x0cd\x00"),
        ("\x85\x9b\u2028\u202e", r"\xc2\x85\xc2\x9b\xe2\x80\xa8\xe2\x80\xae"),
        ("not UTF-8: \udcff, größer", r"not UTF-8: \xff, größer"),
    ],
)
def test_any_text_is_one_line_without_control_characters(tmp_path: Path, text: str, written: str) -> None:
    with opened(tmp_path / "log") as logfile:
        logfile.write("warning", text)
    assert (tmp_path / "log").read_bytes().decode().partition(" # ")[2] == written + "\n"


def test_the_system_log_gets_facility_and_priority_and_may_be_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)  # The path of a socket has to be short.
    settings = Settings()
    settings.update({"syslog-enabled": "yes", "syslog-ident": "cache", "syslog-facility": "local3"})
    with (
        contextlib.closing(LogFile(settings, syslog_path="syslog")) as logfile,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon,
    ):
        logfile.write("warning", "nobody listens")
        daemon.bind("syslog")
        daemon.setblocking(False)
        for level, priority in (("notice", 19 * 8 + 5), ("warning", 19 * 8 + 4)):
            logfile.write(level, "a line")
            line = daemon.recv(4096)
            assert line.startswith(b"<%d>cache[" % priority)
            assert line.endswith(b"a line\0")
    assert capsys.readouterr().err == ""


def test_repeated_lines_are_left_out_but_no_edit(tmp_path: Path) -> None:
    settings = Settings()
    settings.update({"logfile": str(tmp_path / "log")})
    with contextlib.closing(LogFile(settings)) as logfile:
        for database in range(16):
            logfile.write("notice", f"{FILES}: db{database}-write-quorum is now all")
            logfile.write("notice", f"client {database} has left")
    text = (tmp_path / "log").read_text()
    assert (text.count(FILES), text.count("has left")) == (16, SAME_LINES_PER_WINDOW)
