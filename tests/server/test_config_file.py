"""Configuration and ACL files as people save them, and files that would take any amount of time or memory."""

from __future__ import annotations

from pathlib import Path

import pytest

from respkv.config import conf_file, shared_config
from respkv.config.conf_file import Start, configure
from respkv.config.settings import Settings
from respkv.engine import acl_file, users
from respkv.errors import ConfigurationError
from respkv.server.config_file import read_files
from respkv.server.start import read_conf_lines

FORMS = [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-16-be", "\n"), ("utf-8", "\r")]


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def started(content: bytes) -> Start:
    Path("a.conf").write_bytes(content)
    return configure(["a.conf"], read=read_files)


def users_in(content: bytes) -> dict[str, bytes]:
    Path("users.acl").write_bytes(content)
    return read_conf_lines(started(b"aclfile users.acl")).users()


@pytest.mark.parametrize(("encoding", "line_end"), FORMS)
def test_files_are_read_as_editors_save_them(encoding: str, line_end: str) -> None:
    def saved(*lines: str) -> bytes:
        return ("\ufeff" * encoding.endswith("-be") + line_end.join([*lines, ""])).encode(encoding)

    settings = started(saved("# A node", "port 7001", "requirepass s\u00e9same")).settings
    assert (settings.port, settings.requirepass) == (7001, "s\u00e9same")
    assert users_in(saved("user a on nopass ~* +get", "user b")) == users_in(b"user a on nopass ~* +get\nuser b")


REFUSED = {
    "broken UTF-16": (b"\xff\xfep", "Save it as UTF-8"),
    "a file without an end": (b"include /dev/zero", "'/dev/zero': The file is longer than 4 MB"),
    "NUL in a path": (b'include "a\\x00"', "control characters"),
    "a pattern of many folders": (b"include " + b"*/" * 2000, "too many folders"),
    "a long line": (b"port " + b"1" * 100_000, "couldn't be parsed"),
    "an address that is no text": (b'bind "\\xff"\ncluster-secret 0123456789abcdef', "no IP address or host name"),
}


@pytest.mark.parametrize(("content", "reason"), REFUSED.values(), ids=REFUSED)
def test_a_wrong_file_gets_a_short_error(content: bytes, reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason) as caught:
        started(content)
    assert len(str(caught.value)) < 5000


def test_includes_cannot_multiply_without_end() -> None:
    for number in range(10):
        Path(str(number)).write_text(f"# {'-' * 10_000}\n" + f"include {number + 1}\n" * 10 * (number < 9))
    with pytest.raises(ConfigurationError, match=f"all it includes is longer than {conf_file.TEXT_BYTES_MAX >> 20} MB"):
        started(b"include 0")


def test_only_the_first_errors_of_an_acl_file_are_shown() -> None:
    with pytest.raises(ConfigurationError) as caught:
        users_in(b"wrong\n" * 1000)
    *named, last = str(caught.value).splitlines()
    assert len(named) == 200
    assert last == "users.acl:201: this line and those after it were not checked."


@pytest.mark.parametrize(
    "content", [b"user a" + b" (+get)" * 10, b"user a (+get) (+get) (+get)\nuser b (+get) (+get) (+get)"]
)
def test_selectors_are_limited(content: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    assert users_in(content)
    for module in (users, acl_file):
        monkeypatch.setattr(module, "SELECTORS_MAX", 6)
    with pytest.raises(ConfigurationError, match=r"Too many .*selectors"):
        users_in(content)


def test_more_users_than_a_cluster_can_store_are_refused() -> None:
    many = {f"user{number}": b"on ~" + b"k" * 1000 for number in range(600)}
    with pytest.raises(ConfigurationError, match="may take 524288"):
        shared_config.founding_config(Settings(), many)
    with pytest.raises(ConfigurationError, match="restore-users: there are too many"):
        shared_config.with_other_users(shared_config.founding_config(Settings(), {}), many)
