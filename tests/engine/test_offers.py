"""Blocking pops whose keys have several leaders: shared offers, ordered takes, and probes."""

from __future__ import annotations

import random
import re
from collections import Counter
from string import ascii_lowercase

import pytest

from respkv.leader.jobs import Job
from respkv.leader.offers import OFFERS_MAX, REPEAT_S, Offers
from respkv.leader.runner import CommandRunner
from respkv.node import turns
from respkv.simulation.seeds import draw
from respkv.simulation.verdict import play
from tests.support.harness import Connection, World, packed, split_replies


class Queues:
    """The keys `high`, `middle` and `low`, which the nodes 0, 1 and 2 lead."""

    def __init__(
        self,
        nodes_count: int = 3,
        *,
        seed: int = 0,
        delay_s: tuple[float, float] = (0.0002, 0.002),
        request_timeout: str = "1000",
    ) -> None:
        world = self.world = World(nodes_count, seed=seed, delay_s=delay_s, request_timeout=request_timeout)
        self.high, self.middle, self.low = self.keys = [
            next(key for key in ascii_lowercase if world.leader_of(key.encode()) == index) for index in range(3)
        ]
        self.command = f"BRPOP {' '.join(self.keys)} 0"
        self.producer = world.connect(0)

    def workers(self, *nodes: int, command: str = "") -> list[Connection]:
        """Return clients that wait, the oldest first."""
        clients = [self.world.connect(node) for node in nodes]
        for client in clients:
            client.post(command or self.command)
            self.world.run(0.03)
        return clients

    def idle_worker(self, node: int) -> Connection:
        """Return a client whose last pop has found nothing."""
        client = self.world.connect(node)
        assert client.ask(f"BRPOP {' '.join(self.keys)} 0.01") == b"*-1\r\n"
        return client

    def offers_count(self) -> int:
        """Return the number of open offers of `high`."""
        return len(self.world.nodes[0].executor.reservations.reserved.get(self.high.encode(), ()))

    def assert_at_rest(self) -> None:
        self.world.run(0.1)
        for node in self.world.nodes:
            assert not node.executor.reservations.reserved
            assert not node.statistics.internal_errors_total


def elements(clients: list[Connection]) -> list[int]:
    return [int(client.replies(1).split()[-1]) for client in clients]


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0.1, 0.7])
def test_the_oldest_client_gets_the_first_element_although_its_take_arrives_last(delay_s: float) -> None:
    # With the default timeout, the longer delay would be a failed link.
    queues = Queues(request_timeout="3000")
    workers = queues.workers(1, 2, 0)
    queues.producer.post(f"LPUSH {queues.high} 0 1 2 3", f"LLEN {queues.high}")
    assert queues.world.run_until(lambda: queues.offers_count() == 3)
    queues.world.slow_s[1, 0] = delay_s
    assert elements(workers) == [0, 1, 2]
    assert queues.producer.replies(2) == b":4\r\n:1\r\n"
    queues.assert_at_rest()


def test_pushes_at_the_other_end_run_during_offers_while_further_clients_wait() -> None:
    queues = Queues()
    workers = queues.workers(1, 1, 1)
    queues.world.slow_s[1, 0] = 0.2
    queues.producer.post(*[f"LPUSH {queues.high} {number}" for number in range(3)])
    queues.world.run(0.1)
    assert queues.offers_count() == 3
    assert queues.producer.replies(3) == b":1\r\n" * 3
    assert queues.producer.ask(f"LPUSH {queues.high} 3") == b":1\r\n"
    assert elements(workers) == [0, 1, 2]


def test_a_push_counts_an_element_whose_offer_is_declined() -> None:
    queues = Queues()
    workers = queues.workers(1)
    queues.world.slow_s[1, 0] = queues.world.slow_s[1, 2] = 0.2
    assert queues.producer.ask(f"LPUSH {queues.high} 0") == b":1\r\n"
    assert queues.producer.ask(f"LPUSH {queues.low} 1", f"LPUSH {queues.low} 2") == b":1\r\n:2\r\n"
    assert elements(workers) == [0]


