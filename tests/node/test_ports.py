"""On each of `standalone-port`, `sentinel-port` and `shard-port`, a node is one kind of Redis server."""

import re
from collections import Counter

import pytest

from respkv.config.checks import start_problems
from respkv.config.directive import InvalidArgumentError
from respkv.config.ports import Port, decode_ports
from respkv.config.settings import Settings
from respkv.databases import prefix_for
from respkv.node import turns
from respkv.placement.slots import SLOT_COUNT, key_slot
from tests.support.harness import World

USUAL, STANDALONE, SENTINEL, SHARD = 7001, 7101, 7201, 7301
"""The ports of the first node."""
NO_CLUSTER = b"-ERR This instance has cluster support disabled\r\n"
KEYS = [b"key%d" % number for number in range(60)]


def ports_of(index):
    firsts = {"standalone-port": STANDALONE, "sentinel-port": SENTINEL, "shard-port": SHARD}
    return {name: str(first + index) for name, first in firsts.items()}


def world_of(count, *, lacking=(), **directives):
    """The nodes in `lacking` publish no ports, like those of release 0.5.0."""
    return World(count, of_node=lambda index: {} if index in lacking else ports_of(index), **directives)


def at(world, first_port, index=0):
    return world.connect(index, port=first_port + index)


def info(client, *sections):
    return dict(line.split(":", 1) for line in client("INFO", *sections).decode().split("\r\n") if ":" in line)


def fields(entry):
    return dict(zip(entry[::2], entry[1::2], strict=True))


def named(client, name):
    return int(client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)[1])


def replicas_of(world, database):
    """Return their indexes, the leader first."""
    node = world.nodes[0]
    partition = node.store.layout.partitions_behind(prefix_for(database, is_distributed=True)).start
    return [world.processes.index(world.by_node[each]) for each in node.coordinator.table.primaries(partition)]


def masters(world, *, asked=0):
    """Connect to all masters, as a cluster client does."""
    ranges = at(world, SHARD, asked)("CLUSTER", "SLOTS")
    assert sum(last - first + 1 for first, last, *_ in ranges) == SLOT_COUNT
    return {port: at(world, SHARD, port - SHARD) for port in sorted({entry[2][1] for entry in ranges})}


def key_at(world, index, *, is_held):
    node = world.nodes[index]
    return next(key for key in KEYS if node.coordinator.table.holds[node.store.partition(key)] == is_held).decode()


def scanned(client):
    cursor, found = client("SCAN", 0)
    while cursor != b"0":
        cursor, more = client("SCAN", cursor)
        found += more
    return found


@pytest.mark.slow
@pytest.mark.parametrize("chosen", [{}, {"scan_scope": "primary", "cluster_redirect": "yes"}])
def test_standalone_port_is_one_redis_whatever_is_chosen_for_port(chosen):
    """StackExchange.Redis reads `redis_mode`, rueidis tries CLUSTER SLOTS, and redis-commander `cluster_enabled`."""
    world = world_of(5, **chosen)
    client = at(world, STANDALONE)
    told = info(client)
    assert [told[name] for name in ("redis_mode", "cluster_enabled", "role")] == ["standalone", "0", "master"]
    assert (told["tcp_port"], client("CONFIG", "GET", "port")) == ("7101", [b"port", b"7101"])
    assert b"laddr=127.0.0.1:7101" in client("CLIENT", "INFO")
    assert (fields(client("HELLO", 2))[b"mode"], client("ROLE")[0]) == (b"standalone", b"master")
    refused = ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER INFO", "CLUSTER NODES", "READONLY", "ASKING"]
    assert client.ask(*refused) == NO_CLUSTER * len(refused)
    assert client.ask("SENTINEL MASTERS").startswith(b"-ERR unknown command 'SENTINEL'")
    assert {client("SET", key, 1) for key in KEYS} == {b"OK"}
    assert (client("DBSIZE"), sorted(scanned(client)), client("MGET", *KEYS)) == (60, sorted(KEYS), [b"1"] * 60)
    replies = client.ask("RESET", "MULTI", "INFO cluster", "DBSIZE", "EXEC")
    assert replies.endswith(b"cluster_enabled:0\r\n\r\n:60\r\n")
    assert client.ask("FLUSHALL", "DBSIZE", "SELECT 1", "MSET a 1 b 2") == b"+OK\r\n:0\r\n+OK\r\n+OK\r\n"
    usual = info(world.connect())
    assert (usual["redis_mode"], usual["cluster_enabled"], "server_mode" in usual) == ("cluster", "1", False)


