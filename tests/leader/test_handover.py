"""Nodes stop and start under load, and no command fails."""

from __future__ import annotations

import hashlib
import itertools
import json
import random
from collections import Counter

import hiredis
import pytest

from respkv.simulation.clients import Reader
from respkv.simulation.history import Outcome
from respkv.simulation.long_scripts import prolonged, ticking_clock
from respkv.transport.steps import Pause
from tests.simulation.scene import Scene, both_ways

SCRIPT = "return(redis.call('INCR',KEYS[1]))"
KEYS = range(6)
BLOCKING = (
    "BLMOVE a b LEFT LEFT 0",
    "BZPOPMIN a b c 0",
    "XREAD BLOCK 0 STREAMS jobs more $ $",
    "XREADGROUP GROUP all me BLOCK 0 STREAMS jobs >",
    "XREADGROUP GROUP all me BLOCK 0 STREAMS jobs more > >",
)


class Caller:
    """A client that sends one request after another, and goes to the next node if its connection is closed."""

    def __init__(self, load, index):
        self.load = load
        self.index = index
        self._connect()

    def _connect(self):
        world = self.load.scene.world
        while world.processes[self.index].node is None:
            self.index = (self.index + 1) % len(world.processes)
        self.reader = Reader(world, world.processes[self.index])
        self.reader.on_replies, self.reader.on_closed = self._on_replies, self._on_closed
        self._send(self.reader)

    def _send(self, reader):
        if reader.is_open and not self.load.is_over:
            reader.send([line.encode().split() for line in self.load.next_request()])

    def _on_replies(self, answered):
        self.load.answered += answered
        if answered and not self.reader.waiting:
            self.load.scene.world.schedule.after(self.load.rng.uniform(0.0, self.load.think_s), self._send, self.reader)

    def _on_closed(self):
        schedule = self.load.scene.world.schedule
        self.index = (self.index + 1) % len(self.load.scene.world.processes)
        schedule.after(0.01, self._connect)


class Load:
    """Commands of all kinds on a few keys. A command without a reply must have had no effect."""

    def __init__(self, scene, *, seed):
        self.scene = scene
        self.rng = random.Random(seed)
        self.numbers = itertools.count()
        self.answered = []
        self.is_over = False
        self.think_s = 0.01
        self.callers = [Caller(self, index % len(scene.world.processes)) for index in range(10)]

    def next_request(self):
        key, other, number = self.rng.choice(KEYS), self.rng.choice(KEYS), next(self.numbers)
        return self.rng.choice(
            [
                [f"INCR n{key}"],
                [f"INCR n{key}", f"INCR n{other}"],
                [f"EVAL {SCRIPT} 1 n{key}"],
                ["MULTI", f"INCR n{key}", f"INCR n{other}", "EXEC"],
                [f"SET s{number} {number}", f"GET s{number}"],
                [f"RPUSH q{key} {number}", f"RPUSH q{other} {number}b"],
                [f"LPOP q{key}"],
                [f"LMOVE q{key} q{other} LEFT RIGHT"],
                [f"BLPOP q{key} q{other} 0.01"],
                ["PUBLISH news 1", f"MGET n{key} n{other}"],
            ]
        )

    def check(self):
        self.is_over = True
        self.scene.wait_until(lambda: not any(caller.reader.waiting for caller in self.callers), step_s=0.05)
        assert [str(request) for request in self.answered if isinstance(request.reply, hiredis.ReplyError)] == []
        counts = {b"n%d" % key: [] for key in KEYS}
        pushed, popped = Counter(), Counter()
        for request in self.answered:
            match request.words, request.reply:
                case ([b"INCR", key] | [b"EVAL", *_, key], int(number)):
                    counts[key].append(number)
                case [b"RPUSH", _, element], _:
                    pushed[element] += 1
                case ([b"LPOP", _], bytes(element)) | ([b"BLPOP", *_], [_, element]):
                    popped[element] += 1
                case [b"GET", key], value:
                    assert value == key[1:]
        for key, numbers in counts.items():
            assert sorted(numbers) == list(range(1, len(numbers) + 1)), key
            assert self.scene.ask(0, f"GET {key.decode()}") == [b"%d" % len(numbers)]
        left = Counter(itertools.chain(*self.scene.ask(0, *[f"LRANGE q{key} 0 -1" for key in KEYS])))
        assert popped + left == pushed
        assert self.scene.world.trace.problems == []