@pytest.mark.slow
@pytest.mark.parametrize(("declining_count", "lengths"), [(1, [1, 1, 1, 2]), (2, [1, 1, 2, 3]), (3, [1, 2, 3, 4])])
def test_pushes_count_the_elements_that_several_clients_decline(declining_count: int, lengths: list[int]) -> None:
    queues = Queues()
    queues.workers(1, 1, 1)
    # After a decline, each later take needs a second round trip. All of them must fit into `REPEAT_S`.
    queues.world.slow_s[1, 0] = queues.world.slow_s[1, 2] = 0.05
    queues.producer.ask(f"LPUSH {queues.high}" + " 0" * declining_count)
    replies = queues.producer.ask(*[f"LPUSH {queues.low} {number}" for number in range(4)])
    assert replies == b"".join(b":%d\r\n" % length for length in lengths)
    assert queues.producer.ask(f"LLEN {queues.low}") == b":%d\r\n" % (1 + declining_count)
    queues.assert_at_rest()


def test_a_push_counts_an_element_that_a_silent_node_does_not_take() -> None:
    queues = Queues(request_timeout="4000")
    queues.workers(1, 1)
    queues.world.processes[1].is_alive = False
    queues.producer.post(f"LPUSH {queues.high} 0", f"LPUSH {queues.high} 1 2")
    queues.world.run(REPEAT_S + 0.05)
    assert queues.producer.take() == b":1\r\n:3\r\n"


@pytest.mark.parametrize("push", ["RPUSH %s 1", "LINSERT %s AFTER 0 1"])
def test_no_command_changes_the_offered_end(push: str) -> None:
    queues = Queues()
    workers = queues.workers(1, 2)
    queues.producer.ask(f"RPUSH {queues.high} 0", push % queues.high, f"RPUSH {queues.high} 2")
    assert elements(workers) == [0, 1 if push.startswith("RPUSH") else 2]


@pytest.mark.slow
@pytest.mark.parametrize("other", ["BRPOP %s 0", "BLPOP {0}x %s 0", "BLMPOP 0 2 {0}x %s RIGHT COUNT 2"])
def test_no_offer_overtakes_an_older_client_that_cannot_share(other: str) -> None:
    queues = Queues()
    workers = [*queues.workers(1), *queues.workers(2, command=other % queues.high), *queues.workers(0)]
    queues.producer.ask(f"LPUSH {queues.high} 0 1")
    assert elements(workers[:2]) == [0, 1]
    queues.assert_at_rest()
    assert workers[2].take() == b""


def test_the_element_of_a_client_that_has_gone_is_not_skipped() -> None:
    queues = Queues()
    gone, *workers = queues.workers(1, 2, 0)
    queues.world.slow_s[0, 1] = queues.world.slow_s[1, 0] = 0.05
    queues.producer.ask(f"LPUSH {queues.high} 0 1")
    assert queues.offers_count() == 2
    queues.world.arrive(1, turns.ClientEnded(gone.client_id))
    assert elements(workers) == [0, 1]
    assert (gone.take(), gone.is_closed) == (b"", True)
    queues.assert_at_rest()


@pytest.mark.slow
def test_later_takes_keep_their_order_and_their_timeouts_behind_the_offer_of_a_silent_node() -> None:
    # The silent node keeps its offer for half of this timeout.
    queues = Queues(request_timeout="4000")
    _, *workers = queues.workers(1, 2, 0)
    (hasty,) = queues.workers(2, command=f"BRPOP {queues.high} {queues.low} 1")
    queues.producer.post(f"LPUSH {queues.high} 0 1 2 3")
    assert queues.world.run_until(lambda: queues.offers_count() == 4)
    queues.world.processes[1].is_alive = False
    queues.world.run(1.5)
    assert hasty.take() == b"*-1\r\n"
    assert elements(workers) == [0, 1]
    assert queues.producer.take() == b":4\r\n"
    assert queues.producer.ask(f"LRANGE {queues.high} 0 -1") == packed("3 2")


