"""Under overload, commands wait before they begin, in lanes that take turns."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import replace
from functools import partial
from random import Random

import msgspec
import pytest

from respkv.cli.status_warnings import overload_warnings
from respkv.commands.cluster.reports import Status
from respkv.keyspace.database_limits import DatabaseLimits
from respkv.leader import executor
from respkv.node.clients.cpu_delays import BACKLOG
from respkv.simulation.clients import Reader
from respkv.simulation.floods import LINEARIZABLE, flood_scenario, play_flood
from respkv.simulation.overload import Overload
from respkv.simulation.scenario import Flood
from respkv.simulation.verdict import play
from respkv.simulation.world import World
from tests.simulation.scene import Scene, both_ways
from tests.support.harness import packed

pytestmark = pytest.mark.slow

BUSY = "BUSY this node is overloaded; nothing was done"
SLOW = Overload(share=0.99, gap_s=0.0001, client_s=0.0001, leader_s=0.004)
"""A leader runs about 240 commands a second."""


class Flooded:
    """Three slow nodes. `near` and `far` do not lead database 1."""

    def __init__(self, **directives):
        self.scene = scene = Scene(nodes=3, look_s=0.01, delay_s=(0.0001, 0.0005), directives=directives)
        replicas = scene.world.primaries(scene.world.scenario.prefix(1))
        self.leader, self.near, self.far = (each.index for each in replicas)
        self.crowd = []

    def connect(self, index=None):
        client = Reader(self.scene.world, self.scene.process(self.near if index is None else index))
        client.select(1)
        return client

    def flood(self, count, *, depth=2):
        """Let clients of `near` send one pipeline each."""
        self.crowd = [self.scene.send(self.near, "SELECT 1") for _ in range(count)]
        self.end(*self.crowd)
        for process in self.scene.world.processes:
            process.set_overload(SLOW)
        for number, client in enumerate(self.crowd):
            send(client, *[f"INCR n{number}"] * depth)
        self.scene.run(0.05)

    def end(self, *clients):
        self.scene.wait_until(lambda: not any(each.waiting and each.is_open for each in clients), step_s=0.02)

    def info(self, name):
        fields = dict(line.split(":", 1) for line in self.scene.ask(self.near, "INFO respkv")[0].decode().split()[2:])
        return int(fields[f"respkv_{name}"])

    def read(self, *lines):
        self.end(*self.crowd)
        self.scene.run(0.5)
        return self.scene.ask(self.far, "SELECT 1", *lines)[1:]


def send(client, *lines):
    client.send([line.encode().split() for line in lines])


def hang_up(client):
    client.process.end_channel(client.incarnation, client.client_id)


# --- Floods.

PIPELINES = Flood(database=1, connections=150, depth=12, work_s=3.5)
SINGLE_COMMANDS = Flood(database=1, connections=1500, depth=1, work_s=1.4)
SPREAD = Flood(database=0, connections=45, depth=40, work_s=0.7, is_spread=True)
FEW_CLIENTS = Flood(database=0, connections=6, depth=300, work_s=1.0, is_spread=True)


@pytest.mark.parametrize("flood", [PIPELINES, SINGLE_COMMANDS, SPREAD, FEW_CLIENTS], ids=str)
def test_a_flood_only_slows_its_own_clients_down(flood):
    assert play(replace(flood_scenario(flood), load_s=3.0)).violations == []


@pytest.mark.release
def test_the_clients_of_a_leader_do_not_crowd_out_those_of_other_nodes():
    world = World(replace(flood_scenario(replace(SINGLE_COMMANDS, work_s=2.0)), load_s=3.0))
    assert list(play_flood(world)) == []
    counts = Counter(each.node for each in world.history.requests if each.words[0] == b"RPUSH")
    assert min(counts.values()) > 0.8 * max(counts.values())


def test_the_clients_of_a_leader_get_their_share_while_all_commands_wait_for_its_disk():
    scenario = flood_scenario(Flood(database=LINEARIZABLE, connections=1200, depth=1, work_s=0.47))
    world = World(replace(scenario.configured({"maxmemory": "50000"}), memtable_bytes=1 << 14))
    assert list(play_flood(world)) == []
    counts = Counter(each.node for each in world.history.requests if each.words[0] == b"RPUSH")
    assert min(counts.values()) > 0.75 * max(counts.values())


def longest_of_five(client):
    for count in range(1, 6):
        assert client.ask([b"INCR", b"quiet"]) == [count]
    return max(request.replied - request.invoked for request in client.history.requests[-5:])


def test_a_single_command_does_not_queue_behind_pipelines():
    lab = Flooded()
    client = lab.connect()
    lab.flood(200, depth=6)
    lab.scene.run(1.0)
    assert longest_of_five(client) < 0.15


def test_a_quiet_database_with_the_same_leader_does_not_queue():
    lab = Flooded()
    world, client = lab.scene.world, lab.connect()
    client.select(next(n for n in range(2, 16) if world.primaries(world.scenario.prefix(n))[0].index == lab.leader))
    lab.flood(500, depth=1)
    lab.scene.run(0.5)
    assert longest_of_five(client) < 0.15


def test_new_connections_do_not_queue_for_their_select():
    lab = Flooded()
    clients = [lab.connect() for _ in range(60)]
    lab.flood(200, depth=6)
    for client in clients:
        send(client, "SELECT 1")
    lab.scene.process(lab.near).stop(0.01)
    lab.end(*clients)
    replied = [client.history.requests[-1].replied for client in clients]
    assert max(replied) - min(replied) < 0.001, "they are answered in one turn"


def test_a_transaction_queues_once():
    lab = Flooded()
    client = lab.connect()
    lab.flood(200, depth=8)
    lab.scene.run(0.5)
    assert client.ask([b"MULTI"], *[[b"INCR", b"a"]] * 40, [b"EXEC"])[-1] == list(range(1, 41))
    assert lab.info("clients_queued") > 150


def test_cheap_commands_do_not_admit_a_burst_of_slow_ones():
    lab = Flooded()
    lab.crowd = [lab.connect() for _ in range(400)]
    scene, readers = lab.scene, [lab.scene.send(lab.near, "GET k") for _ in range(3)]
    for process in scene.world.processes:
        process.set_overload(replace(SLOW, client_s=0.00001))
    for reader in readers:
        reader.on_replies = lambda _, reader=reader: reader.waiting or send(reader, *["GET k"] * 16)
    scene.run(1.3)
    for reader in readers:
        reader.on_replies = lambda _: None
    for number, client in enumerate(lab.crowd):
        send(client, f"INCR n{number}")
    lab.end(*lab.crowd)
    assert {str(client.replies[-1]) for client in lab.crowd} == {"1"}


def test_the_lanes_disengage_under_a_load_that_the_node_keeps_up_with():
    """Its commands take about 60 ms. They engage the lanes at first, because the node does not know that yet."""
    lab = Flooded()
    lab.flood(50, depth=8)
    for process in lab.scene.world.processes:
        process.set_overload(replace(SLOW, client_s=0.00001, leader_s=0.00013))
    lab.end(*lab.crowd)
    for number, client in enumerate(lab.crowd):
        client.on_replies = lambda _, client=client, key=number: client.waiting or send(client, *[f"INCR n{key}"] * 8)
        client.on_replies(None)
    lab.scene.run(0.1)
    assert lab.scene.node(lab.near).lanes.is_engaged
    lab.scene.run(3.0)
    assert not lab.scene.node(lab.near).lanes.is_engaged


def test_a_pool_in_another_database_is_not_held_to_the_smallest_window():
    lab = Flooded()
    pool = [lab.scene.send(lab.near, "RESPKV QUORUM R all") for _ in range(200)]
    lab.flood(200, depth=6)
    lab.scene.run(1.0)
    began = lab.scene.world.schedule.now
    for client in pool:
        send(client, "GET k")
    lab.end(*pool)
    assert lab.scene.world.schedule.now - began < 0.22


def test_writes_to_a_stream_with_many_blocked_consumers_do_not_time_out():
    """Each entry is offered to one consumer, and all other commands on the stream wait until that has taken it."""
    scene = Scene(nodes=3, look_s=0.01, delay_s=(0.001, 0.002))
    door = scene.world.primaries(b"events")[1].index
    scene.ask(door, "XGROUP CREATE events g $ MKSTREAM")

    def consume(client, name, *_):
        send(client, f"XREADGROUP GROUP g {name} COUNT 1 NOACK BLOCK 0 STREAMS events >")

    consumers = [Reader(scene.world, scene.process(door)) for _ in range(600)]
    for name, client in enumerate(consumers):
        client.on_replies = partial(consume, client, name)
        consume(client, name)
    scene.run(1.0)
    producers = [scene.send(door, *["XADD events * f v"] * 2) for _ in range(600)]
    scene.wait_until(lambda: not any(client.waiting for client in producers))
    replies = [reply for client in producers + consumers for reply in client.replies]
    assert {str(reply) for reply in replies if isinstance(reply, Exception)} <= {BUSY}


def test_a_node_that_keeps_up_has_no_lanes():
    scene = Scene(nodes=3, delay_s=(0.0001, 0.0005))
    clients = [scene.send(0, "PING") for _ in range(50)]
    scene.run(0.01)
    for count in (1, 1, 1, 2, 4, 8, 16, 16, 16):
        for number, client in enumerate(clients):
            send(client, *[f"SET k{number} v"] * count)
        scene.wait_until(lambda: not any(client.waiting for client in clients), step_s=0.001)
        assert not scene.node(0).lanes.is_engaged


def test_a_leader_with_short_turns_reports_the_commands_that_it_has_put_off(monkeypatch):
    """It does that after slow scripts and long replies. Its answers to probes are then not late."""
    monkeypatch.setattr(executor, "RUN_BYTES_MAX", 12)
    test_a_flood_only_slows_its_own_clients_down(Flood(database=1, connections=600, depth=1, work_s=1.2))


def test_a_flood_of_writes_that_conflict_does_not_time_out():
    """The leader writes the keys of mixes, and the other nodes write the same keys the plain way."""
    scene, rng = Scene(nodes=3, look_s=0.01, delay_s=(0.0005, 0.002)), Random(1)
    end = scene.world.schedule.now + 1.5

    def go_on(client, *_):
        if not client.waiting and scene.world.schedule.now < end:
            send(client, *[rng.choice(("SET k{} v", "GET k{}")).format(rng.randrange(20)) for _ in range(16)])

    clients = [scene.send(number % 3, "SELECT 1") for number in range(300)]
    for client in clients:
        client.process.set_overload(replace(SLOW, client_s=0.00005, leader_s=0.0002))
        client.on_replies = partial(go_on, client)
    scene.wait_until(lambda: not any(client.waiting for client in clients))
    assert {reply for client in clients for reply in client.replies} <= {b"OK", b"v", None}


def test_a_node_of_an_earlier_release_can_lead_a_flood():
    lab = Flooded()
    del lab.scene.node(lab.leader).rpc_server._handlers[BACKLOG.name]
    lab.flood(200)
    lab.end(*lab.crowd)
    assert [client.replies[1:] for client in lab.crowd] == [[1, 2]] * 200


def test_hints_repair_and_expiry_go_on_during_a_flood():
    lab = Flooded(**{"anti-entropy-interval": "1", "max-hints-size": "2000"})
    scene = lab.scene
    scene.process(lab.far).kill()
    scene.run(4.0)
    scene.ask(lab.near, *[f"SET k{number} {'v' * 100}" for number in range(60)], "SET brief 1 PX 4000")
    assert scene.node(lab.near).hints.rows
    lab.flood(100, depth=40)
    scene.process(lab.far).start()
    scene.run(9.0)
    assert lab.info("clients_queued") > 50
    assert not any(scene.node(lab.near).hints.rows.values())
    counts = scene.node(lab.far).store.key_counts
    assert sum(counts.live[: scene.world.scenario.ring_size]) == 60
    assert sum(node.statistics.expired_keys for _, node in scene.world.nodes()) > 0


# --- Waits for something other than a CPU.


def hung_peer():
    scene = Scene(look_s=0.02)
    lines = f"INCR {scene.key_of(primary=2)}", f"INCR {scene.key_of(primary=1)}"
    scene.process(2).stop(10)
    return scene, [lines[0]], lines[1]


def hung_leader_of_transactions():
    scene = Scene(look_s=0.02)
    stalled, healthy = (f"SET {scene.key_of(primary=index)} 1" for index in (2, 1))
    scene.process(2).stop(10)
    return scene, ["MULTI", stalled, stalled, "EXEC"], f"MULTI;{healthy};EXEC"


def hung_leader_of_a_string():
    scene, stalled, _ = hung_peer()
    return scene, stalled, f"GET {scene.key_of(primary=2)}"


def dead_peer():
    scene = Scene(look_s=0.02)
    lines = f"INCR {scene.key_of(primary=2)}", f"INCR {scene.key_of(primary=1)}"
    scene.process(2).kill(power_lost=True)
    return scene, [lines[0]], lines[1]


def hung_disk():
    scene = Scene(directives={"maxmemory": "2000"}, memtable_bytes=1 << 9, look_s=0.02)
    for number in range(80):
        scene.ask(0, f"SET k{number} 1")
    scene.run(2.0)
    warm = f"GET {scene.key_of(primary=0)}"
    scene.ask(0, warm)
    scene.process(0).disk.stall_loads()
    return scene, [f"GET k{number}" for number in range(80)], warm


def lost_majority():
    scene = Scene(look_s=0.02)
    key = scene.key_of(primary=0)
    scene.ask(0, "RESPKV QUORUM R 1 W 1")
    scene.cut(*both_ways(0, 1, 2))
    return scene, [f"SET {{{key}}}{number} 1" for number in range(80)], f"SET {key} 1"


def slow_region():
    scene = Scene(regions="eu eu eu us us us", round_trip_s=0.3, look_s=0.02)
    key = scene.key_of(primary=0)
    return scene, ["RESPKV QUORUM REGIONS 2", *(f"SET {{{key}}}{number} 1" for number in range(3))], f"SET {key} 1"


def empty_queue():
    scene = Scene(look_s=0.02)
    return scene, ["BLPOP {a}jobs 0"], "INCR {a}count"


def empty_queue_beside_a_suspect():
    scene = Scene(look_s=0.02)
    key = scene.key_of(primary=1)
    scene.process(2).stop(10)
    scene.wait_until(lambda: scene.node(0).coordinator.table.suspects, step_s=0.02)
    return scene, [f"BLPOP {{{key}}}jobs 0"], f"INCR {key}"


STALLS = [
    hung_peer,
    hung_leader_of_transactions,
    hung_leader_of_a_string,
    dead_peer,
    hung_disk,
    lost_majority,
    slow_region,
    empty_queue,
    empty_queue_beside_a_suspect,
]


@pytest.mark.parametrize("fault", STALLS)
def test_stalled_commands_hold_up_no_others(fault):
    scene, stalled, healthy = fault()
    for number in range(300):
        scene.send(0, *[stalled[(4 * number + each) % len(stalled)] for each in range(4)])
    scene.run(0.01)
    assert scene.node(0).lanes.is_engaged
    for _ in range(5):
        for depth in 1, 10:
            replies, took_s = scene.timed(0, *healthy.split(";") * depth)
            assert took_s < 0.3
            assert not any(isinstance(reply, Exception) for reply in replies)
        scene.run(0.1)


@pytest.mark.parametrize("round_trip_s", [0.0004, 0.004, 0.04])
def test_thousands_of_workers_that_connect_at_once_soon_wait_for_jobs(round_trip_s):
    scene = Scene(look_s=0.02, delay_s=(0.45 * round_trip_s, 0.5 * round_trip_s), turn_s=(0.00005, 0.0002))
    index = scene.world.primaries(b"{a}")[1].index
    for number in range(2000):
        scene.send(index, "BLPOP {a}jobs 0", *["INCR {a}count"] * (number % 4))
    scene.run(0.7)
    assert b"blocked_clients:2000\r\n" in scene.ask(index, "INFO clients")[0]


def test_blocked_clients_are_served_in_the_order_in_which_they_came():
    lab = Flooded()
    workers = [lab.connect() for _ in range(100)]
    for worker in workers:
        worker.process.client_data(worker.incarnation, worker.client_id, packed("BLPOP jobs 0"))
        worker.take_message = lambda reply, worker=worker: setattr(worker, "job", reply[1]) or True
    lab.scene.run(1.0)
    assert lab.scene.node(lab.near).statistics.queues.waits
    lab.scene.ask(lab.far, "SELECT 1", "RPUSH jobs " + " ".join(map(str, range(100))))
    lab.scene.run(0.5)
    assert [int(worker.job) for worker in workers] == list(range(100))


# --- Clients that leave.


@pytest.mark.parametrize(("waited_s", "value"), [(0.002, b"old"), (0.3, None)])
def test_a_queued_write_is_dropped_only_if_its_client_has_given_up(waited_s, value):
    lab = Flooded()
    client = lab.connect()
    lab.flood(200)
    send(client, "APPEND k old", "INCR n")
    lab.scene.run(waited_s)
    hang_up(client)
    assert lab.read("GET k") == [value]
    assert lab.info("clients_closed_as_stale") == (value is None)


def test_a_client_that_gives_up_in_the_queue_just_as_its_node_pauses_is_dropped():
    lab = Flooded()
    client = lab.connect()
    lab.flood(200)
    send(client, "APPEND k old", "INCR n")
    lab.scene.run(0.3)
    client.process.stop(0.45)
    hang_up(client)
    assert lab.read("GET k") == [None]


@pytest.mark.parametrize("other", ["GET other", "QUIT", "INCR other"])
def test_a_shared_connection_that_gives_up_does_not_undo_its_newer_write(other):
    """After reads it is taken to have given up. After writes it may be a script, so its commands run at once."""
    lab = Flooded()
    client, second = lab.connect(), lab.connect(lab.far)
    lab.flood(200)
    send(client, "GETSET k old", "INCR n")
    for _ in range(1 if other == "QUIT" else 6):
        lab.scene.run(0.3 if other == "QUIT" else 0.05)
        send(client, other)
    lab.scene.run(0.002)
    hang_up(client)
    lab.scene.run(0.1 if other.startswith("INCR") else 0.0)
    second.ask([b"GETSET", b"k", b"new"])
    assert lab.read("GET k", "GET n") == [b"new", b"1" if other.startswith("INCR") else None]


@pytest.mark.sources
def test_writers_that_wait_for_eviction_queue_like_others():
    lab = Flooded(**{"db1-maxmemory-policy": "allkeys-lru", "db1-maxmemory": "1mb"})
    scene, clients = lab.scene, [lab.connect() for _ in range(12)]
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(DatabaseLimits, "has_shortage", lambda self: True)
        monkeypatch.setattr(DatabaseLimits, "_shortage", lambda self, key: (0, 1))
        send(clients[0], "RPUSH k refused")
        scene.run(2.0)
        for number, client in enumerate(clients[1:-1], 1):
            send(client, f"RPUSH k {number}")
            scene.run(0.05)
        hang_up(clients[1])
        scene.run(0.2)
        assert clients[-1].ask([b"LLEN", b"k"]) == [0]
        assert lab.info("clients_queued") == 9
    lab.end(*clients)
    assert str(clients[0].replies[-1]) == BUSY
    assert lab.read("LRANGE k 0 -1") == [[b"%d" % number for number in range(2, 11)]]


SKIPPING = ["INCR b", *["CLIENT REPLY SKIP", "INCR a"] * 3]


@pytest.mark.parametrize("lines", [SKIPPING, ["INCR b", "CLIENT REPLY OFF", *["INCR a"] * 3]])
def test_a_command_without_a_reply_is_not_refused(lines):
    lab = Flooded()
    client = lab.connect()
    lab.flood(1100)
    client.take_message = lambda _: True
    client.process.client_data(client.incarnation, client.client_id, b"".join(map(packed, lines)))
    lab.scene.run(3.0)
    assert lab.read("GET a", "GET b") == [b"3", None]


def test_commands_that_have_queued_for_a_long_gap_are_refused_and_their_connection_stays():
    lab = Flooded()
    plain, transaction, begun = lab.connect(), lab.connect(), lab.connect()
    begun.ask([b"MULTI"], [b"INCR", b"a"])
    lab.flood(1100)
    send(plain, "INCR a", "SELECT 2", "INCR b")
    send(transaction, "INCR c", "MULTI", "INCR a", "INCR b", "EXEC")
    send(begun, "INCR b", "EXEC")
    lab.end(plain, transaction, begun)
    assert list(map(str, plain.replies[1:])) == [BUSY, "b'OK'", BUSY]
    for client in transaction, begun:
        assert str(client.replies[-1]) == f"EXECABORT Transaction discarded because of: {BUSY}"
    assert lab.info("overload_refusals") >= 3
    assert lab.read("EXISTS a b c") == [0]
    assert b" db=2 " in plain.ask([b"CLIENT", b"INFO"])[0]
    assert transaction.ask([b"INCR", b"a"]) == [1]


def test_a_pause_counts_towards_the_wait_in_the_queue_that_follows_it():
    """Otherwise a write could begin five seconds after it was sent, long after a safe timeout."""
    lab = Flooded()
    client = lab.connect()
    lab.crowd = [lab.connect() for _ in range(300)]
    for process in lab.scene.world.processes:
        process.set_overload(SLOW)
    lab.scene.process(lab.near).stop(2.0)
    for each in lab.crowd:
        send(each, "INCR n")
    lab.scene.run(0.01)
    send(client, "INCR late")
    lab.end(client)
    assert str(client.replies[-1]) == BUSY
    assert lab.read("EXISTS late") == [0]


@pytest.mark.parametrize("is_silent", [False, True], ids=["closed at once", "REPLY OFF"])
def test_a_client_that_reads_no_replies_is_never_refused(is_silent):
    lab = Flooded()
    client = lab.connect()
    if is_silent:
        client.process.client_data(client.incarnation, client.client_id, packed("CLIENT REPLY OFF"))
    lab.flood(1100)
    client.process.client_data(client.incarnation, client.client_id, packed("INCR a") * 3)
    if not is_silent:
        client.take_message = lambda _: True
        hang_up(client)
    assert lab.read("GET a") == [b"3"]
    assert lab.info("overload_refusals") > 0


# --- Input that waits.


def test_a_queued_pipeline_is_parsed_only_when_it_may_begin():
    lab = Flooded()
    client = lab.connect()
    lab.flood(100)
    client.take_message = lambda reply: replies.append(reply) or True
    replies = []
    client.process.client_data(client.incarnation, client.client_id, packed("INCR a") * 300 + b"*1\r\n+oops\r\n")
    lab.scene.run(0.02)
    assert 0 < len(lab.scene.node(lab.near).clients[client.client_id].backlog) < 10
    lab.scene.wait_until(lambda: not client.is_open, step_s=0.05)
    assert replies[:-1] == list(range(1, 301))
    assert "Protocol error" in str(replies[-1])


def test_a_client_logs_in_and_sends_long_commands_at_once_during_a_flood():
    lab = Flooded()
    lab.flood(300)
    assert lab.scene.ask(lab.near, "CONFIG SET requirepass secret") == [b"OK"]
    began = lab.scene.world.schedule.now
    client = lab.scene.send(lab.near, "AUTH secret", f"ECHO {'x' * 20_000}", "CLIENT KILL TYPE pubsub")
    lab.end(client)
    assert client.replies == [b"OK", b"x" * 20_000, 0]
    assert lab.scene.world.schedule.now - began < 0.1


# --- What an operator sees.


def test_an_operator_sees_the_queue_while_it_lasts():
    lab = Flooded()
    scene = lab.scene
    scene.node(lab.near).context.facts.rss_bytes = 1 << 20

    def warnings():
        status = msgspec.json.decode(scene.ask(lab.far, "RESPKV STATUS")[0], type=Status)
        return [line.plain for line in overload_warnings(status)]

    lab.flood(200, depth=6)
    scene.run(2.5)
    assert 150 < lab.info("clients_queued") <= 200
    assert 250 < lab.info("queue_delay_ms") < 2000
    (line,) = warnings()
    assert f"clients queue on {scene.process(lab.near).me[:8]}, for up to " in line
    assert f" s in database 1 with the leader {scene.process(lab.leader).me[:8]}." in line
    assert b"queued_db1" in scene.ask(lab.near, "RESPKV LATENCY")[0]
    scene.ask(lab.near, "CONFIG RESETSTAT")
    lab.end(*lab.crowd)
    scene.run(3.0)
    assert (warnings(), lab.info("clients_queued"), lab.info("queue_delay_ms")) == ([], 0, 0)
    assert not scene.node(lab.near).lanes.is_engaged
    assert b"queued_db1" in scene.ask(lab.near, "RESPKV LATENCY")[0]
    levels = re.findall(r"(\w+): (?:the )?overload", "\n".join(line for _, line in scene.world.trace.lines))
    assert levels == ["warning", "notice"]
