"""Clients that wait on a stream: a write costs the same however many there are, and wakes all that it can."""

from __future__ import annotations

from collections import Counter

import pytest

from respkv.errors import ClientError
from respkv.leader.internal_names import WAIT
from respkv.leader.jobs import Job
from respkv.leader.runner import CommandRunner
from respkv.leader.wait_list import WaitList
from tests.support.harness import Connection, World


def waiting(world: World, commands: list[str], *, database: int = 0) -> list[Connection]:
    """Return clients of all nodes that wait, the first command first."""
    clients = []
    for number, command in enumerate(commands):
        clients.append(world.connect(number % len(world.processes)))
        clients[-1]("SELECT", database)
        clients[-1].post(command)
        world.run(0.01 if len(world.processes) > 1 else 0.001)
    assert not any(client.output for client in clients)
    return clients


def consumer(name: object, *, group: str = "g", options: str = "COUNT 1", keys: str = "q") -> str:
    return f"XREADGROUP GROUP {group} {name} {options} BLOCK 0 STREAMS {keys}{' >' * len(keys.split())}"


def received(world: World, clients: list[Connection]) -> list[str]:
    """Return the IDs that each client has got."""
    world.run(0.1)
    return [" ".join(line.decode() for line in client.take().split() if b"-" in line) for client in clients]


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> Counter[bytes]:
    """Count how often leaders run each command."""
    counts: Counter[bytes] = Counter()
    execute = CommandRunner.execute

    def counting(self: CommandRunner, job: Job) -> None:
        counts[job.words[0]] += 1
        execute(self, job)

    monkeypatch.setattr(CommandRunner, "execute", counting)
    return counts


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [2, 100])
def test_the_runs_of_waits_do_not_depend_on_their_number(count: int, runs: Counter[bytes]) -> None:
    world = World(1)
    writer = world.connect()
    writer.ask("XGROUP CREATE q g $ MKSTREAM", "XGROUP CREATE q h $")
    commands = [consumer(number, group=group) for group in "gh" for number in range(count)]
    commands += [f"XREAD BLOCK 0 STREAMS {{q}}{number} q $ 9-0" for number in range(count)]
    clients = waiting(world, commands)
    assert runs[b"XREADGROUP"] == 0

    def runs_for(command: str) -> int:
        runs.clear()
        assert not writer.ask(command).startswith(b"-")
        return runs[WAIT]

    # One consumer of each group gets an offer, and takes the entry. After each take, the next of its group finds
    # nothing, as does one XREAD in the end.
    assert runs_for("XADD q MAXLEN ~ 10 1-1 f v") == 6
    assert [place for place, ids in enumerate(received(world, clients)) if ids] == [0, count]
    assert runs_for("XACK q g 1-1") == 0
    for command in ("XAUTOCLAIM q h other 0 0", "XTRIM q MAXLEN 0", "EXPIRE q 100"):
        assert runs_for(command) == 3
    runs.clear()
    waiting(world, [consumer("new")])
    assert runs == {WAIT: 1}


def test_no_timer_looks_at_each_consumer(monkeypatch: pytest.MonkeyPatch, runs: Counter[bytes]) -> None:
    world = World(1)
    world.connect().ask("XGROUP CREATE q g $ MKSTREAM")
    waiting(world, [consumer(number) for number in range(3)])
    runs.clear()
    for name in ("__iter__", "all_on"):
        monkeypatch.delattr(WaitList, name)
    world.run(1.0)
    assert not runs