@pytest.mark.slow
def test_no_element_is_lost_if_the_leader_dies_while_takes_wait() -> None:
    queues = Queues(4)
    workers = queues.workers(1, 2, 3)
    queues.world.slow_s[0, 1] = 0.2
    assert queues.producer.ask(f"LPUSH {queues.high} 0 1 2") == b":3\r\n"
    queues.world.run(0.02)
    queues.world.crash(0)
    queues.world.run(3)
    found = [reply.split()[-1] for client in workers if (reply := client.take()).startswith(b"*2")]
    assert sorted(found + queues.world.connect(1)("LRANGE", queues.high, 0, -1)) == [b"0", b"1", b"2"]


def contents(queues: Queues, *keys: str) -> bytes:
    return queues.producer.ask(*[f"LRANGE {key} 0 -1" for key in keys])


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "wait", ["BRPOP {high} 0", "BLMOVE {high} {{{high}}} RIGHT LEFT 0", "BLMOVE {high} {low} RIGHT LEFT 0"]
)
def test_a_client_that_is_unblocked_while_its_offer_travels_takes_nothing(wait: str) -> None:
    """Unblocking ends the reservation, so another client can move the element. A stopping node unblocks all."""
    queues = Queues(request_timeout="4000")
    world, high, middle, low = queues.world, *queues.keys
    (worker,), admin = queues.workers(1, command=wait.format(high=high, low=low)), world.connect(1)
    mover = world.connect(2)
    world.slow_s[0, 1], world.slow_s[2, 1] = 0.1, 0.3
    queues.producer.ask(f"LPUSH {high} job")
    assert admin.ask(f"CLIENT UNBLOCK {worker.client_id}") == b":1\r\n"
    assert mover("LMOVE", high, middle, "RIGHT", "LEFT") == b"job"
    assert worker.replies(1) == b"*-1\r\n"
    world.slow_s.clear()
    assert contents(queues, high, f"{{{high}}}", low, middle) == b"*0\r\n" * 3 + packed("job")
    queues.assert_at_rest()


@pytest.mark.slow_cases
@pytest.mark.parametrize("wait", ["BRPOP {high} 1", "BLMOVE {high} {{{high}}} RIGHT LEFT 1"])
@pytest.mark.parametrize("move", ["LMOVE {high} {middle} RIGHT LEFT", "RENAME {high} {middle}"])
def test_a_take_whose_offer_has_ended_gets_no_element_that_is_being_moved(wait: str, move: str) -> None:
    queues = Queues(request_timeout="4000")
    world, high, middle, _ = queues.world, *queues.keys
    (worker,), mover = queues.workers(1, command=wait.format(high=high)), world.connect(2)
    world.slow_s[1, 0], world.slow_s[2, 1] = 0.1, 0.3
    queues.producer.ask(f"LPUSH {high} job")
    world.nodes[0].executor.waits.end_reservations_of(world.nodes[1].me)
    assert not mover.ask(move.format(high=high, middle=middle)).startswith(b"-")
    assert worker.replies(1) == b"*-1\r\n"
    world.slow_s.clear()
    assert contents(queues, high, f"{{{high}}}", middle) == b"*0\r\n" * 2 + packed("job")
    queues.assert_at_rest()


