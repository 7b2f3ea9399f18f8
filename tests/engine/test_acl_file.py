"""ACL files of Redis and Valkey load, and no rule in them that restricts a user is lost."""

from __future__ import annotations

import pytest

import respkv.commands.registry  # noqa: F401 - fills the table of commands
from respkv.engine.acl_file import read_file
from respkv.engine.table import find_with_subcommand
from respkv.engine.users import User, read_user
from respkv.errors import ClientError
from tests.support.harness import World
from tests.support.script import play


def user_with(rules: str) -> User:
    """Return the user as other nodes get it."""
    loaded = read_file(f"user a {rules}", source="f")["a"]
    stored = read_user(b"a", loaded.rules())
    assert stored == loaded
    return stored


def may(user: User, line: str) -> bool:
    words = line.encode().split()
    command = find_with_subcommand(words)
    assert command is not None
    return user.denial(command, words, 0) is None


@pytest.mark.parametrize(
    ("rules", "allowed", "denied"),
    [
        ("~* +@all -flushall -migrate -replicaof -module|load -client|capa", "MODULE LIST", "FLUSHALL"),
        ("~* &* alldbs -@all +psync +ts.get +@cuckoo +get (%R~b alldbs +ft.alter +hget)", "HGET b f", "HGET a f"),
        ("+@all -select +select|1 +select|2", "SELECT 2", "SELECT 0"),
        ("+select|1 +debug|SLEEP -@connection", "DEBUG sleep 0", "SELECT 1"),
        ("+select|1 -@all +ping", "PING", "SELECT 1"),
        ("~rule:+@all ~rule:+set -@all +get +psync (~rule:+@all)", "GET rule:+set", "SET rule:+set 1"),
    ],
)
def test_rules_are_enforced(rules: str, allowed: str, denied: str) -> None:
    user = user_with(rules)
    assert (may(user, allowed), may(user, denied)) == (True, False)


def test_rules_about_commands_of_other_servers_are_kept_and_cost_nothing() -> None:
    user = user_with("on ~* &* +@all -replicaof -@timeseries +TS.GET -failover +failover")
    assert user.shown() == b"on sanitize-payload ~* &* +@all -replicaof -@timeseries +ts.get +failover"
    assert not user.is_restricted


def test_rules_about_the_newest_subcommands_are_hidden_from_nodes_of_format_7() -> None:
    user = user_with("on ~a +@all -respkv|moment -respkv|hot")
    assert read_user(user.name, user.rules()) == user
    assert [rule for rule in user.permissions().split() if b"respkv|hot" in rule] == [b"~rule8:-respkv|hot"]
    assert b"~rule7:-respkv|moment resetkeys ~rule8:+@all" in user.permissions()


@pytest.mark.parametrize("rule", ["-saddex", "+sttl|key"])
def test_rules_about_the_expiry_of_members_are_hidden_from_nodes_of_format_8(rule: str) -> None:
    user = user_with(f"on ~a +@write {rule}")
    assert read_user(user.name, user.rules()) == user
    assert [each for each in user.permissions().decode().split() if rule in each] == [f"~rule9:{rule}"]


def test_a_typo_that_an_earlier_release_has_stored_locks_nobody_out() -> None:
    def stored(*rules: str) -> bytes:
        wrapped = " ".join(f"~rule:{rule}" for rule in ("+@all", *rules))
        return f"on nopass +@all {wrapped} resetkeys ~a (+@all {wrapped} resetkeys ~b)".encode()

    user = read_user(b"u", stored("-json.sett", "-del", "+bf.ad|x", "-ft.create", "-bf.x"))
    assert user == read_user(b"u", stored("-del", "-ft.create"))
    assert (may(user, "GET a"), may(user, "GET b"), may(user, "DEL a")) == (True, True, False)


def test_comments_blank_lines_and_tabs() -> None:
    typed = "# The shop\r\n\r\n  user\ta\ton\t>p\t~*\t+get \r\n\t# user b on\r\nuser  c \t>x\ty\t +get"
    users = read_file(typed, source="f")
    assert users == read_file("user a on >p ~* +get\nuser c >x\ty +get", source="f")
    assert users["c"].with_rules([b"on"]).accepts(b"x\ty")


@pytest.mark.slow
def test_all_bad_lines_are_named_with_their_reason() -> None:
    reasons = {
        "+@all -flushal": "Unknown command",
        "+@all -@dangerus": "Unknown command or category",
        "+@all -json.sett": "Unknown command",
        "+@all -config.set": "Unknown command",
        "+@all -config|sett": "Unknown command",
        "+@all -select|1": "Unknown command",
        "+nosuch|1": "Unknown command",
        "+select|": "Syntax error",
        "db=1,,2": "Syntax error",
        "(db=-1 +get)": "database ID is out of range",
        "on # The shop": "comment needs a line of its own",
        " ".join(f"+select|{number}" for number in range(1000)): "Too many rules",
    }
    with pytest.raises(ClientError) as raised:
        read_file("# Users\n" + "".join(f"user a {rules}\n" for rules in reasons), source="f")
    for number, (line, reason) in enumerate(zip(str(raised.value).split("\n"), reasons.values(), strict=True), 2):
        assert line.startswith(f"f:{number}: ")
        assert reason in line


@pytest.mark.slow
def test_scripts_on_other_nodes_follow_such_rules() -> None:
    world = World(3)
    play(world, "0 ACL SETUSER alice on nopass ~* +@all -replicaof -incr +incr|a -> OK")
    script = "EVAL \"return redis.call('incr', KEYS[1])\" 1"
    for index in range(3):
        play(world, f"{index} AUTH alice x | {script} a | {script} b -> OK {index + 1} -ERR ACL failure...")


@pytest.mark.slow
def test_acl_pubsub_default_decides_the_channels_of_new_users_and_selectors() -> None:
    assert read_file("user a (+get)", source="f", channels=b"allchannels") == read_file(
        "user a &* (&* +get)", source="f"
    )
    play(
        World(3),
        """
        0 ACL SETUSER old +publish | CONFIG SET acl-pubsub-default allchannels -> OK OK
        0 ACL SETUSER new +publish | ACL SETUSER old on | ACL SETUSER less resetchannels &a +publish -> OK OK OK
        0 ACL DRYRUN old publish b x | ACL DRYRUN less publish b x -> ...no permissions... ...no permissions...
        1 ACL DRYRUN new publish b x -> OK
        0 ACL SETUSER old reset +publish | ACL DRYRUN old publish b x -> OK OK
        """,
    )


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("user a on\u00a0>hush", "modifier number 1: Syntax error"),
        ("user a on >top hush", "modifier number 3: Syntax error"),
        ('user a on ">hush"', "modifier number 2: Syntax error"),
        ("user a +get\udca0>hush", ">(redacted)': Unknown command"),
        ("user a +get\u200b#hush", "#(redacted)': Unknown command"),
        ("user a (+get\u00a0>hush", "starting at '(+get\u00a0>(redacted)'"),
        ("user a\u00a0on\u00a0>hush", "The username runs into a password"),
        ("user\u00a0a\u00a0on\u00a0>hush", "should start with user keyword"),
    ],
)
def test_no_error_shows_a_password(line: str, reason: str) -> None:
    with pytest.raises(ClientError) as caught:
        read_file(line, source="f")
    assert reason in str(caught.value)
    assert "hush" not in str(caught.value)
