"""Change streams as clients see them: settings, trims and permissions. The simulator's tests have the faults."""

from __future__ import annotations

import cProfile

import msgspec
import pytest

from respkv import formats
from respkv.cli.status_warnings import change_stream_warnings
from respkv.commands.cluster.reports import Status
from respkv.config.change_streams import WatchedKeys
from respkv.config.changes import WrongValueError, stage
from respkv.config.settings import Settings
from respkv.databases import linearizable_prefix
from respkv.engine.users import User
from respkv.node.clients.session import GET
from respkv.node.clients.shortcuts import Permissions
from tests.simulation.scene import Scene
from tests.support.harness import World
from tests.support.script import ask, play, show

KEY = (
    "-NOPERM No permissions to access a key: this change stream needs read permission (%R~) in database 0 "
    "for the pattern of db0-change-stream, or for * if that is unset"
)
READ = "XREADGROUP GROUP g c STREAMS changes:0 >"
START = """
    0 SET cart:1 x | SET other x -> OK OK
    wait 0.5
    9 SELECT 15 | XGROUP CREATE changes:0 g 0 -> OK OK
"""


def watched(count: int = 1, **directives: str) -> World:
    world = World(count, db15_consistency="linearizable", db0_change_stream="cart:*", **directives)
    play(world, START)
    return world


def test_a_wrong_setting_is_refused_with_the_missing_step() -> None:
    play(
        World(),
        """
        0 CONFIG SET db0-change-stream * -> -ERR ...needs db15-consistency linearizable...
        0 CONFIG SET db15-consistency linearizable -> OK
        0 CONFIG SET db14-consistency linearizable -> OK
        0 CONFIG SET db15-change-stream * -> -ERR ...first set change-stream-database to another...
        0 CONFIG SET db0-change-stream LONG -> -ERR ...at most 1024 bytes
        0 CONFIG SET db0-change-stream * -> OK
        0 CONFIG SET db15-consistency available -> -ERR ...first unset db0-change-stream
        0 CONFIG SET change-stream-database 14 -> -ERR ...first unset db0-change-stream
        0 CONFIG SET db0-change-stream "" -> OK
        0 CONFIG SET change-stream-database 14 -> OK
        """.replace("LONG", "x" * 1025),
    )


def test_a_huge_pattern_is_refused_without_a_loop_over_its_characters() -> None:
    with cProfile.Profile() as profile, pytest.raises(WrongValueError, match="at most 1024 bytes"):
        stage(Settings(), [(b"db0-change-stream", b"x" * 1_000_000)])
    assert sum(each.callcount for each in profile.getstats()) < 100_000


@pytest.mark.slow
def test_a_stream_switches_the_format_or_names_the_node_that_is_behind() -> None:
    earlier = formats.CHANGE_STREAMS.format - 1
    scene = Scene(nodes=3, first_format=earlier, directives={"db15-consistency": "linearizable"})
    old = scene.process(2)
    for newest_format in (earlier, formats.NEWEST):
        old.kill()
        old.newest_format = newest_format
        old.start()
        scene.run(3.0)
        reply, value = scene.ask(0, "CONFIG SET db0-change-stream cart:*", "CONFIG GET db0-change-stream")
        is_behind = newest_format == earlier
        assert ("behind and must be upgraded" in str(reply), "cart:*" in str(value)) == (is_behind, not is_behind)


@pytest.mark.slow
def test_a_trim_destroys_only_the_groups_that_need_its_entries() -> None:
    world = watched(change_stream_size="4kb")
    writer, reader, blocked = world.connect(), world.connect(), world.connect()
    reader.ask("SELECT 15", "XGROUP CREATE changes:0 unread $", "XGROUP CREATE changes:0 pending 0")
    for number in range(40):
        writer("SET", f"cart:{number:0200}", 1)
        world.run(0.1)
        _, taken = ask(
            reader, "XREADGROUP GROUP pending c STREAMS changes:0 >", "XREADGROUP GROUP g c NOACK STREAMS changes:0 >"
        )
        assert f"cart:{number:0200}" in show(taken)
    assert [group[1] for group in reader("XINFO", "GROUPS", "changes:0")] == [b"g"]
    assert 5 < reader("XLEN", "changes:0") <= 4096 // 200
    assert show(ask(reader, "XREADGROUP GROUP unread c STREAMS changes:0 >")).startswith("[-NOGROUP")

    # One write adds more than the stream keeps, so even a consumer that has read everything would miss entries.
    blocked.ask("SELECT 15")
    blocked.post("XREADGROUP GROUP g c BLOCK 0 STREAMS changes:0 >")
    world.run(0.1)
    writer("MSET", *[word for number in range(300) for word in (f"cart:{number:0200}", 2)])
    assert blocked.replies(1).startswith(b"-NOGROUP")