@pytest.mark.slow_cases
@pytest.mark.parametrize("wait", ["BRPOP {high} 0", "BLMOVE {high} {{{high}}} RIGHT LEFT 0"])
def test_a_take_whose_offer_has_ended_does_not_time_out_behind_a_reservation(wait: str) -> None:
    """After a timeout, its node would deliver the offered element, which another client has popped."""
    queues = Queues()
    world, high, leader = queues.world, queues.high, queues.world.nodes[0].executor
    (worker,) = queues.workers(1, command=wait.format(high=high))
    world.slow_s[1, 0] = 0.1
    queues.producer.ask(f"LPUSH {high} job")
    leader.waits.end_reservations_of(world.nodes[1].me)
    assert queues.producer.ask(f"RPOP {high}", f"LPUSH {high} other") == b"$3\r\njob\r\n:1\r\n"
    leader.reservations.reserve(high.encode(), b"long script", seconds=3.0)
    world.slow_s.clear()
    assert worker.replies(1).endswith(b"\r\nother\r\n")


@pytest.mark.slow
def test_a_list_has_a_limited_number_of_offers() -> None:
    queues, count = Queues(), OFFERS_MAX + 3
    workers = queues.workers(*[1] * count)
    queues.world.slow_s[1, 0] = 0.05
    queues.producer.ask(f"LPUSH {queues.high} {' '.join(map(str, range(count)))}")
    assert queues.offers_count() == OFFERS_MAX
    assert elements(workers) == list(range(count))


@pytest.mark.slow
def test_an_idle_client_keeps_the_priority_of_its_keys() -> None:
    queues = Queues()
    client = queues.idle_worker(2)
    queues.producer.ask(*[f"LPUSH {key} {number}" for number, key in enumerate(queues.keys)])
    queues.world.slow_s[0, 2] = 0.1
    client.post(*[queues.command] * 3)
    assert split_replies(client.replies(3)) == [packed(f"{key} {number}") for number, key in enumerate(queues.keys)]


def test_a_client_does_not_pass_a_key_whose_offer_may_be_declined() -> None:
    queues = Queues()
    client = queues.idle_worker(2)
    (gone,) = queues.workers(1, command=f"BRPOP {queues.high} {queues.middle} 0")
    queues.world.slow_s[0, 1] = 0.2
    queues.producer.ask(f"LPUSH {queues.high} 0", f"LPUSH {queues.low} 1")
    client.post(queues.command)
    queues.world.run(0.05)
    queues.world.arrive(1, turns.ClientEnded(gone.client_id))
    assert elements([client]) == [0]


def test_a_probe_does_not_wait_for_the_leaders_of_later_keys() -> None:
    queues = Queues()
    client = queues.idle_worker(1)
    queues.producer.ask(f"LPUSH {queues.high} 0", f"SET {queues.middle} text")
    queues.world.processes[2].is_alive = False
    client.post(queues.command)
    queues.world.run(0.5)
    assert client.take() == packed(f"{queues.high} 0")


@pytest.mark.parametrize("is_gone", [False, True])
def test_a_client_that_stops_waiting_during_its_probe_takes_nothing(*, is_gone: bool) -> None:
    queues = Queues()
    client, admin = queues.idle_worker(1), queues.world.connect(1)
    queues.producer.ask(f"LPUSH {queues.high} 0")
    client.post(queues.command)
    if is_gone:
        queues.world.arrive(1, turns.ClientEnded(client.client_id))
    else:
        assert admin.ask(f"CLIENT UNBLOCK {client.client_id}") == b":1\r\n"
    queues.world.run(0.5)
    assert (client.take(), client.is_closed) == (b"" if is_gone else b"*-1\r\n", is_gone)
    assert queues.producer.ask(f"LLEN {queues.high}") == b":1\r\n"


@pytest.mark.slow
def test_a_client_does_not_join_the_probe_of_an_earlier_turn() -> None:
    """That probe has found the first key empty before the push."""
    queues = Queues(4)
    early, late = queues.idle_worker(3), queues.idle_worker(3)
    queues.world.slow_s.update({(0, 3): 0.2, (1, 3): 0.1, (2, 3): 0.1})
    early.post(queues.command)
    queues.world.run(0.02)
    queues.producer.post(f"LPUSH {queues.high} 0", f"LPUSH {queues.low} 1")
    assert queues.producer.replies(2) == b":1\r\n" * 2
    queues.world.arrive(3, turns.ClientEnded(early.client_id))
    late.post(queues.command)
    assert elements([late]) == [0]


