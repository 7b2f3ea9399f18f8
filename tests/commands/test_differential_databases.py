"""Random commands over several databases get the replies of redis-server, and leave the same keys in each database."""

import random
import time

import pytest

from respkv.databases import PREFIX_START
from tests.support.harness import World
from tests.support.replies import decoded, plain
from tests.support.stock import StockConnection, stock_server

pytestmark = pytest.mark.stock("redis-server")

DATABASES = [0, 1, 2, 15]
KEYS = [
    b"a",
    b"b",
    b"",
    b"w1",
    b"w2",
    b"{a}c",
    PREFIX_START,
    PREFIX_START + b"\x01a",
    PREFIX_START + b"\x00a",
    PREFIX_START + b"\xff" + PREFIX_START,
]
IN_SCRIPTS = [
    *("SET k v", "SET k v NX", "SET k v EXAT 4102444800", "GET k", "INCR k", "APPEND k v", "EXPIRETIME k", "TYPE k"),
    *("MSET k v k v", "MSETNX k v k v", "MGET k k k", "DEL k k", "EXISTS k k", "RENAME k k", "RENAMENX k k"),
    *("COPY k k", "COPY k k REPLACE", "RPUSH k v v", "LRANGE k 0 -1", "LMOVE k k LEFT RIGHT", "LMPOP 2 k k LEFT"),
    *("SADD k v v", "SMOVE k k v", "SUNIONSTORE k k k", "ZADD k v v", "ZMPOP 2 k k MIN", "ZUNION 2 k k", "HSET k v v"),
    *("SORT k GET w* GET #", "SORT k BY w* STORE k", "SORT_RO k GET w*->1", "DBSIZE"),
]
OTHERS = [
    *("SELECT d", "MOVE k d", "COPY k k DB d", "COPY k k DB d REPLACE") * 3,
    *("XADD k v v v", "XREAD STREAMS k k 0 0", "XREADGROUP GROUP g c STREAMS k >", "XGROUP SETID k g 0"),
]
CALL = b"return redis.pcall(unpack(ARGV))"
LIST = (
    b"local found = redis.call('keys', 'w*') table.sort(found) return {found, #redis.call('scan', 0, 'count', 99)[2]}"
)


def line(rng, forms):
    choices = {"k": KEYS, "v": [b"1", b"2", b"3"], "d": [b"%d" % number for number in [*DATABASES, 16]]}
    return [rng.choice(choices.get(word, [word.encode()])) for word in rng.choice(forms).split()]


def packet(rng, database, *, is_distributed):
    """Return commands that begin in a database, perhaps as a transaction."""
    lines = []
    for _ in range(rng.randint(1, 6)):
        chance = rng.random()
        if chance < 0.01:
            words = [b"FLUSHDB"]
        elif chance < 0.3 and (database or not is_distributed):
            words = [b"EVAL", LIST, b"0"] if chance < 0.05 else [b"EVAL", CALL, b"0", *line(rng, IN_SCRIPTS)]
        else:
            words = line(rng, IN_SCRIPTS + OTHERS)
        if words[0] == b"SELECT" and int(words[1]) in DATABASES:
            database = int(words[1])
        lines.append(words)
    return ([[b"MULTI"], *lines, [b"EXEC"]] if rng.random() < 0.3 else lines), database


def contents(client, database):
    (_, keys) = decoded(client.ask(f"SELECT {database}", "KEYS *"))
    return {key: decoded(client.ask([b"TYPE", key], [b"EXPIRETIME", key])) for key in keys}


def compare(ours, theirs, *, seed, packets_count, is_distributed):
    rng, database = random.Random(seed), 0
    for _ in range(packets_count):
        lines, after = packet(rng, database, is_distributed=is_distributed)
        assert plain(decoded(ours.ask(*lines))) == plain(decoded(theirs.ask(*lines))), (database, lines)
        database = after
    for database in DATABASES:
        assert contents(ours, database) == contents(theirs, database)


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "cluster_enabled"), [(1, "yes"), (3, "no"), (5, "yes")])
def test_random_commands_over_several_databases_get_the_replies_of_redis(tmp_path, nodes, cluster_enabled):
    world = World(nodes, epoch_ms=time.time_ns() // 1_000_000, cluster_enabled=cluster_enabled)
    with stock_server(tmp_path) as path, StockConnection(path) as theirs:
        compare(world.connect(), theirs, seed=nodes, packets_count=500, is_distributed=cluster_enabled == "yes")


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_random_commands_in_a_linearizable_database_get_the_replies_of_redis(tmp_path, nodes):
    world = World(nodes, epoch_ms=time.time_ns() // 1_000_000, db2_consistency="linearizable")
    ours, rng = world.connect(), random.Random(nodes)
    with stock_server(tmp_path) as path, StockConnection(path) as theirs:
        assert ours.ask("SELECT 2") == theirs.ask("SELECT 2")
        for _ in range(300):
            lines, _ = packet(rng, 2, is_distributed=True)
            refused = {b"SELECT", b"MOVE", b"DB", *([b"FLUSHDB"] if [b"MULTI"] in lines else [])}
            lines = [words for words in lines if refused.isdisjoint(words)] or [[b"PING"]]
            assert plain(decoded(ours.ask(*lines))) == plain(decoded(theirs.ask(*lines))), lines
        assert contents(ours, 2) == contents(theirs, 2)
