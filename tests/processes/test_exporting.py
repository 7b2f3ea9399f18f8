"""What only `respkv export` does. `test_following.py` runs the tests of `import --follow` in both directions."""

from __future__ import annotations

import random
import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import redis

from respkv.cli import following as run
from respkv.copying import export_writer, redis_source
from respkv.copying.follow import mirror
from respkv.copying.follow.cluster_source import LiveCluster
from respkv.copying.follow.follower import Follower
from respkv.datatypes.types.entry_ids import pack_id
from respkv.datatypes.types.streams import LATE_PREFIX
from respkv.placement.slots import key_slot
from tests.support import copy_servers
from tests.support.certificates import Authority
from tests.support.command_line import respkv
from tests.support.copy_servers import Server, groups_of, id_of, repeated
from tests.support.following import NO_FAULTS, following
from tests.support.sample_data import EXPIRY_MS, LIBRARY, fill
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, Cluster, free_ports, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.stock("redis-server")]

ours, program, theirs, shards = copy_servers.ours, copy_servers.program, copy_servers.theirs, copy_servers.shards
Export = Callable[..., tuple[int, str]]
FOLLOW = "export --follow"
READER = (
    "+@read +@connection +info +config|get +function|list +respkv|status +ft._list +ft.info +ft.aliaslist "
    "+subscribe &__redis__:invalidate"
)


