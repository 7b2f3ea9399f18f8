"""With `close-on-timeout`, a port closes the connection where it would reply -TIMEOUT or -NOQUORUM."""

import pytest

from respkv.coordinator.rpc import TIMED_OUT
from respkv.node.clients.failures import find_failure
from tests.support.harness import World

STANDALONE = 7101
REFUSED = b"-NOQUORUM write needs 2 replicas, 1 can answer; nothing was done\r\n"
TOO_LONG = b"-TIMEOUT the command was carried out, but its reply is too long to be sent (peer-queue-limit)\r\n"


@pytest.mark.parametrize(
    ("replies", "start"),
    [
        (TIMED_OUT, 0),
        (b":1\r\n" + TIMED_OUT * 2, 4),
        (b"*2\r\n+OK\r\n" + REFUSED, 0),
        (b"-EXECABORT Transaction discarded because of: " + REFUSED[1:], 0),
        (b"*1\r\n$%d\r\n\r\n%b\r\n" % (len(TIMED_OUT) + 2, TIMED_OUT), -1),
        (b"-TIMEOUT the lock is taken\r\n", -1),
        (TOO_LONG, -1),
        (b"$900\r\nREDIS0011" + TIMED_OUT, -1),
    ],
)
def test_only_failures_of_the_cluster_are_found(replies, start):
    assert find_failure(replies) == start


def new_world():
    """Only the standalone ports close."""
    return World(
        3, close_on_timeout="standalone-port", of_node=lambda index: {"standalone-port": str(STANDALONE + index)}
    )


def key_led_by(world, index):
    return next(key for number in range(99) if world.leader_of((key := f"k{number}").encode()) == index)


def closed_count(world):
    return int(world.connect()("INFO", "respkv").split(b"clients_closed_on_timeout:")[1].split()[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "earlier"),
    [
        (["INCR {far}"], b""),
        (["INCR {far}", "INCR {far}"], b""),
        (["INCR {far}", "INCR {near}2"], b""),
        (["EVAL return(redis.call('incr',KEYS[1])) 1 {far}"], b""),
        (["MULTI", "INCR {far}", "EXEC"], b"+OK\r\n+QUEUED\r\n"),
        (["MULTI", "INCR {near}", "INCR {far}", "EXEC"], b"+OK\r\n+QUEUED\r\n+QUEUED\r\n"),
    ],
)
def test_death_of_the_leader_closes_after_earlier_replies_and_before_later_commands(lines, earlier):
    world = new_world()
    near, far = key_led_by(world, 0), key_led_by(world, 1)
    lines = [line.format(near=f"{{{near}}}", far=far) for line in lines]
    closing, usual = world.connect(port=STANDALONE), world.connect()
    world.slow_s[1, 0] = 0.5
    closing.post(f"SET {near} 1", *lines, "DBSIZE", "SET later 1")
    usual.post(*lines)
    world.run(0.1)
    world.crash(1)
    world.run(5.0)
    assert (closing.take(), closing.is_closed) == (b"+OK\r\n" + earlier, True)
    assert b"-TIMEOUT" in usual.take()
    assert (usual("GET", "later"), closed_count(world)) == (None, 1)


@pytest.mark.slow
def test_blocked_client_goes_on_at_the_next_leader():
    world = new_world()
    key, client = key_led_by(world, 1), world.connect(port=STANDALONE)
    client.begin("BLPOP", key, 0)
    world.run(0.1)
    world.crash(1)
    world.run(2.0)
    world.connect(2)("RPUSH", key, "job")
    assert (client.receive(), client.is_closed) == ([key.encode(), b"job"], False)


@pytest.mark.slow
def test_closes_are_logged_at_most_once_a_minute():
    world = new_world()
    world.crash(1)
    world.crash(2)
    world.run(2.0)
    for wait_s, lines_count in ((5.0, 1), (60.0, 1), (5.0, 2)):
        world.connect(port=STANDALONE).post("GET k")
        world.run(wait_s)
        assert str(world.events).count("close-on-timeout has closed") == lines_count


@pytest.mark.slow
def test_missing_quorum_closes_all_but_the_connections_of_tools():
    world = new_world()
    world.crash(1)
    world.crash(2)
    world.run(2.0)
    cases = [["GET k"], ["SET k 1"], ["SETEX k 9 1"], ["MGET k"], ["INCR k"], ["BLPOP k 1"], ["DEL a b c"]]
    for lines in [*cases, ["MULTI", "INCR k", "EXEC"]]:
        client = world.connect(port=STANDALONE)
        client.post("PING", *lines, "GET k", "CONFIG SET maxclients 77")
        world.run(3.0)
        earlier = b"+PONG\r\n" + b"+OK\r\n+QUEUED\r\n" * (len(lines) > 1)
        assert (client.take(), client.is_closed) == (earlier, True), lines
    assert closed_count(world) == len(cases) + 1
    assert world.nodes[0].settings.maxclients != 77
    assert world.connect(port=STANDALONE).ask("RESPKV REDIRECT NO", "SET k 1") == b"+OK\r\n" + REFUSED
    usual = world.connect()
    assert "must be port, standalone-port or shard-port" in str(usual("CONFIG", "SET", "close-on-timeout", "yes"))
    assert usual("CONFIG", "SET", "close-on-timeout", "port") == b"OK"
    usual.post("GET k")
    assert world.run_until(lambda: usual.is_closed)
    assert world.connect(port=STANDALONE).ask("SET k 1") == REFUSED