def test_sentinel_port_is_a_sentinel_and_nothing_else():
    world = world_of(3)
    client = at(world, SENTINEL)
    told = info(client)
    assert (told["redis_mode"], told["server_mode"], told["sentinel_masters"]) == ("sentinel", "sentinel", "17")
    port = STANDALONE + replicas_of(world, 0)[0]
    assert told["master0"] == f"name=mymaster,status=ok,address=127.0.0.1:{port},slaves=2,sentinels=3"
    assert {"role", "used_memory", "cluster_enabled"}.isdisjoint(info(client, "everything"))
    hello = fields(client("HELLO", 2))
    assert (hello[b"mode"], b"role" in hello) == (b"sentinel", False)
    assert (client("ROLE")[0], client("ROLE")[1][:2]) == (b"sentinel", [b"mymaster", b"db0"])
    lines = "GET k,SET k v,INCR k,MGET k,MULTI,SELECT 1,EVAL return 0,PUBLISH c m,CLUSTER SLOTS,CONFIG GET port"
    for line in [*lines.split(","), "SYNC", "MONITOR", "SHUTDOWN", "RESPKV REDIRECT NO"]:
        reply = client.ask(line)
        assert reply.startswith(b"-ERR unknown command"), line
        assert b"serves data on port 7101" in reply
    assert client.ask("CLIENT SETNAME me", "RESET", "PING") == b"+OK\r\n+RESET\r\n+PONG\r\n"
    assert client.ask("SET k v").startswith(b"-ERR unknown command")


@pytest.mark.slow
def test_sentinel_port_names_standalone_ports_and_sentinel_ports():
    world = world_of(5)
    leader, *others = replicas_of(world, 1)
    for index in range(5):
        client = at(world, SENTINEL, index)
        assert named(client, "db1") == STANDALONE + leader
        assert client("SENTINEL", "GET-PRIMARY-ADDR-BY-NAME", "db1")[1] == b"%d" % (STANDALONE + leader)
        assert fields(client("SENTINEL", "PRIMARY", "db1"))[b"num-slaves"] == b"2"
        replicas = [fields(entry) for entry in client("SENTINEL", "REPLICAS", "db1")]
        assert [(int(each[b"port"]) - STANDALONE, each[b"flags"]) for each in replicas] == [
            (o, b"slave") for o in others
        ]
        sentinels = {int(fields(entry)[b"port"]) - SENTINEL for entry in client("SENTINEL", "SENTINELS", "db1")}
        assert sentinels == set(range(5)) - {index}
    assert (named(world.connect(), "db1"), world.connect()("SENTINEL", "REPLICAS", "db1")) == (USUAL + leader, [])


def test_sentinel_port_accepts_tracking_and_tells_of_no_key():
    """Rueidis closes a connection on which CLIENT TRACKING fails."""
    world = world_of(1)
    sentinel, tracking = at(world, SENTINEL), world.connect()
    for client in (sentinel, tracking):
        assert client.ask("HELLO 3", "CLIENT TRACKING ON BCAST").endswith(b"+OK\r\n")
    for line in ("SET secret 1", "FLUSHALL"):
        world.connect().ask(line)
        world.run(0.5)
    assert (b"secret" in tracking.take(), sentinel.take()) == (True, b"")
    assert sentinel.ask("CLIENT TRACKING OFF", "CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES") == b"+OK\r\n" * 3