def stop(scene, *indices):
    """Stop nodes, and return how long that took."""
    started = scene.world.schedule.now
    for index in indices:
        scene.process(index).terminate(restart_after_s=1000.0)
    scene.wait_until(lambda: all(scene.process(index).node is None for index in indices), step_s=0.005)
    return scene.world.schedule.now - started


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "sloppy", "seed"), [(3, "yes", 1), (3, "no", 2), (5, "yes", 3), (5, "no", 4)])
def test_no_command_fails_or_is_repeated_while_a_node_stops_and_returns(nodes, sloppy, seed):
    scene = Scene(nodes=nodes, seed=seed, directives={"sloppy-quorum": sloppy}, delay_s=(0.0005, 0.004))
    load = Load(scene, seed=seed)
    scene.run(0.05)
    assert stop(scene, 0) < 1.0
    scene.run(0.05)
    scene.process(0).start()
    scene.wait_until(scene.world.is_connected, step_s=0.01)
    scene.run(0.5)
    load.check()


def keys_led_by(scene, index, count):
    node = scene.node(index)
    return list(
        itertools.islice((f"k{n}" for n in itertools.count() if node.executor.leader_of(b"k%d" % n) == node.me), count)
    )


def stream(scene, index, lines, *, seconds):
    """Send a command every millisecond on one connection, without waiting for replies."""
    reader = Reader(scene.world, scene.process(index))
    for number, line in zip(range(int(seconds * 1000)), lines, strict=False):
        scene.world.schedule.after(number / 1000, reader.send, [line.encode().split()])
    return reader


def come_and_go(scene, change):
    """Let node 0 stop or return soon. Returns a key that it leads."""
    key = scene.key_of(primary=0)
    if change == "stops":
        scene.world.schedule.after(0.03, lambda: scene.process(0).terminate(restart_after_s=1000.0))
    else:
        stop(scene, 0)
        scene.process(0).start()
    return key


@pytest.mark.slow
@pytest.mark.parametrize("change", ["stops", "returns"])
def test_pipelines_keep_their_order_and_get_each_number_once(change):
    for seed in range(2):
        scene = Scene(nodes=3, seed=seed, delay_s=(0.0005, 0.01))
        key = come_and_go(scene, change)
        readers = [
            stream(scene, index, itertools.repeat(f"INCR {key}"), seconds=0.15 if change == "stops" else 0.4)
            for index in (1, 2)
        ]
        scene.run(1.0)
        assert all(reader.replies == sorted(reader.replies) for reader in readers)
        numbers = readers[0].replies + readers[1].replies
        assert sorted(numbers) == list(range(1, len(numbers) + 1))


@pytest.mark.slow
def test_the_new_leader_waits_for_a_command_that_the_stopping_one_has_begun():
    scene = Scene(nodes=5, directives={"request-timeout": "3000"})
    key = scene.key_of(primary=0)
    replicas = [process.index for process in scene.world.primaries(key.encode())[1:]]
    slow = [(index, 0) for index in replicas]
    scene.cut(*slow)
    first = scene.send(0, f"INCR {key}")
    scene.run(0.01)
    scene.process(0).terminate(restart_after_s=1000.0)
    scene.run(0.05)
    second = scene.send(replicas[0], f"INCR {key}")
    scene.run(0.2)
    scene.mend(*slow)
    scene.wait_until(lambda: not (first.waiting or second.waiting))
    assert (first.replies, second.replies) == ([1], [2])


def change_leader_during_a_move(change):
    """Node 0 stops or returns while an LMOVE, which a cut delays, has reserved an element of one of its keys."""
    scene = Scene(nodes=5, directives={"request-timeout": "3000"})
    source = scene.key_of(primary=0)
    mover, receiver = sorted(set(range(5)) - {process.index for process in scene.world.primaries(source.encode())})
    scene.ask(mover, f"RPUSH {source} a b")
    if change == "returns":
        stop(scene, 0)
    scene.cut((mover, receiver))
    moving = scene.send(mover, f"LMOVE {source} {scene.key_of(primary=receiver)} LEFT LEFT")
    scene.run(0.02)
    if change == "returns":
        scene.process(0).start()
        scene.wait_until(scene.world.is_connected, step_s=0.01)
    else:
        scene.process(0).terminate(restart_after_s=1000.0)
    scene.run(0.1)
    return scene, source, (mover, receiver), moving


@pytest.mark.slow
@pytest.mark.parametrize("change", ["stops", "returns"])
def test_a_long_script_is_not_held_while_the_handover_waits_for_reservations(change):
    """The script had reserved its key, but could not copy it. So the script and the handover waited for each other."""
    scene, source, (_, receiver), _ = change_leader_during_a_move(change)
    for _, node in scene.world.nodes():
        node.scripts.clock = ticking_clock()
    client = Reader(scene.world, scene.process(receiver))
    client.send([[b"EVAL", prolonged(SCRIPT.encode(), random.Random(1)), b"1", b"{%b}other" % source.encode()]])
    scene.run(0.1)
    assert client.replies == [1]


