"""`respkv import --follow` keeps a cluster equal to a Redis, a Valkey or a Redis Cluster that is in use.

The tests that take `way` also run `respkv export --follow`, in the other direction.
"""

from __future__ import annotations

import signal
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from respkv.placement.slots import key_slot
from tests.support import copy_servers
from tests.support.certificates import Authority
from tests.support.command_line import respkv
from tests.support.copy_servers import Server, groups_of, id_of, repeated
from tests.support.following import Way, following
from tests.support.full_source import assert_unharmed, change_large_keys, fill_with_large_keys, leave_room
from tests.support.sample_data import LIBRARY, fill
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, Cluster, free_ports, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.stock("redis-server")]

ours, program, theirs, shards = copy_servers.ours, copy_servers.program, copy_servers.theirs, copy_servers.shards
PROGRAMS = [pytest.param(name, marks=pytest.mark.stock(name)) for name in ("redis-server", "redis-8", "valkey-9")]
BOTH_WAYS = pytest.mark.parametrize("way", ["import", "export"], indirect=True)
SMALL_PIECES = "redis_source.BATCH_BYTES_MAX = 5000"


@pytest.fixture(params=["import", pytest.param("export", marks=pytest.mark.release)])
def way(request: pytest.FixtureRequest, theirs: Server, ours: Server) -> Way:
    """Both directions share the follower, so CI runs the export only for the tests with `BOTH_WAYS`."""
    return Way(request.param, theirs=theirs, ours=ours)


@pytest.mark.parametrize(
    ("program", "way"),
    [
        pytest.param(*program.values, way, marks=[*program.marks, *([] if way == usual else [pytest.mark.release])])
        for program, usual in zip(PROGRAMS, ("import", "export", "import"), strict=True)
        for way in ("import", "export")
    ],
    indirect=["way"],
)
def test_all_changes_arrive_also_those_that_the_source_does_not_name(way: Way) -> None:
    """CI runs one direction with each server."""
    fill(way.source[0])
    way.source.run("XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XGROUP CREATE s g 0", "XGROUP CREATE s old 0")
    way.source.run(
        "PFADD sparse a b", f"PFADD dense {' '.join(map(str, range(9000)))}", "PFCOUNT dense", "SETBIT bits 999999 1"
    )
    way.source.run("INCRBY number 7", "SADD numbers 1 2", "ZADD zero -0 a 1e300 b", "XGROUP CREATE empty g $ MKSTREAM")
    way.source[0].set("", "", ex=1000)
    way.source[0].function_load(LIBRARY)
    with way.following(setup=SMALL_PIECES) as process:
        process.wait_for("caught up")
        way.source.run("DEL list:5", "RENAME set:5 renamed", "PERSIST hash:5", "EXPIRE zset:5 1000", "MOVE string:5 3")
        way.source.run(
            "LPOP list:1500", "HSET hash:1500 new 1", "ZADD zset:1500 -2 new", "DEL set:1500", "SET list:1 a"
        )
        wait_until(
            "the changes have arrived", lambda: way.target[3].exists("string:5") and way.target[0].exists("renamed")
        )
        way.source.run("XREADGROUP GROUP g c COUNT 2 STREAMS s >", "XACK s g 1-1", "XCLAIM s g d 0 2-1")
        way.source.run("XGROUP DESTROY s old", "FUNCTION DELETE mine", "SET last 1")
        way.source[0].function_load(LIBRARY.replace("mine", "later").replace("'hi'", "'later'"))
        said = process.end()
    assert "(databases 0, 3)" in said
    assert "again" not in said
    assert way.target.data(0, 3) == way.source.data(0, 3)
    assert groups_of(way.target[0], "s") == [(b"g", b"2-1", [(b"2-1", b"d")])]
    assert way.target.run("FCALL hello 0") == b"later"


