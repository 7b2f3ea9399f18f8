"""A new command is one function, and everything else follows from its declaration."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from respkv.commands import registry
from respkv.commands.hashes import hdel, hmget
from respkv.engine import users
from respkv.engine.declare import key_command, write_command
from respkv.engine.plans import script
from respkv.engine.spec import BOTH
from respkv.engine.table import COMMANDS, TABLE
from tests.support.harness import World


@pytest.fixture
def htake():
    @write_command("HTAKE key field ...", flags="write fast", group="hash", access=BOTH, event="hdel")
    def run(db, words):
        """Returns the values of fields and deletes them."""
        reply = hmget(db, words)
        hdel(db, words)
        return reply

    users._commands_of.cache_clear()
    yield
    del COMMANDS["HTAKE"], TABLE[b"HTAKE"], TABLE[b"htake"]
    for cache in (users._commands_of, users.read_user):
        cache.cache_clear()
    script._ALLOWED.clear()


@pytest.mark.usefixtures("htake")
def test_rights_events_scripts_and_transactions_follow_from_a_declaration() -> None:
    world = World()
    client, listener, writer = world.connect(), world.connect(), world.connect()
    client.ask("HSET h a 1 b 2 c 3 d 4", "CONFIG SET notify-keyspace-events Eh")
    assert client.ask("ACL SETUSER writer on nopass +@hash %W~h %RW~other") == b"+OK\r\n"
    listener.ask("SUBSCRIBE __keyevent@0__:hdel")
    writer.ask("AUTH writer any")

    assert writer.ask("HTAKE h a").startswith(b"-NOPERM No permissions to access a key")
    assert writer("HTAKE", "other", "a") == [None]
    assert client("HTAKE", "h", "a") == [b"1"]
    assert client("EVAL", "return redis.call('HTAKE', KEYS[1], 'b')", 1, "h") == [b"2"]
    assert client.ask("MULTI", "HTAKE h c", "EXEC").endswith(b"*1\r\n*1\r\n$1\r\n3\r\n")
    assert client("HKEYS", "h") == [b"d"]
    assert [listener.receive() for _ in range(3)] == [[b"message", b"__keyevent@0__:hdel", b"h"]] * 3


@pytest.mark.parametrize("facts", [{}, {"access": BOTH}, {"event": "hdel"}])
def test_a_write_cannot_be_declared_without_its_rights_and_its_event(facts) -> None:
    with pytest.raises(TypeError, match="has to declare `access` and `event`"):
        key_command("HTAKE key field ...", flags="write", group="hash", **facts)(hdel)
    assert "HTAKE" not in COMMANDS


@pytest.mark.parametrize(
    ("flags", "group", "problem"),
    [
        ("fast", "hash", "needs the flag write"),
        ("readonly", "hash", "needs the flag write"),
        ("write fsat", "hash", "unknown flag or group: fsat"),
        ("write", "hsah", "unknown flag or group: hsah"),
    ],
)
def test_a_write_cannot_be_declared_so_that_its_categories_are_wrong(flags, group, problem):
    """Without the flag, a user with -@write and a read-only script could run it."""
    with pytest.raises(ValueError, match=problem):
        write_command("HTAKE key field ...", flags=flags, group=group, access=BOTH, event="hdel")(hdel)
    assert "HTAKE" not in COMMANDS


def test_a_command_on_keys_has_to_say_whether_it_writes():
    with pytest.raises(ValueError, match="needs the flag write or readonly"):
        key_command("HTAKE key field ...", flags="fast", group="hash")(hdel)


def test_an_unknown_event_is_refused() -> None:
    with pytest.raises(ValueError, match="htake"):
        write_command("HTAKE key field ...", flags="write", group="hash", access=BOTH, event="htake")(hdel)


def test_the_registry_lists_every_module_that_declares_commands() -> None:
    top = Path(registry.__file__).parent
    declaring = {
        ".".join(path.relative_to(top).with_suffix("").parts)
        for path in top.rglob("*.py")
        if re.search(r"^from respkv\.engine(\.declare import| import .*declare)", path.read_text(), re.MULTILINE)
    }
    assert declaring == set(registry.MODULES)