@pytest.mark.slow
@pytest.mark.parametrize("change", ["stops", "returns"])
def test_an_element_that_is_being_moved_is_not_popped_at_the_new_leader(change):
    scene, source, (mover, receiver), moving = change_leader_during_a_move(change)
    popping = scene.send(receiver, f"LPOP {source}")
    scene.run(0.1)
    scene.mend((mover, receiver))
    scene.wait_until(lambda: not (moving.waiting or popping.waiting))
    assert (moving.replies, popping.replies) == ([b"a"], [b"b"])


@pytest.mark.slow
def test_blocked_clients_of_other_nodes_keep_their_places():
    scene = Scene(nodes=5)
    queue, jobs = keys_led_by(scene, 0, 2)
    scene.ask(1, f"XGROUP CREATE {jobs} all 0 MKSTREAM")
    poppers, readers = [], []
    for index in (3, 1, 4, 2):
        poppers.append(scene.send(index, f"BLPOP {queue} 0"))
        readers.append(scene.send(index, f"XREADGROUP GROUP all c{index} COUNT 1 BLOCK 0 STREAMS {jobs} >"))
        scene.run(0.05)
    stop(scene, 0)
    scene.ask(1, f"RPUSH {queue} 0 1", f"XADD {jobs} 1-0 a b", f"XADD {jobs} 2-0 a b")
    scene.run(1.0)
    assert [bool(client.waiting) for client in poppers + readers] == [False, False, True, True] * 2
    scene.process(0).start()
    scene.wait_until(scene.world.is_connected, step_s=0.01)
    scene.ask(1, f"RPUSH {queue} 2 3", f"XADD {jobs} 3-0 a b", f"XADD {jobs} 4-0 a b")
    scene.run(2.0)
    assert [popper.replies[0][1] for popper in poppers] == [b"0", b"1", b"2", b"3"]
    assert [reader.replies[0][0][1][0][0] for reader in readers] == [b"1-0", b"2-0", b"3-0", b"4-0"]


@pytest.mark.slow
def test_clients_of_a_stopping_node_see_the_new_masters_and_are_closed_between_requests():
    scene = Scene(nodes=3)
    queue = scene.key_of(primary=1)
    blocked, subscriber = scene.send(0, f"BLPOP {queue} 0", "SET behind 1"), scene.send(0, "SUBSCRIBE news")
    scene.ask(0, "XGROUP CREATE jobs all 0 MKSTREAM", "XGROUP CREATE more all 0 MKSTREAM")
    others = [scene.send(0, line) for line in BLOCKING]
    prompt, slow = scene.send(0, "MULTI", "INCR prompt"), scene.send(0, "MULTI", "INCR slow")
    scene.run(0.1)
    operator = scene.send(0, "SHUTDOWN")
    scene.wait_until(lambda: not subscriber.is_open, step_s=0.005)
    late = scene.send(0, "PING")
    number, slots = prompt.ask([b"EXEC"], [b"CLUSTER", b"SLOTS"])
    assert number == [1]
    assert scene.process(0).me.encode() not in {master[2] for _, _, master, *_ in slots}
    scene.wait_until(lambda: not operator.is_open, within_s=1.0, step_s=0.0005)
    assert not scene.process(0).is_running(operator.incarnation)
    assert (blocked.replies, slow.replies, late.replies, operator.replies) == (
        [None, None],
        [b"OK", None],
        [None],
        [None],
    )
    assert {request.outcome for client in (blocked, *others) for request in client.history.requests} == {Outcome.OPEN}
    assert scene.ask(1, "MGET behind slow", f"RPUSH {queue} x", f"LLEN {queue}") == [[None, None], 1, 1]


@pytest.mark.slow
def test_a_stopping_node_first_delivers_its_hints():
    scene = Scene(nodes=3)
    scene.process(2).kill()
    scene.run(1.0)
    scene.ask(0, *[f"SET k{number} v" for number in range(300)])
    scene.process(2).start()
    scene.wait_until(lambda: scene.process(2).me in scene.node(0).live.usable(), step_s=0.0005)
    assert scene.node(0).hints.rows
    stop(scene, 0)
    assert scene.node(2).store.keys_count() == 300