@pytest.mark.slow_cases
@pytest.mark.parametrize(("nodes_count", "database"), [(1, 0), (3, 0), (3, 1)])
@pytest.mark.parametrize("cause", ["MULTI", "SETID"])
def test_several_entries_at_once_go_to_the_consumers_in_order(nodes_count: int, database: int, cause: str) -> None:
    world = World(nodes_count, db1_consistency="linearizable")
    writer = world.connect()
    writer("SELECT", database)
    adding = [f"XADD q {number}-1 f v" for number in range(1, 6)]
    writer.ask(*(adding if cause == "SETID" else []))
    writer.ask("XGROUP CREATE q g $ MKSTREAM", "XGROUP CREATE q h $", "XGROUP CREATE {q}p g $ MKSTREAM")
    commands = [
        consumer("a", options="COUNT 2 NOACK"),
        consumer("STREAMS", group="h", options="COUNT 4"),
        consumer("GROUP", keys="{q}p q"),
        consumer("b", options="CLAIM 100000 COUNT 1"),
        consumer("c", group="h"),
        consumer("d", options=""),
        consumer("e"),
        consumer("f", group="h"),
    ]
    clients = waiting(world, commands, database=database)
    writer.ask(*(["XGROUP SETID q g 0", "XGROUP SETID q h 0"] if cause == "SETID" else ["MULTI", *adding, "EXEC"]))
    assert received(world, clients) == ["1-1 2-1", "1-1 2-1 3-1 4-1", "3-1", "4-1", "5-1", "5-1", "", ""]


def test_a_reader_that_finds_nothing_does_not_hide_an_entry_from_others() -> None:
    world = World(1)
    writer = world.connect()
    writer.ask("XGROUP CREATE q g 9-0 MKSTREAM", "XGROUP CREATE q 9-0 0")
    reads = [f"XREAD BLOCK 0 STREAMS {streams}" for streams in ("q 9-0", "q q 9-0 0", "{q}p q 9-0 0", "q $", "q 0")]
    clients = waiting(world, [consumer("a"), *reads, consumer("a", group="9-0")])
    writer.ask("XADD q 5-1 f v")
    assert received(world, clients) == ["", "", "5-1", "5-1", "5-1", "5-1", "5-1"]


def test_a_consumer_that_has_left_passes_its_turn_on() -> None:
    world = World(3)
    writer = world.connect()
    writer.ask("XGROUP CREATE q g $ MKSTREAM")
    first, *others = waiting(world, [consumer(number) for number in range(3)])
    writer("CLIENT", "KILL", "ID", first.client_id, "SKIPME", "yes")
    world.run(0.1)
    writer.ask("XADD q 5-1 f v")
    assert received(world, others) == ["5-1", ""]


def test_all_consumers_of_a_destroyed_group_get_the_error_behind_those_of_another_group() -> None:
    world = World(1)
    writer = world.connect()
    writer.ask("XGROUP CREATE q g $ MKSTREAM", "XGROUP CREATE q h $")
    clients = waiting(world, [consumer(number, group="hg"[number % 2]) for number in range(6)])
    writer.ask("XGROUP DESTROY q g")
    world.run(0.01)
    error = ClientError("No such key 'q' or consumer group 'g' in XREADGROUP with GROUP option", code="NOGROUP")
    assert [client.take() for client in clients] == [b"", error.reply()] * 3


@pytest.mark.slow
def test_consumers_of_several_leaders_and_groups_are_all_served() -> None:
    world = World(3)
    writer = world.connect()
    writer.ask(*[f"XGROUP CREATE {key} {group} $ MKSTREAM" for key in "pq" for group in "gh"])
    clients = waiting(world, [consumer(number, group="gh"[number % 2], keys="p q") for number in range(6)])
    writer.ask("MULTI", "XADD q 1-1 f v", "XADD q 2-1 f v", "EXEC")
    world.run(0.2)
    assert received(world, clients) == ["1-1", "1-1", "2-1", "2-1", "", ""]


@pytest.mark.slow
def test_consumers_keep_their_order_at_a_new_leader() -> None:
    world = World(4)
    leader = world.leader_of(b"q")
    writer = world.connect((leader + 1) % 4)
    writer.ask("XGROUP CREATE q g $ MKSTREAM")
    clients = [each for each in waiting(world, [consumer(number) for number in range(5)]) if each.index != leader]
    world.crash(leader)
    writer.ask(*[f"XADD q {number}-1 f v" for number in range(len(clients))])
    world.run(6.0)
    assert received(world, clients) == [f"{number}-1" for number in range(len(clients))]