def work(queues: Queues, *, jobs_count: int, workers_count: int, producers_count: int) -> list[int]:
    """Let producers and workers each send a command after every reply. Returns the jobs that were delivered."""
    world, rng = queues.world, random.Random(0)
    workers = [world.connect(number % 3) for number in range(workers_count)]
    producers = [world.connect(number % 3) for number in range(producers_count)]
    for client in workers:
        client.post(queues.command)
    world.run(0.05)
    for client in producers:
        client.post("PING")
    jobs, done, deadline = list(range(jobs_count)), [], world.now + 5
    while len(done) < jobs_count and world.now < deadline:
        for client in workers:
            if reply := client.take():
                done.append(int(reply.split()[-1]))
                client.begin(*queues.command.split())
        for client in producers:
            if jobs and client.take():
                client.begin("LPUSH", rng.choice(queues.keys), jobs.pop())
        world.run(0.0005)
    return done


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "workers_count"), [(0, 2), (1, 9), (2, 30)])
def test_busy_workers_get_each_job_once(seed: int, workers_count: int) -> None:
    queues = Queues(seed=seed)
    assert sorted(work(queues, jobs_count=120, workers_count=workers_count, producers_count=6)) == list(range(120))
    queues.assert_at_rest()


@pytest.mark.slow
def test_a_job_costs_the_leaders_few_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """With one offer at a time it took more than 50, because each release made all held commands run again."""
    runs: Counter[bytes] = Counter()
    run_job = CommandRunner._run_job

    def counting(self: CommandRunner, job: Job, served: list[Job]) -> bool:
        runs[job.words[0]] += 1
        return run_job(self, job, served)

    monkeypatch.setattr(CommandRunner, "_run_job", counting)
    queues = Queues(delay_s=(0.0005, 0.0005))
    assert len(work(queues, jobs_count=200, workers_count=50, producers_count=10)) == 200
    assert runs[b"LPUSH"] < 1.2 * 200
    assert runs.total() < 12 * 200


@pytest.mark.slow
def test_the_simulator_draws_takes_that_arrive_early(monkeypatch: pytest.MonkeyPatch) -> None:
    held: list[bool] = []
    holds = Offers.holds

    def noting(offers: Offers, take: Job) -> bool:
        held.append(holds(offers, take))
        return held[-1]

    monkeypatch.setattr(Offers, "holds", noting)
    for seed in range(40):
        assert play(draw(seed, forced=["work queues"])).violations == []
        if any(held):
            return
    pytest.fail("no take had to wait for an earlier offer")


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "wait",
    [
        "BLPOP {high} 1",
        "BRPOP {low} {high} 1",
        "BLMPOP 1 1 {high} LEFT",
        "BLMOVE {high} {{{high}}} LEFT LEFT 1",
        "BRPOPLPUSH {high} {low} 1",
        "BZPOPMIN {high} 1",
    ],
)
def test_waiters_get_elements_whose_key_expires_at_once(wait: str) -> None:
    queues = Queues(delay_s=(0.005, 0.005))
    key, workers = queues.high, queues.workers(1, 2, command=wait.format(high=queues.high, low=queues.low))
    push = f"ZADD {key} 1 one 2 two" if "BZ" in wait else f"RPUSH {key} one two"
    queues.world.run(0.3)
    queues.producer.post("MULTI", push, f"PEXPIRE {key} 1", "EXEC")
    queues.world.run(2)
    assert sorted(re.findall(b"one|two", b"".join(worker.replies(1) for worker in workers))) == [b"one", b"two"]
    assert queues.producer.replies(4).endswith(b":2\r\n:1\r\n")
    assert queues.producer("EXISTS", key) == 0
