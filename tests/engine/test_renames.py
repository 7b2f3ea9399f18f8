"""`rename-command`: no way leads to a command under its old name, and all ways lead to it under the new one."""

from __future__ import annotations

import pytest

from respkv.config.command_names import KNOWN_COMMANDS
from respkv.config.conf_file import configure, rewrite
from respkv.engine.table import COMMANDS
from respkv.errors import ConfigurationError
from tests.support.harness import World
from tests.support.script import play

UNKNOWN = "-ERR unknown command..."
NOT_IN_SCRIPT = "-ERR Unknown Redis command called from script..."
CONVERSATIONS = {
    'FLUSHALL "" config Hush slaveof ""': f"""
        0 SET a 1 | FLUSHALL | flushall | FlushAll | GET a -> OK {UNKNOWN} {UNKNOWN} {UNKNOWN} 1
        1 CONFIG GET timeout | hush GET timeout | HUSH GET rename-command -> {UNKNOWN} [timeout 0] [rename-command ...]
        2 MULTI | FLUSHALL | EXEC | GET a -> OK {UNKNOWN} -EXECABORT ... 1
        2 MULTI | hush GET timeout | GET a | EXEC -> OK QUEUED QUEUED [[timeout 0] 1]
        0 COMMAND INFO flushall config config|get -> [nil nil nil]
        0 COMMAND INFO hush|get -> [[config|get ...]]
        0 COMMAND LIST FILTERBY PATTERN flush* -> [flushdb]
        0 COMMAND COUNT -> COUNT
        0 ACL DRYRUN default flushall -> -ERR Command 'flushall' not found
        0 ACL SETUSER alice on nopass +@all -config -> OK
        1 AUTH alice x | hush GET timeout -> OK -NOPERM ...
    """,
    'GET "" SET GET INCR up': f"""
        0 SET a 1 | set a 1 | INCR a | GET a -> {UNKNOWN} {UNKNOWN} {UNKNOWN} -ERR wrong number of arguments...
        0 GET a 1 | up a | GET b 5 | up b | up b | MGET a b -> OK 2 OK 6 7 [2 7]
        1 MULTI | GET c 1 | up c | EXEC -> OK QUEUED QUEUED [OK 2]
        1 MULTI | GET c 3 | Up c | up b | Mget c | EXEC -> OK QUEUED QUEUED QUEUED QUEUED [OK 4 8 [4]]
        2 COMMAND GETKEYS GET k v -> [k]
    """,
    'DEL "" INCR up EVAL run': f"""
        0 run "return redis.call('up', KEYS[1])" 1 a -> 1
        1 run "return redis.call('UP', KEYS[1])" 1 a -> 2
        2 run "return redis.call('up', 'a')" 0 -> 3
        0 run "return redis.call('del', KEYS[1])" 1 a -> {NOT_IN_SCRIPT}
        1 run "return redis.call('incr', KEYS[1])" 1 a -> {NOT_IN_SCRIPT}
        2 run "return redis.call('Del', 'a')" 0 -> {NOT_IN_SCRIPT}
        2 MULTI | up a | run "return redis.call('del', KEYS[1])" 1 a | EXEC -> OK QUEUED QUEUED [4 {NOT_IN_SCRIPT}]
        1 EVAL "return 1" 0 | GET a -> {UNKNOWN} 4
    """,
    "CLUSTER hush": """
        0 RESPKV JOIN 127.0.0.1 1 | RESPKV FORGET x -> -ERR unknown subcommand... -ERR unknown subcommand...
        0 hush KEYSLOT a | RESPKV REDIRECT NO -> 15495 OK
    """,
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("renames", CONVERSATIONS)
def test_conversation(renames: str) -> None:
    play(World(3, rename_command=renames), CONVERSATIONS[renames].replace("-> COUNT", f"-> {len(COMMANDS) - 2}"))


def test_functions_use_the_new_names() -> None:
    world = World(3, rename_command="INCR up")
    library = (
        b"#!lua name=l\nredis.register_function('f', function(keys, args) return redis.call(args[1], keys[1]) end)"
    )
    world.connect().ask([b"FUNCTION", b"LOAD", library])
    for index in range(3):
        play(world, f"{index} FCALL f 1 a up | FCALL f 1 a incr -> {index + 1} {NOT_IN_SCRIPT}")


@pytest.mark.slow
def test_nodes_of_one_process_keep_their_own_names() -> None:
    renaming, usual = World(1, rename_command='INCR ""'), World(1)
    script = "EVAL \"return redis.call('incr', KEYS[1])\" 1 a"
    play(usual, f"0 INCR a | {script} -> 1 2")
    play(renaming, f"0 INCR a | {script} -> {UNKNOWN} {NOT_IN_SCRIPT}")


@pytest.mark.slow
def test_new_names_are_shown_nowhere() -> None:
    world = World(1, rename_command="AUTH hush ECHO hushed", slowlog_log_slower_than="0")
    client, watcher = world.connect(), world.connect()
    watcher.ask("MONITOR")
    assert client.ask("hush default hushword", "hushed x") == b"+OK\r\n$1\r\nx\r\n"
    shown = client.ask("SLOWLOG GET", "COMMAND", "COMMAND DOCS", "CONFIG GET *", "INFO everything", "CLIENT LIST")
    watched = watcher.take()
    assert b'"ECHO" "x"' in watched
    assert b"hush" not in (shown + watched).lower()


@pytest.mark.slow
def test_cached_documentation_belongs_to_one_node_and_one_protocol() -> None:
    usual, renaming = World(1).connect(), World(1, rename_command='ECHO hushed CLUSTER ""').connect()
    for _ in range(2):
        for hello, start, flags in (("HELLO 2", b"*", b"*1"), ("HELLO 3", b"%", b"~1")):
            usual.ask(hello)
            renaming.ask(hello)
            whole, reduced = usual.ask("COMMAND DOCS"), renaming.ask("COMMAND DOCS")
            assert whole.startswith(start)
            assert flags + b"\r\n+optional\r\n" in usual.ask("COMMAND DOCS ping")
            assert renaming.ask("COMMAND DOCS hushed") == usual.ask("COMMAND DOCS echo")
            assert renaming.ask("COMMAND DOCS echo") == start + b"0\r\n"
            assert b"$4\r\necho\r\n" in whole
            assert b"$4\r\necho\r\n" not in reduced
            assert reduced.count(b"\nrespkv|") < whole.count(b"\nrespkv|")


def test_each_command_of_respkv_can_be_renamed() -> None:
    assert {name.lower() for name in COMMANDS} <= KNOWN_COMMANDS


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (['FLUSHAL ""'], "No such command"),
        (['KEYS ""', "KEYS hush"], "No such command"),
        (["KEYS get"], "already exists"),
        (["KEYS hush", "SCAN HUSH"], "already exists"),
        (["KEYS"], "wrong number of arguments"),
        (["KEYS hush hush"], "wrong number of arguments"),
        (['CONFIG|SET ""'], "subcommand cannot be renamed"),
    ],
)
def test_a_line_that_would_not_protect_is_refused(lines: list[str], reason: str) -> None:
    text = "".join(f"rename-command {line}\n" for line in lines)
    with pytest.raises(ConfigurationError, match=reason) as raised:
        configure(["a.conf"], read=lambda path: [(path, text)])
    assert "hush" not in str(raised.value).lower()


def test_lines_add_up_and_config_rewrite_leaves_them() -> None:
    text = 'rename-command KEYS a\nrename-command A b\nrename-command FLUSHALL ""\n'
    settings = configure(["a.conf", "--rename-command", "DEBUG", ""], read=lambda path: [(path, text)]).settings
    assert settings.rename_command == (("keys", "a"), ("a", "b"), ("flushall", ""), ("debug", ""))
    assert rewrite(text, settings) == text
