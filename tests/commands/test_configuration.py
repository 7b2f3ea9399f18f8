from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from respkv.node.clients.command_stats import report_bug
from respkv.server.config_file import ConfigFile
from tests.support.harness import Connection, World


def shown(client: Connection, *names: str) -> dict[str, str]:
    flat = [word.decode() for word in client("CONFIG", "GET", *names)]
    return dict(zip(flat[::2], flat[1::2], strict=True))


def test_get_supports_patterns_and_aliases_and_hides_secrets() -> None:
    client = World(1, requirepass="", cluster_secret="0123456789abcdef").connect()
    assert shown(client, "maxmemory", "maxmemory-[pc]*") == {
        "maxmemory": "0",
        "maxmemory-policy": "noeviction",
        "maxmemory-clients": "1073741824",
    }
    assert shown(client, "save", "appendonly") == {"save": "", "appendonly": "yes"}
    assert shown(client, "R", "n-val") == {"R": "quorum", "n-val": "1"}
    assert shown(client, "databases") == {"databases": "16"}
    assert shown(client, "nosuch") == {}
    assert shown(client, "cluster-secret") == {"cluster-secret": ""}
    assert len(shown(client, "*")) > 60


def test_get_returns_a_map_in_resp3() -> None:
    client = World(1).connect()
    client("HELLO", "3")
    assert client.ask("CONFIG GET port") == b"%1\r\n$4\r\nport\r\n$4\r\n7001\r\n"


def test_rewrite_keeps_comments(tmp_path: Path) -> None:
    world = World(1)
    process, client = world.processes[0], world.connect()
    path = tmp_path / "respkv.conf"
    path.write_text("# mine\nport 7001\ntimeout 5\n")
    path.chmod(0o644)
    process.node.context.facts.config = ConfigFile(str(path))
    process.settings.timeout = 5
    client("CONFIG", "SET", "timeout", "9", "slowlog-max-len", "128")
    assert client("CONFIG", "REWRITE") == b"OK"
    text = path.read_text()
    assert text.startswith("# mine\nport 7001\ntimeout 9\n")
    # A directive that was set is written even if it has its default value.
    assert "slowlog-max-len 128\n" in text
    path.write_text(text + "# edited by hand\n")
    client("CONFIG", "SET", "timeout", "10")
    client("CONFIG", "REWRITE")
    assert "timeout 10\n" in path.read_text()
    assert "# edited by hand\n" in path.read_text()
    # It may hold a password now.
    assert path.stat().st_mode & 0o777 == 0o640
    path.unlink()
    assert str(client("CONFIG", "REWRITE")) == "ERR Rewriting config file: No such file or directory"


def test_config_set_logs_a_directive_without_meaning_once() -> None:
    world = World(1)
    client = world.connect()
    for words in (["appendonly", "yes"], ["hz", "20", "appendonly", "no"], ["hz", "30"]):
        assert client("CONFIG", "SET", *words) == b"OK"
    notices = [text.partition(": ")[2] for _, text in world.processes[0].events if "no meaning" in text]
    assert notices == ["appendonly (the log stays on), hz"]
    assert shown(client, "hz") == {"hz": "30"}


def test_latency_tracking_decides_what_info_shows() -> None:
    client = World(1).connect()
    client("CONFIG", "SET", "latency-tracking-info-percentiles", "90 99.99")
    assert re.search(rb"config\|set:p90=[\d.]+,p99\.99=[\d.]+\r", client("INFO", "latencystats"))
    client("CONFIG", "SET", "latency-tracking", "no")
    assert b"percentiles" not in client("INFO", "latencystats")
    assert client("LATENCY", "HISTOGRAM") == []


def test_an_internal_error_is_logged_without_its_message_if_user_data_is_hidden() -> None:
    context = World(1, hide_user_data_from_log="yes").processes[0].node.context
    report_bug(context.statistics, context.turn, KeyError(b"private"))
    assert context.turn.events[-1] == ("warning", "internal error: KeyError")


def unfinished(world: World, client: Connection) -> list[str]:
    world.run(2.5)
    return sorted(node["unfinished"] for node in json.loads(client("RESPKV", "STATUS"))["nodes"])


@pytest.mark.slow
def test_a_password_that_is_not_in_the_file_is_remembered_and_reported(tmp_path: Path) -> None:
    world = World(2)
    context, client = world.processes[0].node.context, world.connect()
    (tmp_path / "respkv.conf").write_text("port 7001\n")
    context.facts.config = ConfigFile(str(tmp_path / "respkv.conf"))
    client("CONFIG", "SET", "requirepass", "secret")
    assert context.last_start.set_password
    assert unfinished(world, client) == ["", "password,rewrite"]
    client("CONFIG", "SET", "requirepass", "")
    assert not context.last_start.set_password
    assert unfinished(world, client) == ["", ""]
    client("CONFIG", "SET", "requirepass", "secret")
    client("CONFIG", "REWRITE")
    assert unfinished(world, client) == ["", "password,files"]


def test_acl_load_gives_all_nodes_a_password_that_is_the_requirepass_of_one(tmp_path: Path) -> None:
    world = World(2)
    client = world.connect()
    (tmp_path / "users.acl").write_text("user default on >secret ~* &* +@all\n")
    world.processes[0].node.context.facts.aclfile = ConfigFile(str(tmp_path / "users.acl"))
    client("CONFIG", "SET", "requirepass", "secret")
    assert client("ACL", "LOAD") == b"OK"
    assert world.connect(1).ask("PING").startswith(b"-NOAUTH")
