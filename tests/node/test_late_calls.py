"""A forwarded command that arrives after its client was told of a timeout has no effect."""

from __future__ import annotations

from typing import Any

import hiredis
import msgspec
import pytest

from respkv.coordinator.operations import Operations
from respkv.coordinator.rpc import TOO_LATE
from respkv.leader.executor import FORWARDED_VERSION_S
from respkv.metrics import NodeStatistics
from respkv.node import turns
from respkv.node.peers.late_calls import LateCalls
from respkv.transport import frames
from respkv.transport.steps import RpcRequest
from tests.coordinator.lab import Lab, node_id
from tests.support.harness import Connection, World

LEFT, PRIMARY, RIGHT, OTHER = 0, 1, 2, 3


class FaultyWorld(World):
    """Links and processes can be interrupted. Afterwards they deliver or handle what has piled up."""

    def __init__(self) -> None:
        self.cut: set[tuple[str, str]] = set()
        self.held: list[tuple[str, str, bytes]] = []
        self.hushed: set[tuple[str, str]] = set()
        """Pairs of nodes that exchange no gossip."""
        self.inquiries = 0
        super().__init__(5, conflict_resolution_prefix="cart: siblings")

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        messages = list(frames.messages(frame))
        self.inquiries += sum(kind == frames.REQUEST and b"waits" in body for kind, _, body in messages)
        if (source, target) in self.hushed and all(kind == frames.GOSSIP for kind, _, _ in messages):
            return
        if (source, target) in self.cut:
            self.held.append((source, target, frame))
        else:
            super().deliver(source, target, frame)

    def hush(self, source: int, target: int) -> None:
        """Drop the gossip from one node to another, as in a large cluster they rarely exchange any."""
        # Otherwise the missing answers would look like a broken link.
        assert self.connect(source)("CONFIG", "SET", "phi-threshold", 100) == b"OK"
        self.hushed = {(self.addresses[source].node, self.addresses[target].node)}

    def part(self, sources: list[int], targets: list[int]) -> None:
        """Hold back all further frames between these nodes."""
        self.cut |= {
            (self.addresses[source].node, self.addresses[target].node) for source in sources for target in targets
        }

    def heal(self) -> None:
        self.cut.clear()
        held, self.held = self.held, []
        for each in held:
            self.deliver(*each)

    def stop(self, index: int) -> None:
        """Send SIGSTOP. Arrivals pile up."""
        self.processes[index].is_alive = False

    def go_on(self, index: int) -> None:
        self.processes[index].is_alive = True

    def keys(self, prefix: str, count: int = 1) -> list[str]:
        """Return keys that the node PRIMARY leads."""
        node, me = self.processes[LEFT].node, self.addresses[PRIMARY].node
        names = (f"{prefix}{number}" for number in range(10_000))
        found = (name for name in names if node.executor.leader_of(name.encode()) == me)
        return [next(found) for _ in range(count)]

    def refused(self) -> str:
        """Return how many late commands PRIMARY has refused."""
        told: bytes = self.connect(PRIMARY)("INFO", "respkv")
        return next(
            line.partition(":")[2]
            for line in told.decode().splitlines()
            if line.startswith("respkv_late_commands_refused:")
        )


def is_timeout(reply: Any) -> bool:
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith("TIMEOUT")


def siblings(client: Connection, key: str) -> set[bytes]:
    return set(client("RESPKV", "SIBLINGS", key)[1])


def write_two_siblings(world: FaultyWorld, key: str, first: bytes, second: bytes) -> None:
    clients = world.connect(RIGHT), world.connect(OTHER)
    for client in clients:
        client("GET", key)
    assert [client("SET", key, value) for client, value in zip(clients, (first, second), strict=True)] == [b"OK", b"OK"]


@pytest.fixture
def world() -> FaultyWorld:
    return FaultyWorld()