@pytest.fixture
def export(ours: Server, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Export:
    """Runs an export in this process, without waiting for faults. Returns its exit code and all that it has said."""
    monkeypatch.setattr(LiveCluster, "quiet_s", lambda _: 0)
    monkeypatch.setattr(run, "QUIET_S", 0)

    def exporting(url: str, *options: object) -> tuple[int, str]:
        code = respkv("export", url, "-p", ours.port, *options)
        return code, " ".join("".join(capsys.readouterr()).split())

    return exporting


def stream_of(client: Any, key: str) -> list[Any]:
    info = client.xinfo_stream(key)
    counters = [info[name] for name in ("last-generated-id", "entries-added", "max-deleted-entry-id")]
    pending = [each["times_delivered"] for each in client.xpending_range(key, "g", "-", "+", 9)]
    return [client.xrange(key), counters, groups_of(client, key), pending]


@pytest.mark.parametrize(
    "program", [pytest.param(name, marks=pytest.mark.stock(name)) for name in ("redis-7.2", "redis-8", "valkey-9")]
)
def test_large_keys_arrive_in_pieces_and_what_the_target_cannot_hold_is_named(
    ours: Server, theirs: Server, export: Export, program: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redis_source, "BATCH_BYTES_MAX", 30_000)
    monkeypatch.setattr(redis_source, "READ_PIECE_BYTES", 20_000)
    monkeypatch.setattr(export_writer, "BATCH_BYTES_MAX", 30_000)
    source, target = ours[1], theirs[1]
    for key, length in (("long", 9000), ("ambiguous", 0)):
        for number in range(1, 8):
            source.xadd(key, {"f": "v" * length}, id=number)
        ours.run("SELECT 1", f"XGROUP CREATE {key} g 0", f"XREADGROUP GROUP g c COUNT 4 STREAMS {key} >")
        # Entry 1 becomes late, as after a network cut.
        ours.run("SELECT 1", f"XACK {key} g 1")
        source.execute_command("RESPKV", "PIECE", key, "stream", LATE_PREFIX + b"\0\0\0\1g" + pack_id(1, 0), "")
        assert ours.run("SELECT 1", f"RESPKV LATE {key} g") == [b"1-0"]
        ours.run("SELECT 1", f"XDEL {key} 2 7", f"XCLAIM {key} g d 0 3 RETRYCOUNT 5", f"EXPIRE {key} 1000")
    # Redis before 8.8 crashed when a client read this entry from a payload of respkv.
    source.xadd("ambiguous", {"f": "v" * 16_378}, id=9)
    for key, count in (("fields", 2), ("many-fields", 1500)):
        source.hset(key, mapping=dict.fromkeys(range(count), "value" * 5))
        source.hpexpireat(key, EXPIRY_MS, 1)
    for key, count in (("members", 2), ("many-members", 1500), ("lasting-members", 1500)):
        source.sadd(key, *[f"{number:030}" for number in range(count)])
    ours.run("SELECT 1", *[f"SADDEX {key} PXAT {EXPIRY_MS} MEMBERS 1 m" for key in ("members", "many-members")])
    for offset in range(0, 1 << 20, 1 << 16):
        source.setbit("bits", offset + 30_000, 1)
    ours.run("SELECT 1", "JSON.SET document $ 1", "BF.ADD filter a", "FT.CREATE index SCHEMA n NUMERIC")
    code, said = export(theirs.url, "--bitmaps", "bits")
    ours.run("SELECT 1", "FT.DROPINDEX index")
    assert code == 1, said
    assert "warning: the target cannot hold JSON documents, Bloom filters" in said
    assert "document: in database 1: the target cannot hold JSON documents" in said
    assert "filter: in database 1: the target cannot hold Bloom filters" in said
    assert "the search index index: in database 1: the target cannot hold search indexes" in said
    assert "members: in database 1: the target cannot hold sets whose members expire" in said
    assert (target.exists("members", "many-members"), target.scard("lasting-members")) == (0, 1500)
    assert said.count("not copied") == 4 + (program == "redis-7.2"), said
    for key in ("long", "ambiguous"):
        assert [each["message_id"] for each in target.xpending_range(key, "g", "-", "+", 9, "respkv:late")] == [b"1-0"]
        target.xack(key, "g", "1-0")
        assert stream_of(target, key) == stream_of(source, key)
        assert 0 < target.ttl(key) <= 1000
    assert target.get("bits") == source.get("bits")
    for key in ("fields", "many-fields"):
        if program == "redis-7.2":
            assert not target.exists(key)
        else:
            assert target.hgetall(key) == source.hgetall(key)
            assert target.hpexpiretime(key, 0, 1) == [-1, EXPIRY_MS]


def test_nothing_is_overwritten_without_consent(ours: Server, theirs: Server, export: Export, cluster: Cluster) -> None:
    ours.run("SET a ours", "SELECT 2", "SET b ours")
    ours[0].function_load(LIBRARY)
    theirs.run("SELECT 2", "MSET b theirs c theirs")
    theirs[0].function_load(LIBRARY.replace("'hi'", "'theirs'"))
    before = theirs.data(0, 2)
    for url, options, reason in [
        (theirs.url, [], "nothing was written, because database 2 of the target has keys"),
        (theirs.url, ["--database", 0], "the target has its own version of the function library mine"),
        (theirs.url + "/3", [], "the source uses these databases: 0 (1 keys), 2 (1 keys)"),
        (theirs.url + "/3", ["--into", 4], "the URL names database 3, and --into names database 4"),
        (Server(cluster[1].port).url + "/5", ["--database", 0, "--replace"], "is the cluster itself"),
        (ours.url, ["-p", theirs.port], "is no node of respkv"),
    ]:
        code, said = export(url, *options)
        assert (code, reason in said) == (1, True), said
    assert (theirs.data(0, 2), theirs.run("FCALL hello 0")) == (before, b"theirs")
    code, said = export(theirs.url, "--replace")
    assert (code, "both sides are equal (databases 0, 2)" in said) == (0, True), said
    assert (theirs.data(0, 2), theirs.run("FCALL hello 0")) == (ours.data(0, 2), b"hi")


@pytest.mark.parametrize("is_managed", [False, True])
def test_a_key_beyond_the_limits_of_the_target_is_named_and_keeps_its_old_value(
    ours: Server, theirs: Server, export: Export, monkeypatch: pytest.MonkeyPatch, *, is_managed: bool
) -> None:
    monkeypatch.setattr(redis_source, "BATCH_BYTES_MAX", 2_000_000)
    source, noise = ours[0], random.Random(1).randbytes
    source.set("text", noise(1_200_000))
    source.rpush("list", "first", noise(1_200_000), noise(1_200_000))
    source.rpush("divisible", *(noise(100_000) for _ in range(12)))
    source.expire("divisible", 1000)
    limit = "client-query-buffer-limit" if is_managed else "proto-max-bulk-len"
    theirs.run("MSET text old list old divisible old", f"CONFIG SET {limit} 1mb")
    if is_managed:
        theirs.run("ACL SETUSER default -config -rename")
    code, said = export(theirs.url, "--replace")
    reason = (
        "the target accepts: it drops a request of 1200000 bytes" if is_managed else f"the target's {limit} (1048576"
    )
    assert (code, f": the value is longer than {reason}" in said, limit in said) == (1, True, True), said
    assert re.search("not copied: (text, list|list, text): ", said), said
    assert theirs.run("MGET text list") == [b"old", b"old"]
    assert theirs.run("LRANGE divisible 0 -1") == source.lrange("divisible", 0, -1)
    assert (theirs.run("DBSIZE"), 0 < theirs.run("TTL divisible") <= 1000) == (3, True)


def test_a_managed_service_gets_all_keys_and_its_own_writes_are_undone(
    ours: Server, theirs: Server, export: Export, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours.run("SET a 1", "RPUSH l x y", "SADD s x", "ZADD z 1.5 x", "HSET h f v", "EXPIRE h 1000")
    theirs.run("ACL SETUSER managed on >x ~* +@all -client -function -restore -config")
    begin_round = Follower.begin_round

    def overwriting(follower: Follower, *, is_watching: bool) -> float:
        if not is_watching:
            while follower.waiting_count:
                follower.step()
            theirs.run("SET a foreign")
        return begin_round(follower, is_watching=is_watching)

    monkeypatch.setattr(Follower, "begin_round", overwriting)
    code, said = export(f"redis://managed:x@{HOST}:{theirs.port}")
    assert (code, "warning: the target does not report changed keys" in said) == (0, True), said
    assert theirs.data() == ours.data()


def test_a_library_stays_until_its_replacement_is_known_to_load(ours: Server, theirs: Server, export: Export) -> None:
    ours[0].function_load(LIBRARY)
    theirs[0].function_load(LIBRARY.replace("name=mine", "name=former").replace("'hi'", "'theirs'"))
    theirs.run("ACL SETUSER default -function|restore")
    code, said = export(theirs.url, "--replace-all")
    assert (code, "the function library mine" in said, theirs.run("FCALL hello 0")) == (1, True, b"theirs"), said
    theirs.run("ACL SETUSER default +@all")
    code, said = export(theirs.url, "--replace-all")
    assert (code, theirs.run("FCALL hello 0")) == (0, b"hi"), said


def test_a_key_that_the_target_alters_is_not_blamed_on_writers(
    ours: Server, theirs: Server, export: Export, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "_setting", lambda item, text: [b"SET", item.key, text + b"!"])
    ours.run("SET a 1")
    code, said = export(theirs.url)
    assert (code, "not copied: a: it differs after each copy" in said, "writers" in said) == (1, True, False), said


def test_without_follow_writers_make_it_fail(
    ours: Server, theirs: Server, export: Export, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "QUIET_S", 60)
    source = ours[0]
    source.set("busy", "first")
    with repeated(lambda number: source.set("busy", number)):
        code, said = export(theirs.url)
    assert (code, "Still changing: busy. Stop them, or use --follow" in said) == (1, True), said


@pytest.mark.stock("openssl")
def test_both_sides_have_their_own_login(
    ours: Server, export: Export, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The users have the rights that the manual names."""
    authority, (port, tls_port) = Authority(tmp_path / "ca"), free_ports(2)
    authority.issue("own")
    ca, cert, key = map(authority.path, ("ca.crt", "own.crt", "own.key"))
    tls = ("--tls-port", str(tls_port), "--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key)
    url = f"rediss://writer:{{}}@{HOST}:{tls_port}?ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}"
    ours.run("RPUSH list a", "XADD s 1 f v", "XGROUP CREATE s g 0", f"ACL SETUSER reader on >own ~* {READER}")
    ours[0].function_load(LIBRARY)
    monkeypatch.setenv("RESPKV_USER", "reader")
    with stock_server(tmp_path, "--port", str(port), *tls):
        theirs = Server(port)
        theirs.run("ACL SETUSER writer on >secret ~* +@read +@write +@connection +info +function")
        code, said = export(url.format("wrong"), "-a", "own")
        assert (code, "refused the password" in said) == (2, True), said
        code, said = export(url.format("secret"), "-a", "own")
        ours.run("ACL DELUSER reader")
        assert (code, "secret" in said, theirs.data()) == (0, False, ours.data()), said
        assert "without a limit" not in said


def test_another_cluster_gets_all_types_and_indexes(ours: Server, export: Export, tmp_path: Path) -> None:
    ours.run("JSON.SET document $ [1,2.5]", "BF.ADD filter a", "HSET h n 1", f"HPEXPIREAT h {EXPIRY_MS} FIELDS 1 n")
    ours.run("FT.CREATE numbers SCHEMA n NUMERIC", "FT.ALIASADD alias numbers", "SELECT 7", "SET seven 7")
    ours.run(f"SADDEX s PXAT {EXPIRY_MS} MEMBERS 1 m")
    ours[7].rpush("long", *range(5000))
    with running_cluster(tmp_path, count=1, directives=("--ring-size", "16")) as other:
        theirs = Server(other[0].port)
        theirs.run("SELECT 7", "SET long old")
        code, said = export(theirs.url, "--replace")
        ours.run("FT.DROPINDEX numbers")
        assert (code, "warning" in said) == (0, False), said
        assert [theirs.run(line) for line in ("JSON.GET document", "BF.EXISTS filter a")] == [b"[1,2.5]", 1]
        assert (theirs.run("HPEXPIRETIME h FIELDS 1 n"), theirs.data(7)) == ([EXPIRY_MS], ours.data(7))
        assert theirs.run("SPEXPIRETIME s MEMBERS 1 m") == [EXPIRY_MS]
        wait_until("the index is built", lambda: other[0].ask("FT.SEARCH", "alias", "*", "NOCONTENT") == [1, b"h"])


def test_a_redis_cluster_is_written_through_a_migration_and_a_failover(
    ours: Server, shards: list[Server], export: Export
) -> None:
    first, second, replica = shards
    slot = key_slot(b"b")
    fill(ours[3])
    ours.run("SELECT 3", "MSET {b}1 1 {b}2 2 {b}3 3 {c}1 1")
    ours[0].function_load(LIBRARY)
    code, said = export(first.url)
    assert (code, "database 3 cannot be used" in said, "--database N --into M" in said) == (1, True, True), said
    first[0].function_load(LIBRARY)
    second.run("SET a stale")
    options = ("--database", 3, "--replace")
    with following(replica.url, ours.port, *options, setup=NO_FAULTS, command=FOLLOW) as process:
        process.wait_for("caught up")
        second.run(f"CLUSTER SETSLOT {slot} IMPORTING {id_of(first)}")
        first.run(f"CLUSTER SETSLOT {slot} MIGRATING {id_of(second)}")
        first[0].migrate(HOST, second.port, ["{b}1"], 0, 5000)
        ours.run("SELECT 3", "MSET {b}1 moved {b}2 staying {b}new 4")
        wait_until("the receiver has its half", lambda: second.run("ASKING", "GET {b}new") == b"4")
        first[0].migrate(HOST, second.port, ["{b}2", "{b}3"], 0, 5000)
        for each in (second, first):
            each.run(f"CLUSTER SETSLOT {slot} NODE {id_of(second)}")
        with process.frozen():
            first[0].shutdown(nosave=True)
            replica.run("CLUSTER FAILOVER TAKEOVER")
            wait_until("the replica serves", lambda: b"state:ok" in replica.run("CLUSTER INFO"))
            replica.run("SET {c}2 foreign")
            ours.run("SELECT 3", "DEL {b}3", "SET {c}1 later")
        process.wait_for("comparing all keys again", "caught up")
        process.end()
    assert ours.data(3) == [replica.data()[0] | second.data()[0]]
    assert replica.run("FCALL hello 0") == second.run("FCALL hello 0") == b"hi"


def test_writes_of_a_region_that_is_cut_off_are_waited_for(theirs: Server, tmp_path: Path) -> None:
    """The other region is quiet, and looks equal. After the cut, the key that both have written has siblings."""
    directives = ("--conflict-resolution", "siblings")
    with running_cluster(tmp_path / "nodes", count=2, regions=("eu", "us"), directives=directives) as cluster:
        near, far = cluster.nodes
        with following(theirs.url, near.port, command=FOLLOW) as process:
            process.wait_for("caught up")
            cluster.link.cut("us")
            process.process.send_signal(signal.SIGINT)
            assert far.ask("MSET", "{a}far", 1, "{a}both", "us") == near.ask("SET", "{a}both", "eu") == b"OK"
            process.wait_for(f"waiting for the cluster: node {far.id[:8]} is")
            cluster.link.heal()
            said = process.end(None, code=1)
    assert "not copied: {a}both: of its concurrent values only the newest" in said
    assert (said.count("not copied"), theirs.run("GET {a}far")) == (1, b"1")


def test_a_node_that_stays_down_is_named(theirs: Server, tmp_path: Path) -> None:
    """A linearizable database is followed meanwhile."""
    with running_cluster(tmp_path / "nodes", count=3, directives=("--db1-consistency", "linearizable")) as cluster:
        ours = Server(cluster[0].port)

        def is_written(value: str) -> bool:
            try:
                return bool(ours[1].set("lock", value))
            except redis.ResponseError:
                return False

        wait_until("database 1 has a leader", lambda: is_written("first"))
        with following(theirs.url, ours.port, setup="run.OUTAGE_S_MAX = 0", command=FOLLOW) as process:
            process.wait_for("caught up")
            cluster[2].kill()
            wait_until("database 1 has a leader again", lambda: is_written("second"))
            wait_until("the write has arrived", lambda: theirs[1].get("lock") == b"second")
            assert f"the latest writes, if any: node {cluster[2].id[:8]} is" in process.end(code=1)