def test_pause_on_the_sentinel_port_holds_only_its_clients():
    world = world_of(1)
    sentinel = at(world, SENTINEL)
    sentinel.post("CLIENT PAUSE 500", "PING")
    world.run(0.1)
    assert world.connect().ask("SET k 1") == b"+OK\r\n"
    assert sentinel.take() == b"+OK\r\n"
    world.run(0.5)
    assert sentinel.take() == b"+PONG\r\n"


@pytest.mark.slow
def test_sentinel_port_answers_those_who_manage_it():
    world = world_of(3)
    client = at(world, SENTINEL)
    assert client("SENTINEL", "CONFIG", "GET", "LOG*", "none") == [b"loglevel", b"notice"]
    lines = ["SENTINEL RESET db1*", "SENTINEL FLUSHCONFIG", "SENTINEL PENDING-SCRIPTS"]
    assert client.ask(*lines) == b":7\r\n+OK\r\n*0\r\n"
    assert client("SENTINEL", "INFO-CACHE", "db1", "none") == [b"db1", [[0, None]] * 3]
    for line in ("SET db1 quorum 2", "CONFIG SET loglevel debug", "DEBUG"):
        assert b"send CONFIG SET" in client.ask(f"SENTINEL {line}")
    world.crash(1)
    world.run(2.0)
    down = [client("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", STANDALONE + n, 0, "*")[0] for n in range(3)]
    assert down == [0, 1, 0]
    others = {entry[5]: fields(entry) for entry in client("SENTINEL", "SENTINELS", "db1")}
    assert int(others[b"7203"][b"last-ok-ping-reply"]) < 1000 < int(others[b"7202"][b"last-ok-ping-reply"])
    assert others[b"7202"][b"down-after-milliseconds"] == b"2500"


def test_named_master_shows_its_live_replicas_whichever_database_is_selected():
    world = world_of(3)
    leader, second, third = replicas_of(world, 1)

    def shown(first_port, index, database=1):
        client = at(world, first_port, index)
        client("SELECT", database)
        told, role = info(client, "replication"), client("ROLE")
        lines = [told[f"slave{number}"] for number in range(int(told["connected_slaves"]))]
        assert lines == [f"ip={ip.decode()},port={int(port)},state=online,offset=0,lag=0" for ip, port, _ in role[2]]
        return [int(port) - STANDALONE for _, port, _ in role[2]]

    assert shown(STANDALONE, leader) == [second, third]
    other = next(number for number in range(1, 16) if replicas_of(world, number)[0] != leader)
    assert sorted(shown(STANDALONE, leader, other)) == sorted([second, third])
    assert shown(USUAL, leader) == []
    world.crash(second)
    world.run(2.0)
    assert shown(STANDALONE, leader) == [third]