OTHERS = [PRIMARY, RIGHT, OTHER, 4]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["SET", "MSET"])
def test_late_write_does_not_replace_newer_siblings(world: FaultyWorld, command: str) -> None:
    keys = world.keys("cart:", 2 if command == "MSET" else 1)
    left, right = world.connect(LEFT), world.connect(RIGHT)
    assert [right("SET", key, "before") for key in keys] == [b"OK"] * len(keys)
    world.part([LEFT], OTHERS)
    world.part(OTHERS, [LEFT])
    left.begin(command, *(word for key in keys for word in (key, "late")))
    for key in keys:
        write_two_siblings(world, key, b"one", b"two")
    world.run(4.0)
    assert is_timeout(left.receive())
    world.heal()
    world.run(1.0)
    assert [siblings(right, key) for key in keys] == [{b"one", b"two"}] * len(keys)
    assert world.refused() == "1"


@pytest.mark.slow
def test_late_increment_is_not_counted(world: FaultyWorld) -> None:
    (key,) = world.keys("number:")
    left, right = world.connect(LEFT), world.connect(RIGHT)
    assert right("INCR", key) == 1
    world.part([LEFT], OTHERS)
    left.begin("INCR", key)
    assert right("INCR", key) == 2
    world.run(4.0)
    assert is_timeout(left.receive())
    world.heal()
    world.run(1.0)
    assert right("GET", key) == b"2"
    assert left("INCR", key) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prefix", "words"), [("cart:", ["SET", "late"]), ("cart:", ["MSET", "late"]), ("number:", ["INCR"])]
)
def test_stopped_process_refuses_commands_that_have_timed_out(
    world: FaultyWorld, prefix: str, words: list[str]
) -> None:
    (key,) = world.keys(prefix)
    left, right = world.connect(LEFT), world.connect(RIGHT)
    assert right("SET", key, "1") == b"OK"
    world.stop(PRIMARY)
    left.begin(words[0], key, *words[1:])
    world.run(4.0)
    assert is_timeout(left.receive())
    world.go_on(PRIMARY)
    world.run(1.0)
    assert siblings(right, key) == {b"1"}
    assert world.refused() == "1"


@pytest.mark.slow
@pytest.mark.parametrize("asked", [LEFT, PRIMARY])
def test_stopped_process_does_not_finish_commands_that_have_timed_out(world: FaultyWorld, asked: int) -> None:
    """Another node leads the key by then, and its writes must not be overwritten."""
    (key,) = world.keys("number:")
    client, right = world.connect(asked), world.connect(RIGHT)
    assert right("INCR", key) == 1
    world.run(2 * FORWARDED_VERSION_S)  # Then the leader has to ask, and is stopped before the answer.
    world.part([LEFT, RIGHT, OTHER, 4], [PRIMARY])
    world.cut.discard((world.addresses[LEFT].node, world.addresses[PRIMARY].node))
    client.begin("INCR", key)
    world.run(0.01)
    assert any(kind == frames.RECORDS for _, _, frame in world.held for kind, _, _ in frames.messages(frame))
    world.stop(PRIMARY)
    world.run(4.0)
    assert right("INCR", key) == 2
    # The answers to its reads have arrived, and it handles them before its timers.
    world.heal()
    world.go_on(PRIMARY)
    world.run(1.0)
    # A node that wakes up closes its own clients.
    assert (client.is_closed and not client.output) if asked == PRIMARY else is_timeout(client.receive())
    assert right("INCR", key) == 3


@pytest.mark.slow
def test_stopped_caller_no_longer_wants_its_command(world: FaultyWorld) -> None:
    """It answers the inquiry before its timers have told the client of the timeout."""
    (key,) = world.keys("number:")
    left, right = world.connect(LEFT), world.connect(RIGHT)
    assert right("INCR", key) == 1
    world.part([LEFT], [PRIMARY])
    left.begin("INCR", key)
    world.run(1.7)
    world.inquiries = 0
    world.stop(LEFT)
    world.heal()
    world.run(0.5)
    assert world.inquiries > 0
    world.go_on(LEFT)
    assert is_timeout(left.receive())
    world.run(1.0)
    assert right("GET", key) == b"1"