@pytest.mark.slow
def test_scripts_stay_known_and_status_has_no_warning_about_writes():
    scene = Scene(nodes=5)
    key = scene.key_of(primary=0)
    assert scene.ask(0, f"EVAL {SCRIPT} 1 {key}") == [1]
    stop(scene, 0)
    assert scene.ask(1, f"EVALSHA {hashlib.sha1(SCRIPT.encode(), usedforsecurity=False).hexdigest()} 1 {key}") == [2]
    assert {node["refuses_writes"] for node in json.loads(scene.ask(1, "RESPKV STATUS")[0])["nodes"]} == {""}


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 5])
def test_all_nodes_stop_promptly_and_answer_their_clients_first(nodes):
    scene = Scene(nodes=nodes, delay_s=(0.0005, 0.004))
    clients = [scene.send(index, *[f"INCR k{number % 7}" for number in range(100)]) for index in range(nodes)]
    scene.run(0.002)
    assert stop(scene, *range(nodes)) < 1.0
    assert all(isinstance(reply, int) for client in clients for reply in client.replies)


@pytest.mark.slow
def test_the_wait_has_a_limit_and_can_be_skipped():
    """Nodes 1 and 2 do not hear each other, so nodes of an earlier release never agree on the leaders."""
    scene = Scene(nodes=3, directives={"shutdown-timeout": "4"}, newest_format=7, first_format=7)
    scene.cut(*both_ways(1, 2), breaks=True)
    scene.run(6.0)
    assert 2.0 <= stop(scene, 0) <= 4.0
    scene.process(0).start()
    scene.run(5.0)
    scene.process(0).terminate(restart_after_s=1000.0)
    scene.run(0.1)
    assert "cannot be aborted" in str(scene.ask(0, "SHUTDOWN ABORT")[0])
    scene.send(0, "SHUTDOWN NOW")
    incarnation = scene.process(0).incarnation
    scene.run(0.01)
    assert not scene.process(0).is_running(incarnation)


@pytest.mark.slow
def test_a_key_is_free_once_the_process_that_reserved_it_has_ended():
    scene = Scene(nodes=3, delay_s=(0.005, 0.01))
    source, target = scene.key_of(primary=1), scene.key_of(primary=2)
    scene.ask(1, f"RPUSH {source} a b")
    scene.send(0, f"LMOVE {source} {target} LEFT LEFT")
    scene.wait_until(lambda: scene.node(1).executor.reservations.reserved, step_s=0.001)
    scene.process(0).kill()
    assert scene.ask(2, f"RPOP {source}") == [b"b"]


@pytest.mark.slow
def test_a_repair_that_ends_does_not_fail_the_commands_that_wait_for_the_same_collection():
    """A former leader has no deputy.

    If the returning node is ahead, commands wait until the two have compared their copies.
    """
    scene = Scene(nodes=3, delay_s=(0.001, 0.001))
    scene.ask(0, "RPUSH long " + " ".join(map(str, range(600))))
    scene.wait_for_rest()
    node, peer, results = scene.node(0), scene.process(1).me, []

    def take(after_s):
        yield Pause(0.0)
        node.collection_syncs.repair(peer, b"long")
        yield Pause(node.coordinator.turn.now + after_s)
        results.append((yield from node.collection_syncs.sync_collection(peer, b"long", gives=False)))
        return b""

    for number in range(20):
        node.operations.start(take(number / 1000))
        scene.run(0.2)
    scene.wait_until(lambda: len(results) == 20, within_s=2.0)
    assert results == [True] * 20


@pytest.mark.slow
@pytest.mark.parametrize("index", range(3))
def test_a_blocking_command_does_not_overtake_its_pipeline_while_the_leader_returns(index):
    scene = Scene(nodes=3, delay_s=(0.001, 0.001))
    key, handover = scene.key_of(primary=0), scene.node(0).handover
    scene.ask(0, f"RPUSH {key} old")
    handover._begin_holding(until=scene.node(0).coordinator.turn.now + 1.0)
    sent = scene.send(index, f"LPUSH {key} new", f"BLPOP {key} 1")
    scene.run(0.1)
    handover._forwarding.divert = None
    handover._end_holding()
    scene.run(1.0)
    assert sent.replies == [2, [key.encode(), b"new"]]


@pytest.mark.slow
def test_nodes_of_a_region_that_has_left_stop_at_once():
    scene = Scene(regions="eu eu eu us us us")
    assert scene.ask(0, "RESPKV LEAVE eu") == [b"OK"]
    scene.wait_until(lambda: not scene.node(0).cluster.ring.regional("eu").replica_count)
    scene.wait_for_rest()
    assert max(stop(scene, index) for index in scene.indexes("eu")) < 1.0