def test_only_a_node_that_is_named_for_some_database_shows_replicas():
    """Exporters and health checks select no database, and clients of `mymaster` may select any."""
    world = world_of(3, databases="2")
    sentinel = at(world, SENTINEL)
    while len(named := {int(sentinel("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)[1]) for name in ("db0", "db1")}) < 2:
        assert sentinel("SENTINEL", "FAILOVER", "db1") == b"OK"
    for index in range(3):
        shown = info(at(world, STANDALONE, index), "replication")["connected_slaves"]
        assert shown == ("2" if STANDALONE + index in named else "0")


@pytest.mark.slow
def test_each_port_gets_its_own_messages():
    """Lettuce subscribes to `*` on Sentinels."""
    world = world_of(3)
    old, new, asked = replicas_of(world, 1)
    listeners = {first: at(world, first, asked) for first in (USUAL, STANDALONE, SENTINEL, SHARD)}
    for listener in listeners.values():
        assert listener("PSUBSCRIBE", "*")[2] == 1
    assert world.connect(new)("PUBLISH", "news", "private") == 3
    world.crash(old)
    world.run(2.0)
    got = {first: listener.take() for first, listener in listeners.items()}
    assert [first for first in got if b"private" not in got[first]] == [SENTINEL]
    assert [got[first].count(b"\ndb1 ") for first in got] == [1, 0, 1, 0]
    assert b"db1 127.0.0.1 %d 127.0.0.1 %d" % (USUAL + old, USUAL + new) in got[USUAL]
    assert b"db1 127.0.0.1 %d 127.0.0.1 %d" % (STANDALONE + old, STANDALONE + new) in got[SENTINEL]
    flags = [fields(entry)[b"flags"] for entry in at(world, SENTINEL, asked)("SENTINEL", "REPLICAS", "db1")]
    assert flags == [b"s_down,slave,disconnected", b"slave"]
    world.arrive(asked, turns.ClientClosed(listeners[SENTINEL].client_id))
    assert world.nodes[asked].subscriptions.watchers == ({}, {})


@pytest.mark.slow
def test_sentinel_that_cannot_serve_names_another_node_or_accepts_nobody():
    """Lettuce never asks a second Sentinel after an error."""
    world = world_of(5)
    replicas = replicas_of(world, 1)
    asked, other = sorted(set(range(5)) - set(replicas))
    for index in replicas:
        world.crash(index)
    world.run(2.0)
    client, guesses = at(world, SENTINEL, asked), set()
    for _ in replicas:
        guesses.add(named(client, "db1") - STANDALONE)
        world.run(1.0)
    assert guesses == set(replicas)
    assert b"db1" not in [entry[1] for entry in client("SENTINEL", "MASTERS")]
    assert info(client)["master2"].startswith("name=db1,status=odown")
    world.crash(other)
    world.run(2.0)
    assert [at(world, first, asked).is_closed for first in (SENTINEL, STANDALONE, USUAL)] == [True, False, False]


@pytest.mark.slow
def test_sentinel_names_only_nodes_with_the_port():
    world = world_of(5, lacking={1, 2, 3})
    clients = [at(world, SENTINEL, index) for index in (0, 4)]
    for database in range(16):
        expected = [*(index for index in replicas_of(world, database) if index in {0, 4}), None][0]
        (port,) = {named(client, f"db{database}") for client in clients}
        assert port - STANDALONE in ({0, 4} if expected is None else {expected})
    assert [fields(entry)[b"port"] for entry in clients[0]("SENTINEL", "SENTINELS", "db1")] == [b"7205"]


@pytest.mark.slow
@pytest.mark.parametrize(("lacking", "dead"), [((), ()), ((), (2,)), ((1, 2, 3), ()), ((1,), (4,))])
def test_shard_ports_add_up_to_the_keys_and_subscribers(lacking, dead):
    world = world_of(5, lacking=lacking)
    assert world.connect()("MSET", *(word for key in KEYS for word in (key, 1))) == b"OK"
    for index in dead:
        world.crash(index)
    world.run(2.0)
    alive = sorted(set(range(5)) - set(dead))
    for index in alive:
        world.connect(index).ask("SUBSCRIBE c", "SSUBSCRIBE s", f"PSUBSCRIBE p{index}")
    nodes = masters(world)
    assert {port - SHARD for port in nodes} == set(alive) - set(lacking)
    assert len({str(node("CLUSTER", "SLOTS")) for node in nodes.values()}) == 1

    def all_of(*words):
        return [node(*words) for node in nodes.values()]

    assert sum(all_of("DBSIZE")) == len(KEYS)
    assert Counter(key for keys in all_of("KEYS", "*") for key in keys) == Counter(KEYS)
    for node in nodes.values():
        own = scanned(node)
        assert sorted(own) == sorted(node("KEYS", "*"))
        assert node("RANDOMKEY") in own
        assert {node("GET", key) for key in own} == {b"1"}
    assert sum(count for _, count in all_of("PUBSUB", "NUMSUB", "c")) == len(alive)
    assert sum(all_of("PUBSUB", "NUMPAT")) == sum(all_of("PUBLISH", "c", "m")) == len(alive)
    # Some clients ask all masters for a shard channel, and others only that of its slot.
    ranges, slot = nodes[SHARD]("CLUSTER", "SLOTS"), key_slot(b"s")
    (owner,) = [entry[2][1] for entry in ranges if entry[0] <= slot <= entry[1]]
    assert [count for _, count in all_of("PUBSUB", "SHARDNUMSUB", "s")] == [len(alive) * (p == owner) for p in nodes]
    assert all_of("PUBSUB", "SHARDCHANNELS") == [[b"s"] * (port == owner) for port in nodes]
    assert nodes[owner]("SPUBLISH", "s", "m") == world.connect()("PUBSUB", "NUMSUB", "c")[1] == len(alive)
    first_count = nodes[SHARD]("DBSIZE")
    assert (nodes[SHARD]("FLUSHALL"), world.connect()("DBSIZE")) == (b"OK", len(KEYS) - first_count)
    assert (set(all_of("FLUSHALL")), world.connect()("DBSIZE")) == ({b"OK"}, 0)


@pytest.mark.slow
@pytest.mark.parametrize(("lacking", "dead"), [((), ()), ((1,), (3,))])
def test_each_keyspace_event_comes_from_the_master_of_its_key(lacking, dead):
    """A master of a Redis Cluster reports only its own keys, so cluster clients subscribe on all masters."""
    world = world_of(4, lacking=lacking)
    writer = world.connect()
    assert writer("CONFIG", "SET", "notify-keyspace-events", "KE$") == b"OK"
    for index in dead:
        world.crash(index)
    world.run(2.0)
    listeners = masters(world) | {STANDALONE: at(world, STANDALONE), USUAL: world.connect()}
    for listener in listeners.values():
        listener.ask("SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE __keyspace@0__:*", "SUBSCRIBE __keys")
    assert writer("MSET", *(word for key in KEYS for word in (key, 1))) == b"OK"
    writer("PUBLISH", "__keys", "no event")
    world.run(1.0)
    for port, listener in listeners.items():
        own, got = world.connect(port % 100 - 1, port=port)("KEYS", "*"), listener.take()
        assert (len(own) == len(KEYS)) == (port in {STANDALONE, USUAL})
        assert sorted(re.findall(rb"__keyspace@0__:(key\d+)", got)) == sorted(own)
        assert sorted(re.findall(rb":set\r\n\$\d\r\n(key\d+)", got)) == sorted(own)
        assert b"no event" in got


@pytest.mark.slow
def test_shard_port_redirects_while_port_does_not():
    world = world_of(5)
    shard, usual, key = at(world, SHARD), world.connect(), key_at(world, 0, is_held=False)
    moved = b"-MOVED %d 127.0.0.1:%d\r\n" % (key_slot(key.encode()), SHARD + world.leader_of(key.encode()))
    lines = [f"SET {key} 1", f"GET {key}", f"INCR {key}", f"MGET {key}", f"SETEX {key} 9 1"]
    usual.post(*lines)
    assert shard.ask(*lines) == moved * len(lines)
    assert b"-" not in usual.replies(len(lines))
    assert shard.ask("SELECT 0", "SELECT 1") == b"+OK\r\n-ERR SELECT is not allowed in cluster mode\r\n"
    assert shard.ask("SENTINEL MASTERS").startswith(b"-ERR unknown command 'SENTINEL'")
    assert [b"request_policy:all_shards" in each("COMMAND", "INFO", "DBSIZE")[0][7] for each in (shard, usual)] == [
        True,
        False,
    ]
    assert {int(line.split()[1].split(b":")[1][:4]) for line in shard("CLUSTER", "NODES").splitlines()} == {
        *range(7301, 7306)
    }
    assert {fields(fields(each)[b"nodes"][0])[b"port"] for each in shard("CLUSTER", "SHARDS")} == {*range(7301, 7306)}
    # This is how `respkv backup` begins.
    assert (
        shard.ask("RESPKV REDIRECT NO", "DBSIZE", "SELECT 1", "RESET", "DBSIZE")
        == b"+OK\r\n:1\r\n+OK\r\n+RESET\r\n:0\r\n"
    )
    for index in range(1, 5):
        world.crash(index)
    world.run(2.0)
    held = key_at(world, 0, is_held=True)
    assert [each.ask(f"GET {held}").split()[0] for each in (shard, usual)] == [b"-CLUSTERDOWN", b"-NOQUORUM"]


def test_shard_port_is_standalone_without_a_distributed_database():
    client = at(world_of(3, cluster_enabled="no"), SHARD)
    assert client.ask("CLUSTER SLOTS", "SELECT 1") == NO_CLUSTER + b"+OK\r\n"


def test_clients_get_announced_ports_with_the_same_encryption():
    def of_node(index):
        announced = {f"cluster-announce-{name}": str(int(port) + 20000) for name, port in ports_of(index).items()}
        return {name: f"{port} tls" if index else port for name, port in ports_of(index).items()} | announced

    world = World(3, of_node=of_node)
    sentinel = at(world, SENTINEL, 1)
    assert {entry[2][1] for entry in at(world, SHARD, 1)("CLUSTER", "SLOTS")} == {27302, 27303}
    assert {named(sentinel, f"db{number}") for number in range(16)} == {27102, 27103}
    assert [fields(entry)[b"port"] for entry in sentinel("SENTINEL", "SENTINELS", "db0")] == [b"27203"]
    assert at(world, STANDALONE, 1)("CONFIG", "GET", "port", "tls-port") == [b"port", b"0", b"tls-port", b"7102"]


@pytest.mark.parametrize(("first", "line"), [(STANDALONE, "GET k"), (SENTINEL, "SENTINEL MYID"), (SHARD, "GET k")])
def test_passwords_and_rights_hold_on_each_port(first, line):
    world = world_of(1, requirepass="secret")
    assert world.connect().ask("AUTH secret", "ACL SETUSER weak on >pw +ping") == b"+OK\r\n+OK\r\n"
    client = at(world, first)
    replies = client.ask(line, "AUTH weak pw", line, "AUTH secret", line).split(b"\r\n")
    assert [reply[:7] for reply in replies[:4]] == [b"-NOAUTH", b"+OK", b"-NOPERM", b"+OK"]
    assert replies[4].startswith(b"$")


@pytest.mark.parametrize(
    ("directives", "problem"),
    [
        ({"sentinel-port": "7201"}, "sentinel-port needs standalone-port"),
        ({"shard-port": "6379"}, "port and shard-port are both 6379"),
        ({"shard-port": "7101", "standalone-port": "7101"}, "standalone-port and shard-port are both 7101"),
        ({"shard-port": "16379"}, "shard-port 16379 is the port for other nodes"),
        ({"shard-port": "7301 TLS"}, "shard-port needs tls-cert-file and tls-key-file"),
        ({"shard-port": "7301", "port": "0", "unixsocket": "s"}, "shard-port needs a port or a tls-port"),
    ],
)
def test_impossible_ports_stop_the_start(directives, problem):
    settings = Settings()
    settings.update(directives)
    assert next(start_problems(settings)).startswith(problem)


@pytest.mark.parametrize("text", ["", "tls", "7101 ssl", "7101 tls tls", "65536", "-1"])
def test_malformed_ports_are_refused(text):
    with pytest.raises(InvalidArgumentError):
        Settings().update({"standalone-port": text})


def test_gossip_of_later_releases_is_skipped():
    assert decode_ports("shard:1:quic,standalone:7101:tls,,sentinel:x") == {"standalone": Port(7101, has_tls=True)}
