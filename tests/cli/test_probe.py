"""`respkv ready` reads its options and its file without typer and the table of directives. It must agree with both."""

from __future__ import annotations

import socket
import threading
from pathlib import Path

import pytest
import typer

from respkv.cli import probe_target
from respkv.cli.app import app_with
from respkv.cli.probe import OPTIONS, plain_options, run_probe
from respkv.cli.probe_target import target_of
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError


def test_the_options_and_defaults_are_the_declared_ones() -> None:
    parameters = {each.name: each for each in typer.main.get_command(app_with(["ready"])).commands["ready"].params}
    del parameters["wait"], parameters["timeout_s"], parameters["accepts_risks"]
    assert {name: (each.envvar or "", *each.opts) for name, each in parameters.items()} == OPTIONS
    assert parameters["host"].default == probe_target.LOOPBACK
    assert parameters["port"].default == int(probe_target.PORT_WITHOUT_FILE)
    assert {name: Settings().show(name) for name in probe_target.DEFAULTS} == probe_target.DEFAULTS


def test_options_take_precedence_over_variables() -> None:
    variables = {"RESPKV_PORT": "1", "RESPKV_HOST": "h", "RESPKV_TLS": "False", "RESPKV_SOCKET": ""}
    assert plain_options(["--port=2", "-a", "--x"], variables) == {"port": "2", "host": "h", "password": "--x"}
    assert plain_options(["--tls"], variables) == {"port": "1", "host": "h", "tls": "yes"}


@pytest.mark.parametrize("words", ["--help", "-p", "-p 0", "-p 65536", "-p x", "-p1", "--tls=no", "word", "--no x"])
def test_help_and_mistakes_are_left_to_typer(words: str) -> None:
    assert plain_options(words.split(), {}) is None


@pytest.mark.parametrize(
    ("lines", "options", "place"),
    [
        ("", {}, "127.0.0.1:6379"),
        ("port 1; PORT '2'; # port 3; port \"4", {}, "127.0.0.1:2"),
        ("port 1", {"port": "2", "host": "h"}, "h:2"),
        ("bind -::1 10.0.0.1", {}, "10.0.0.1:6379"),
        ("bind 10.0.0.1 *", {}, "127.0.0.1:6379"),
        ("bind ::*", {}, "[::1]:6379"),
        ("port 1; tls-port 2; unixsocket /s", {}, "127.0.0.1:1"),
        ("port 1; tls-port 2", {"tls": "yes"}, "127.0.0.1:2 TLS"),
        ("port 0; tls-port 2", {"port": "2"}, "127.0.0.1:2 TLS"),
        ("port 0; tls-port 2; unixsocket /missing", {}, "127.0.0.1:2 TLS"),
        ("port 0; tls-port 2; unixsocket /", {}, "/"),
        ("port 0; tls-port 2; unixsocket /", {"host": "h"}, "h:2 TLS"),
        ("port 0; unixsocket s; dir /d", {}, "/d/s"),
        ("port 1", {"socket": "/s"}, "/s"),
        ("port 1; dir FOLDER; include *.inc", {}, "127.0.0.1:5"),
    ],
)
def test_the_file_says_what_the_options_do_not(tmp_path: Path, lines: str, options: dict[str, str], place: str) -> None:
    (tmp_path / "more.inc").write_text("port 5\n")
    (tmp_path / "conf").write_text(lines.replace("; ", "\n").replace("FOLDER", str(tmp_path)))
    target = target_of({**options, "conf": str(tmp_path / "conf")})
    assert f"{target}{' TLS' * target.has_tls}" == place


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ("port x", "at line 1\n>>> 'port x'"),
        ("port 0", "give the node's port with -p"),
        ("include FOLDER/missing", "can't open config file"),
        ("include FOLDER/conf", "include each other"),
    ],
)
def test_a_file_that_leads_to_no_node_is_refused(tmp_path: Path, lines: str, error: str) -> None:
    (tmp_path / "conf").write_text(lines.replace("FOLDER", str(tmp_path)))
    with pytest.raises(ConfigurationError, match=error):
        target_of({"conf": str(tmp_path / "conf")})


@pytest.mark.parametrize(
    ("reply", "code", "text"),
    [
        (b"", 2, "Connection closed by server."),
        (b"$9\r\nshort", 2, "Connection closed by server."),
        (b"HTTP/1.1 400\r\n", 2, "sent a reply of another form"),
        (b"$99999999999\r\n", 2, "sent a reply of another form"),
        (b"-ERR AUTH <password> called without any password configured\r\n", 2, "has no password, but one was given"),
        (b"-NOAUTH Authentication required.\r\n", 2, "refused the password: Authentication required. Give it with -a"),
        (b"-LOADING \x1b[2J\r\n", 2, ": \\x1b[2J\n"),
        (b"$3\r\na:b\r\n", 1, "is no node of respkv"),
    ],
)
def test_other_replies_are_explained(reply: bytes, code: int, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    def answer() -> None:
        with listener.accept()[0] as connection:
            for each in (b"-ERR unknown command 'RESPKV'\r\n", reply):
                connection.recv(4096)
                connection.sendall(each)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=answer)
        server.start()
        assert run_probe({"port": str(listener.getsockname()[1])}) == code
        server.join()
    assert text in capsys.readouterr().err