@BOTH_WAYS
def test_what_only_the_target_has_is_named_or_deleted(way: Way) -> None:
    """The jobs of a trial stayed in a database that was empty in the source, and both sides were called equal."""
    way.source.run("SET a 1")
    way.target[1].rpush("jobs", *range(50))
    way.target[0].function_load(LIBRARY)
    has_search = way.target is way.ours
    indexes = ["index trial in database 2"] * has_search
    if has_search:
        way.target.run("SELECT 2", "FT.CREATE trial SCHEMA n NUMERIC")
    with way.following("--replace") as process:
        process.wait_for("library mine", *indexes, f"only in {way.called}: the keys of database 1", "caught up")
        way.target[3].set("later", 1)
        said = process.end(code=1).partition("the two sides are not equal")[2]
    assert all(each in said for each in ("mine", *indexes, "database 1", "database 3", "--replace-all"))
    with way.following("--replace-all", database=0) as process:
        process.wait_for("caught up")
        assert "keeps its own function libraries: mine" in process.end()
    assert way.target[1].llen("jobs") == 50
    assert way.ours[2].execute_command("FT._LIST") == [b"trial"] * has_search
    with way.following("--replace-all") as process:
        process.wait_for("deleted 1 keys in database 1", "caught up")
        way.target[4].set("later", 1)
        process.end()
    assert way.target.data(*range(5)) == way.source.data(*range(5))
    assert way.target[0].function_list() == way.ours[2].execute_command("FT._LIST") == []


def test_an_empty_source_is_not_equal_to_the_database_of_into(way: Way) -> None:
    way.target[5].mset({"own": 1, "old:trial": 1})
    way.target[6].set("old:other", 1)
    for option, code in (("--replace", 1), ("--replace-all", 0)):
        with way.following("--into", 5, "--prefix", "old:", option) as process:
            process.wait_for("caught up")
            process.end(code=code)
    assert (way.target[5].keys(), way.target[6].keys()) == ([b"own"], [b"old:other"])


@pytest.mark.parametrize("program", PROGRAMS[1:2])
def test_a_nearly_full_source_evicts_nothing(theirs: Server, ours: Server) -> None:
    """A list that was in use was read with one reply, for which Redis evicted other keys."""
    source = theirs[0]
    fill_with_large_keys(source)
    leave_room(source)
    with following(theirs.url, ours.port) as process:
        with repeated(lambda number: change_large_keys(source, number)):
            process.wait_for("caught up")
        assert "FAILED" not in process.end()
    assert_unharmed(source)
    assert ours.data() == theirs.data()
    assert groups_of(ours[0], "stream") == groups_of(source, "stream")


def test_a_source_buffers_no_names_for_a_process_that_stalls(way: Way) -> None:
    source, name = way.source[0], "n" * 50_000

    def write_until_disconnected() -> None:
        for _ in range(1000):
            if not source.client_list("pubsub"):
                return
            source.pipeline(transaction=False).set(name, 1).delete(name).execute()
        pytest.fail("the source still buffers names")

    with way.following() as process:
        process.wait_for("caught up")
        process.process.send_signal(signal.SIGTSTP)
        wait_until("Ctrl-Z has disconnected it", lambda: not source.client_list("pubsub"))
        source.set("a", 1)
        wait_until("it has stopped", process.is_stopped)
        process.process.send_signal(signal.SIGCONT)
        process.wait_for("was lost", "caught up")
        source.config_set("client-output-buffer-limit", "pubsub 1mb 0 0")
        with process.frozen():
            write_until_disconnected()
        process.wait_for("comparing all keys again", "caught up")
        process.end()
    assert way.target.data() == way.source.data()


def test_a_listener_that_falls_behind_disconnects(way: Way) -> None:
    with way.following(setup="changes.LAG_BYTES_MAX, changes.LAG_S_MAX = 5000, 0") as process:
        process.wait_for("caught up")
        way.source[0].set("n" * 6000, 1)
        process.wait_for("faster than they could be read", "caught up")
        process.end()
    assert way.target.data() == way.source.data()