@pytest.mark.slow
def test_commands_after_a_silence_run_in_order(world: FaultyWorld) -> None:
    (key,) = world.keys("word:")
    numbers = world.keys("number:", 3)
    client, another = world.connect(LEFT), world.connect(LEFT)
    assert client("APPEND", key, "a") == 1
    world.run(2.0)  # The nodes compare their data first.
    world.hush(LEFT, PRIMARY)
    for round_number in range(2):
        world.run(1.5)
        world.inquiries = 0
        for letter in "bc":
            client.begin("APPEND", key, letter)
            another.begin("APPEND", key, letter.upper())
        for number in numbers:
            client.begin("INCR", number)
        assert [client.receive() for _ in range(5)] == [
            len("abB") - 1 + 4 * round_number,
            4 + 4 * round_number,
            *[round_number + 1] * 3,
        ]
        assert [another.receive() for _ in range(2)] == [3 + 4 * round_number, 5 + 4 * round_number]
        assert 0 < world.inquiries <= 5
    assert client("GET", key) == b"a" + b"bBcC" * 2
    # Without a silence there are no inquiries.
    world.inquiries = 0
    assert client("INCR", numbers[0]) == 3
    assert world.inquiries == 0
    assert world.refused() == "0"


@pytest.mark.slow
def test_a_forwarded_version_does_not_become_recent_while_its_request_waits(world: FaultyWorld) -> None:
    """An acknowledgement behind a request made it look recent, so SETNX replaced a value written meanwhile."""
    node, replicas = world.nodes[PRIMARY], {world.addresses[index].node for index in (LEFT, PRIMARY, RIGHT)}
    by_partition = {node.store.partition(key.encode()): key for key in world.keys("k", 100)}
    keys = [
        key for partition, key in by_partition.items() if set(node.coordinator.table.primaries(partition)) == replicas
    ][:2]
    clients, right = [world.connect(LEFT), world.connect(LEFT)], world.connect(RIGHT)
    world.hush(LEFT, PRIMARY)
    world.run(3.5)  # The nodes compare their data, and then there is a silence.
    world.part([LEFT, RIGHT], [PRIMARY])
    for client, key in zip(clients, keys, strict=True):
        client.post(f"SETNX {key} late")
        world.run(FORWARDED_VERSION_S)
        assert right("SET", key, "meanwhile") == b"OK"
    world.connect(PRIMARY).post(f"SET {{{keys[0]}}} other")
    # The first call waits for several turns. The second one arrives in the same turn as the acknowledgement and the end
    # of the wait.
    for count in (1, None):
        world.run(0.005)
        arriving = [each for each in world.held if each[0] == world.addresses[LEFT].node][:count]
        world.held = [each for each in world.held if each not in arriving]
        world.arrive(PRIMARY, *[(turns.PEER_FRAME, source, frame) for source, _, frame in arriving])
    world.heal()
    assert [client.receive() for client in clients] == [0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("stop_s", [1.0, 2.4, 6.0])
def test_commands_succeed_from_one_timeout_after_their_leader_stopped(world: FaultyWorld, stop_s: float) -> None:
    """They wait until the leader answers again or another node leads."""
    (key,) = world.keys("number:")
    began = world.now
    stopped_at, continued_at = began + 1.0, began + 1.0 + stop_s
    sent: list[tuple[float, Connection]] = []
    while world.now < continued_at + 1.0:
        if stopped_at <= world.now < continued_at:
            world.stop(PRIMARY)
        elif world.now >= continued_at:
            world.go_on(PRIMARY)
        for index in (LEFT, RIGHT, OTHER, 4):
            sent.append((world.now - stopped_at, world.connect(index)))
            sent[-1][1].begin("INCR", key)
        world.run(0.05)
    replies = [(at, client.receive()) for at, client in sent]
    failed = [at for at, reply in replies if not isinstance(reply, int)]
    assert all(0.0 <= at < 1.0 for at in failed), failed
    # Each number was returned once, except while two nodes lead. Commands that timed out have counted at most once.
    told = [reply for _, reply in replies if isinstance(reply, int)]
    assert all(stop_s <= at < stop_s + 0.1 for at, reply in replies if told.count(reply) > 1)
    assert len(told) <= int(world.connect(LEFT)("GET", key)) <= len(replies)


class Bench:
    """Calls from node b, and the inquiries that are sent to it."""

    def __init__(self) -> None:
        self.lab = Lab("abc")
        self.operations = Operations(self.lab.coordinator, serve=self._serve, internal_error=print)
        self.done: list[int] = []
        self.answers: list[tuple[int, bytes]] = []
        self.statistics = NodeStatistics()
        self.late = LateCalls(self.operations, self.statistics, carry_out=lambda call: self.done.append(call.sequence))
        self.inquiries: list[int] = []
        """The sequences of the inquiries that were not answered."""

    def _serve(self, request: RpcRequest) -> None:
        raise AssertionError(request)

    def call(self, sequence: int, name: str = "commands") -> None:
        """Receive a call from node b."""
        call = RpcRequest(
            node_id("b"),
            name,
            b"",
            lambda answer: self.answers.append((sequence, answer)),
            came_at=self.lab.turn.now,
            sequence=sequence,
        )
        if not self.late.keeps(call):
            self.done.append(sequence)
        self.collect()

    def collect(self) -> None:
        """Collect the inquiries that were sent."""
        for message in self.lab.turn.messages.pop(node_id("b"), []):
            for kind, inquiry, body in frames.messages(bytes(frames.HEADER_BYTES) + message):
                assert (kind, msgspec.msgpack.decode(body)) == (frames.REQUEST, [b"waits", b""])
                self.inquiries.append(inquiry)

    def doubt(self) -> None:
        self.late.doubt(node_id("b"))

    def answer(self, *awaited: int) -> None:
        """Node b answers the oldest inquiry: it waits for these calls."""
        self.operations.rpc.on_result(node_id("b"), self.inquiries.pop(0), msgspec.msgpack.encode(awaited))
        self.collect()

    def wait(self, seconds: float) -> None:
        self.lab.turn.now += seconds
        self.operations.expire(is_idle=True)
        self.collect()


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_only_commands_after_a_silence_wait_and_all_run_in_order(bench: Bench) -> None:
    bench.call(10)
    bench.doubt()
    bench.call(11, "scan")
    assert (bench.done, bench.inquiries) == ([10, 11], [])
    bench.done.clear()
    for sequence in (1, 2, 3):
        bench.call(sequence)
    assert (bench.done, len(bench.inquiries)) == ([], 1)
    bench.answer(1, 3)
    assert (bench.done, bench.answers) == ([1, 3], [(2, TOO_LATE)])
    bench.call(4)
    assert (bench.done, bench.inquiries) == ([1, 3, 4], [])


def test_without_an_answer_the_rpcs_time_out(bench: Bench) -> None:
    bench.doubt()
    bench.call(1)
    bench.operations.rpc.on_peer_closed(node_id("b"))
    bench.wait(bench.lab.coordinator.request_timeout_s)
    assert (bench.done, bench.answers) == ([], [(1, TOO_LATE)])
    assert bench.statistics.late_calls_total == 1
    bench.inquiries.clear()
    bench.call(2)
    bench.answer(2)
    assert bench.done == [2]


@pytest.mark.parametrize("request_timeout_s", [1.0, 60.0])
def test_lost_inquiry_is_soon_asked_again(bench: Bench, request_timeout_s: float) -> None:
    """Just after its start, a node may receive calls before it can send to their caller."""
    bench.lab.coordinator.deadlines.request_timeout_s = request_timeout_s
    bench.doubt()
    bench.call(1)
    bench.inquiries.clear()
    bench.wait(0.5)
    bench.answer(1)
    assert (bench.done, bench.answers) == ([1], [])


def test_answer_does_not_count_after_a_new_silence(bench: Bench) -> None:
    bench.doubt()
    bench.call(1)
    bench.lab.turn.now += 0.5
    bench.doubt()
    bench.call(2)
    bench.answer(1, 2)
    assert (bench.done, len(bench.inquiries)) == ([], 1)
    bench.answer(1, 2)
    assert bench.done == [1, 2]


def test_late_answer_does_not_count(bench: Bench) -> None:
    """The process was stopped, and handles the answer before its timers."""
    bench.doubt()
    bench.call(1)
    bench.lab.turn.now += 4.0
    bench.doubt()
    bench.answer(1)
    assert (bench.done, bench.answers) == ([], [(1, TOO_LATE)])
    bench.call(2)
    assert len(bench.inquiries) == 1