def test_flushes_cause_a_rescan_or_end_the_groups() -> None:
    play(
        watched(),
        f"""
        1 SELECT 15 | {READ} -> OK ...[cart:1 changed]]]]]
        0 FLUSHDB -> OK
        wait 0.5
        1 {READ} -> ...[cart:* rescan]]]]]
        0 FLUSHALL -> OK
        wait 0.5
        1 {READ} -> -NOGROUP...
        """,
    )


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ("~*", True),
        ("~changes:* %R~cart:*", True),
        ("~c*", True),
        ("db=15 ~changes:0 (db=0 %R~cart:* +get)", True),
        ("~changes:*", False),
        ("~changes:* ~cart:1*", False),
        ("~changes:* ~cart:?", False),
        ("~changes:* %W~cart:*", False),
        ("~* db=15", False),
        ("db=15 ~changes:0 (db=1 ~* +get)", False),
    ],
)
def test_a_reader_must_be_allowed_to_read_every_matching_key(rules: str, *, is_allowed: bool) -> None:
    play(
        watched(),
        f"""
        0 ACL SETUSER u on nopass +@all {rules} -> OK
        1 AUTH u x | SELECT 15 | XRANGE changes:0 - + -> OK OK {"...cart:1..." if is_allowed else KEY}
        """,
    )


def test_the_user_of_the_reference_can_consume() -> None:
    rules = "db=0 %R~cart:* +@read +@connection (db=15 ~changes:0 +@stream +select)"
    play(
        watched(),
        f"""
        0 ACL SETUSER indexer on >secret {rules} -> OK
        1 AUTH indexer secret | GET cart:1 | SCAN 0 MATCH cart:* COUNT 1000 -> OK x [...]
        1 SELECT 15 | XGROUP CREATE changes:0 h $ MKSTREAM | {READ} -> OK OK ...cart:1...
        """,
    )


@pytest.mark.slow
def test_no_command_on_any_node_shows_a_barred_stream() -> None:
    world = watched(3)
    lines = (
        *(READ, "XREAD STREAMS changes:0 0", "XINFO STREAM changes:0", "XLEN changes:0", "XADD changes:0 * a b"),
        *("XCLAIM changes:0 g c 0 0-1", "XAUTOCLAIM changes:0 g c 0 0", "DUMP changes:0", "GET changes:0"),
        *(
            "COPY changes:0 mine",
            "RENAME changes:0 mine",
            "MOVE changes:0 1",
            "DEL changes:0",
            "EVAL return 1 changes:0",
        ),
    )
    play(world, "0 ACL SETUSER u on nopass +@all ~* db=14,15,1 -> OK")
    for index in range(3):
        client = world.connect(index)
        client.ask("AUTH u x", "SELECT 15")
        for line in lines:
            assert show(ask(client, "XLEN mine", line)) == f"[0 {KEY}]", line
        play(
            world,
            f"""
            {index} AUTH u x | SELECT 15 | MULTI | XRANGE changes:0 - + | EXEC -> OK OK OK {KEY} -EXECABORT...
            {index} EVAL "return redis.call('xrange', 'changes:0', '-', '+')" 0 -> -ERR ACL failure in script...
            {index} EVAL "return redis.acl_check_cmd('xlen', 'changes:0')" 0 -> nil
            {index} SELECT 14 | XLEN changes:0 -> OK 0
            {index} MULTI | SELECT 15 | XRANGE changes:0 - + | EXEC -> OK QUEUED {KEY} -EXECABORT...
            """,
        )


def test_the_fast_check_of_permissions_knows_barred_streams() -> None:
    permissions = Permissions(User(b"u").with_rules([b"+@all", b"~changes:*"]).barred_from(WatchedKeys(15, {0: b"*"})))
    names = (b"changes:0", b"changes:1")
    assert [permissions.allow(GET, [b"GET", name], [linearizable_prefix(15) + name]) for name in names] == [False, True]


def test_a_waiting_reader_gets_nothing_after_the_pattern_has_widened() -> None:
    world = watched()
    admin, reader = world.connect(), world.connect()
    admin.ask("ACL SETUSER u on nopass +@all ~changes:0 ~cart:*")
    assert b"cart:1" in reader.ask("AUTH u x", "SELECT 15", READ)
    reader.post("XREADGROUP GROUP g c BLOCK 0 STREAMS changes:0 >")
    world.run(0.1)
    admin.ask("CONFIG SET db0-change-stream *", "SET secret 1")
    assert reader.replies(1) == f"{KEY}\r\n".encode()


def test_a_stream_without_a_pattern_needs_all_keys() -> None:
    play(
        watched(),
        f"""
        0 ACL SETUSER u on nopass +@all ~c* | CONFIG SET db0-change-stream "" -> OK OK
        1 AUTH u x | SELECT 15 | {READ} -> OK OK {KEY}
        0 ACL SETUSER u %R~* -> OK
        1 {READ} -> ...cart:1...
        """,
    )


@pytest.mark.slow
def test_status_and_info_show_a_stopped_sender_until_its_names_have_arrived() -> None:
    world = watched()
    client = world.connect()

    def warnings() -> list[str]:
        status = msgspec.json.decode(client("RESPKV", "STATUS"), type=Status)
        return [line.plain for line in change_stream_warnings(status)]

    client.ask("SELECT 15", "SET changes:0 text", "SELECT 0", "SET cart:2 x", "SELECT 15")
    world.run(12.0)
    (line,) = warnings()
    assert "get no reports" in line
    assert b"respkv_change_stream_last_error:db0: WRONGTYPE" in client("INFO", "repair")
    client("DEL", "changes:0")
    world.run(2.0)
    assert warnings() == []
    assert "cart:2" in show(client("XRANGE", "changes:0", "-", "+"))