def test_falling_behind_is_announced(way: Way) -> None:
    """With a limit of 0, any change that is left after a batch is late."""
    way.source.run("SET a 1")
    with way.following(setup="run.LAG_S_MAX, follower.BATCH_NAMES = 0, 1") as process:
        process.wait_for("caught up")
        way.source.run("MSET {a}1 1 {a}2 2 {a}3 3 {a}4 4")
        process.wait_for("falling behind", "caught up")


def test_all_keys_are_compared_again_when_names_are_missing(way: Way) -> None:
    way.source.run("MSET a 1 b 2 c 3", "MOVE c 1")
    many = " ".join(f"many{number} 1" for number in range(51))
    with way.following(setup="changes.NAMES_MAX = 50") as process:
        process.wait_for("caught up")
        for server, lines, reason in [
            (way.theirs, ["SWAPDB 0 1"], "has run SWAPDB"),
            (way.theirs, ["SWAPDB 0 1", "CONFIG RESETSTAT"], "has run SWAPDB"),
            (
                way.source,
                ["CLIENT KILL TYPE pubsub", "CLIENT KILL TYPE normal", "DEL a", "SET b new"],
                f"{way.source.port} was lost",
            ),
            (way.target, ["CLIENT KILL TYPE normal", "SET foreign 1", "SET b foreign"], f"{way.target.port} was lost"),
            (way.target, ["FLUSHALL"], "any key may have changed"),
            (way.source, ["FLUSHDB", "SET d 4"], "any key may have changed"),
            (way.source, [f"MSET {many}", "DEL " + " ".join(many.split()[2::2])], "too many keys have changed"),
        ]:
            with process.frozen():
                server.run(*lines)
            process.wait_for(reason, "caught up")
            wait_until(f"both are equal after {lines}", lambda: way.target.data(0, 1) == way.source.data(0, 1))
        with process.frozen():
            way.theirs.run("SWAPDB 0 2" if way.source is way.theirs else "SWAPDB 0 1")
            process.process.send_signal(signal.SIGTERM)
        process.end(None)
    assert way.target.data(0, 1, 2) == way.source.data(0, 1, 2)


def test_writes_to_the_target_are_undone_in_each_type(way: Way) -> None:
    """Only the comparison of values can find these: the source names nothing, and the numbers of keys stay."""
    fill(way.source[0])
    way.source.run("ZADD zset:5 -1 score", "XGROUP CREATE stream:5 g 0")
    with way.following(setup=SMALL_PIECES) as process:
        process.wait_for("caught up")
        with process.frozen():
            for size in (5, 1500):
                way.target.run(
                    f"APPEND string:{size} x", f"LMOVE list:{size} list:{size} LEFT RIGHT", f"SPOP set:{size}"
                )
                way.target.run(f"HSET hash:{size} f v", f"ZADD zset:{size} -2 score")
            way.target.run("EXPIRE list:1 1000", "PERSIST hash:1", "XGROUP SETID stream:5 g $", "RENAME set:1 other")
        process.end()
    assert way.target.data() == way.source.data()
    assert groups_of(way.target[0], "stream:5") == groups_of(way.source[0], "stream:5")


@pytest.mark.parametrize("program", PROGRAMS[1:2])
def test_keys_and_fields_that_expire_are_no_writers(way: Way) -> None:
    way.theirs.run("DEBUG SET-ACTIVE-EXPIRE 0")
    way.source.run("SET lasting 1", "SET uncollected 1 PX 1")
    with way.following() as process, way.following("--into", 1, database=0) as second:
        second.wait_for("caught up")
        process.wait_for("caught up")
        way.source.run("SET uncollected 1 PX 1")
        second.end()
        way.target[1].delete("lasting", "uncollected")
        way.theirs.run("DEBUG SET-ACTIVE-EXPIRE 1")
        with way.source[0].pipeline() as pipeline:
            for number in range(1, 60):
                pipeline.set(f"key{number}", 1, px=number * 150)
                for key in ("hash", f"hash{number}"):
                    pipeline.hset(key, number, 1).hpexpire(key, number * 150, number)
            pipeline.execute()
        assert "have not stopped" not in process.end(signal.SIGTERM)


@pytest.mark.parametrize("ending", ["they stop", "second signal", "SIGTERM"])
def test_writers_that_have_not_stopped_are_named(way: Way, ending: str) -> None:
    """The writer keeps changing a list that travels in pieces."""
    source = way.source[0]
    source.rpush("busy", *range(5000))
    with way.following(setup=SMALL_PIECES) as process:
        with repeated(lambda number: source.pipeline().lpop("busy").rpush("busy", number).execute()):
            process.wait_for("caught up")
            source.set("small", 1)
            wait_until("other keys get their turn", lambda: way.target[0].exists("small"))
            process.process.send_signal(signal.SIGTERM if ending == "SIGTERM" else signal.SIGINT)
            process.wait_for("the writers have not stopped. Still changing: busy")
            if ending != "they stop":
                process.end(signal.SIGINT if ending == "second signal" else None, code=1)
                return
        process.end(None)
    assert way.target.data() == way.source.data()


def test_only_the_chosen_keys_are_touched(way: Way, capsys: pytest.CaptureFixture[str]) -> None:
    way.source[2].mset({"user:1": 1, "user:2": 2, "user:10": 10, "job": 1})
    own = {b"own": b"1", b"[a]job": b"2", b"auser:3": b"3"}
    way.target[5].mset({**own, "[a]user:3": "stale"})
    options = ("--into", 5, "--match", "user:?", "--prefix", "[a]")
    assert respkv(way.verb, way.theirs.url, "--follow", "-p", way.ours.port, *options) == 1
    assert f"nothing was written, because database 5 of {way.called} has keys" in capsys.readouterr().err
    with way.following(*options, "--replace", database=2) as process, ExitStack() as stack:
        stack.enter_context(
            repeated(lambda number: (way.source[2].set("job", number), way.source[0].set("user:1", number)))
        )
        process.wait_for("caught up")
        way.source[2].pipeline().delete("user:2").set("user:4", 4).set("user:40", 4).execute()
        assert "(database 2 as 5)" in process.end(signal.SIGTERM)
    assert {key: way.target[5].get(key) for key in way.target[5].scan_iter()} == {
        **own,
        b"[a]user:1": b"1",
        b"[a]user:4": b"4",
    }
    assert way.target[0].dbsize() == 0


def test_a_bitmap_is_followed_in_pieces(way: Way) -> None:
    way.source[0].setbit("bits", 8 << 21, 1)
    with way.following("--bitmaps", "bits") as run:
        run.wait_for("caught up")
        way.source[0].setbit("bits", 7, 1)
        way.target[0].setbit("bits", 9, 1)
        run.end()
    assert way.target[0].get("bits") == way.source[0].get("bits")
    assert way.ours[0].memory_usage("bits") < 1 << 20


@pytest.mark.stock("openssl")
def test_a_user_with_tls_is_told_which_right_is_missing(
    ours: Server, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    authority, (port, tls_port) = Authority(tmp_path / "ca"), free_ports(2)
    authority.issue("own")
    ca, cert, key = map(authority.path, ("ca.crt", "own.crt", "own.key"))
    tls = ("--tls-port", str(tls_port), "--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key)
    url, options = f"rediss://reader:x@{HOST}:{tls_port}", ("--cacert", ca, "--cert", cert, "--key", key)
    user = "ACL SETUSER reader reset on >x ~a* +@read +@connection +info +function|list"
    with stock_server(tmp_path, "--port", str(port), *tls):
        theirs = Server(port)
        for right in ("info", "client|tracking"):
            theirs.run("SET a 1", f"{user} -{right}")
            assert respkv("import", url, "--follow", "-p", ours.port, *options) == 1
            assert f"+{right}" in capsys.readouterr().err
        theirs.run(user)
        with following(url, ours.port, *options) as process:
            process.wait_for("give the user +subscribe", "caught up")
            theirs.run("SET a 2")
            process.end()
        with following(url, ours.port, *options, "--replace") as process:
            process.wait_for("caught up")
            theirs.run("SET secret 1")
            assert "not copied: secret: " in process.end(code=1)
    assert ours.data() == [{b"a": (False, b"2")}]


def test_a_source_that_stays_away_is_not_called_equal(ours: Server, theirs: Server) -> None:
    theirs.run("SET a 1")
    with following(theirs.url, ours.port, setup="run.OUTAGE_S_MAX = 0") as process:
        process.wait_for("caught up")
        with socket.create_server((HOST, 0)) as silent:
            theirs.run(f"REPLICAOF {HOST} {silent.getsockname()[1]}")
            assert "a replica that has lost its master" in process.end(code=1)
            theirs.run("REPLICAOF NO ONE")
    with following(theirs.url, ours.port, "--replace", setup="run.OUTAGE_S_MAX = 0") as process:
        process.wait_for("caught up")
        theirs[0].shutdown(nosave=True)
        process.wait_for("Trying again")
        process.end(code=2)
    assert ours[0].get("a") == b"1"


def test_a_source_that_restarts_is_waited_for_while_it_loads(ours: Server, tmp_path: Path) -> None:
    theirs = Server(*free_ports(1))
    slowly = ("--key-load-delay", "150000", "--loading-process-events-interval-bytes", "1024", "--rdbcompression", "no")
    with ExitStack() as stack:
        with stock_server(tmp_path, "--port", str(theirs.port), *slowly):
            theirs[0].mset(dict.fromkeys(range(20), "v" * 2000))
            theirs.run("SAVE", "SET lost 1", "SET 1 lost")
            process = stack.enter_context(following(theirs.url, ours.port))
            process.wait_for("caught up")
        stack.enter_context(stock_server(tmp_path, "--port", str(theirs.port), *slowly))
        process.wait_for("comparing all keys again", "caught up")
        process.end()
    assert ours.data() == [{b"%d" % number: (False, b"v" * 2000) for number in range(20)}]


def test_a_key_whose_copy_never_becomes_equal_is_named(way: Way) -> None:
    way.source.run("RPUSH list a", "SET string a")
    with way.following(setup="equality.are_payloads_equal = lambda *_, **__: False") as process:
        process.wait_for("caught up")
        assert "not copied: list: it differs after each copy" in process.end(code=1)


def test_a_key_that_only_the_counts_show_is_found(way: Way) -> None:
    """This stands for a server that changes keys without naming them."""
    way.source.run("SET a 1")
    with way.following(setup="source.Selection.of_source = lambda *_: []") as process:
        process.wait_for("caught up")
        way.source.run("MSET b 2 c 3 d 4")
        assert f"the source counts 4 keys, and {way.called} 1" in process.end()
    assert way.target.data() == way.source.data()


def test_respkv_is_not_followed(cluster: Cluster, theirs: Server, capsys: pytest.CaptureFixture[str]) -> None:
    assert respkv("import", Server(cluster[0].port).url, "--follow", "-p", theirs.port) == 1
    assert "only follows Redis and Valkey" in capsys.readouterr().err


# --- Redis Cluster


@pytest.mark.release_cases
@pytest.mark.parametrize("program", PROGRAMS[::2])
def test_a_cluster_is_followed_through_a_migration_and_a_failover(shards: list[Server], ours: Server) -> None:
    first, second, replica = shards
    slot = key_slot(b"b")
    first.run("MSET {b}1 1 {b}2 2 {b}3 3 {b}4 4", "MSET {c}1 1 {c}2 2")
    second.run("SET a 1")
    with following(first.url, ours.port) as process:
        process.wait_for("caught up")
        second.run(f"CLUSTER SETSLOT {slot} IMPORTING {id_of(first)}")
        first.run(f"CLUSTER SETSLOT {slot} MIGRATING {id_of(second)}", "DEL {b}4")
        first[0].migrate(HOST, second.port, ["{b}1"], 0, 5000)
        second.run("ASKING", "SET {b}new 5")
        first.run("SET {b}2 half")
        wanted = [b"1", b"half", None, b"5"]
        wait_until("both halves arrive", lambda: ours.run("MGET {b}1 {b}2 {b}4 {b}new") == wanted)
        first[0].migrate(HOST, second.port, ["{b}2", "{b}3"], 0, 5000)
        for each in (second, first):
            each.run(f"CLUSTER SETSLOT {slot} NODE {id_of(second)}")
        second.run("SET {b}3 moved")
        wait_until("the slot is read at its new master", lambda: ours[0].get("{b}3") == b"moved")
        assert "comparing all keys again" not in process.said
        first.run("WAIT 1 10000")
        with process.frozen():
            first[0].shutdown(nosave=True)
            replica.run("CLUSTER FAILOVER TAKEOVER")
            wait_until("the replica serves", lambda: b"state:ok" in replica.run("CLUSTER INFO"))
            replica.run("DEL {c}1", "SET {c}2 later")
        process.wait_for("comparing all keys again", "caught up")
        second.run("SET a last")
        process.end()
    assert ours.data() == [replica.data()[0] | second.data()[0]]
    assert len(ours.data()[0]) == 6


@pytest.mark.parametrize("program", PROGRAMS[1:])
def test_a_slot_that_moves_as_a_whole_is_followed(shards: list[Server], ours: Server, program: str) -> None:
    first, second, _ = shards
    slot = key_slot(b"b")
    first.run("MSET {b}1 1 {b}2 2 {b}3 3")
    with following(first.url, ours.port) as process:
        process.wait_for("caught up")
        with process.frozen():
            first.run("SET {b}1 before")
            if program == "valkey-9":
                first.run(f"CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id_of(second)}")
            else:
                second.run(f"CLUSTER MIGRATION IMPORT {slot} {slot}")
            wait_until("the slot has moved", lambda: f" {slot}".encode() in own_line(second).partition(b"connected")[2])
            second.run("DEL {b}2")
        process.end()
    assert ours.data() == [{b"{b}1": (False, b"before"), b"{b}3": (False, b"3")}]


@pytest.mark.stock("redis-cli")
def test_slots_that_move_all_the_time_are_followed(shards: list[Server], ours: Server) -> None:
    """A slot that moved between the questions to two masters was taken for one without a master."""
    first, second, _ = shards
    with redis.RedisCluster(HOST, first.port) as source, following(first.url, ours.port) as process:
        source.mset_nonatomic({f"key{number}": number for number in range(1000)})
        command = [
            "redis-cli",
            "--cluster",
            "reshard",
            f"{HOST}:{first.port}",
            "--cluster-yes",
            "--cluster-slots",
            "1000",
        ]
        command += ["--cluster-from", id_of(second), "--cluster-to", id_of(first)]
        with repeated(lambda number: (source.delete(f"key{number}"), source.set(f"key{number + 500}", "later"))):
            subprocess.run(command, stdout=subprocess.DEVNULL, check=True, timeout=300)
        process.wait_for("caught up")
        process.end()
    names = first[0].keys() + second[0].keys()
    with redis.RedisCluster(HOST, first.port) as source:
        assert (ours[0].dbsize(), ours[0].mget(names)) == (len(names), source.mget_nonatomic(names))


def own_line(server: Server) -> bytes:
    return next(line for line in server.run("CLUSTER NODES").splitlines() if b"myself" in line)
