"""Scripts use keys that they have not declared without starting again, but only where a read quorum is equal."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.engine.plans.script import ScriptRun
from respkv.leader import summaries
from respkv.leader.summaries import BATCHES_COUNT, EqualKeys
from respkv.versions import records
from tests.support.database_clients import connect
from tests.support.harness import Connection, World
from tests.support.replies import decoded
from tests.support.slow_scripts import with_slow_scripts

ADD = b"local id = redis.call('INCR', KEYS[1]) redis.call('HSET', KEYS[1] .. id, 'data', 'x') return id"
GET = b"return redis.call('GET', ARGV[1])"
DATABASES = pytest.mark.parametrize("database", [0, 1], ids=["distributed", "single-leader"])


class Lab:
    """A cluster whose leader of `{q}` has seen a script that uses an undeclared key."""

    def __init__(self, world: World, database: int = 0) -> None:
        self.world, self.database = world, database
        self.prefix = world.nodes[0].context.prefix_for(database)
        self.leader = world.leader_of(self.prefix + b"{q}")
        self.others = [index for index in range(len(world.nodes)) if index != self.leader]
        self.client = self.connect(self.leader)
        assert self.get("{q}warm") is None

    def connect(self, index: int) -> Connection:
        return connect(self.world, self.database, index)

    def get(self, key: str) -> object:
        return self.client("EVAL", GET, 1, "{q}", key)

    def plant(self, key: str, value: bytes, indexes: list[int]) -> None:
        """Give some nodes a write that the others have missed."""
        node = self.world.nodes[indexes[0]]
        stamp = max(each.clock.next() for each in self.world.nodes)
        record = records.string(value, stamp=stamp, actor=node.coordinator.actor, expire_at_ms=None)
        for index in indexes:
            self.world.nodes[index].replica.take([self.prefix + key.encode(), record])


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Gets the last argument of each run of a script."""
    found, run = [], ScriptRun.run

    def noting(self, script, declared, arguments):
        found.append(b"".join(arguments[-1:]))
        return run(self, script, declared, arguments)

    monkeypatch.setattr(ScriptRun, "run", noting)
    return found


@pytest.mark.slow
@DATABASES
@pytest.mark.parametrize("nodes", [3, 5])
def test_scripts_of_a_busy_queue_run_once(database: int, nodes: int, runs: list[bytes]) -> None:
    """The leader is always ahead of its replicas here."""
    lab = Lab(World(nodes), database)
    clients = [lab.connect(number % nodes) for number in range(10)]
    runs.clear()
    for _ in range(3 * BATCHES_COUNT):
        for client in clients:
            client.post([b"EVAL", ADD, b"1", b"{q}"])
            lab.world.run(0.0003)
    ids = [each for client in clients for each in decoded(client.replies(3 * BATCHES_COUNT))]
    assert sorted(ids) == list(range(1, 30 * BATCHES_COUNT + 1))
    # The leader learns once that scripts which travel together use undeclared keys, too.
    assert len(runs) <= len(ids) + 1


@DATABASES
def test_only_the_script_whose_key_differs_starts_again(database: int, runs: list[bytes]) -> None:
    lab = Lab(World(3), database)
    lab.plant("{q}missed", b"new", lab.others)
    runs.clear()
    assert [lab.get("{q}equal"), lab.get("{q}missed")] == [None, b"new"]
    assert runs == [b"{q}equal", b"{q}missed", b"{q}missed"]


def test_a_transaction_in_a_single_leader_database_starts_again_only_if_a_key_differs(runs: list[bytes]) -> None:
    lab = Lab(World(3), 1)
    lab.plant("missed", b"new", lab.others)
    for key, value, runs_count in ((b"first", None, 2), (b"equal", None, 1), (b"missed", b"new", 2)):
        runs.clear()
        replies = decoded(lab.client.ask("MULTI", "INCR n", [b"EVAL", GET, b"0", key], "EXEC"))
        assert (replies[-1][1], len(runs)) == (value, runs_count)
    assert lab.client("GET", "n") == b"3"


@settings(max_examples=25, deadline=None)
@given(
    database=st.sampled_from([0, 1]),
    read_quorum=st.sampled_from([2, 3, 4]),
    writes=st.lists(st.tuples(st.integers(0, 3), st.permutations(range(5))), min_size=1, max_size=6),
)
@pytest.mark.slow
def test_an_undeclared_key_has_the_last_write_that_has_its_quorum(
    database: int, read_quorum: int, writes: list[tuple[int, list[int]]]
) -> None:
    lab = Lab(World(5, replication_factor="5", read_quorum=str(read_quorum), anti_entropy_interval="0"), database)
    for number, (name, order) in enumerate(writes):
        lab.plant(f"{{q}}{name}", b"%d" % number, order[: 5 - read_quorum + 1])
        assert lab.get(f"{{q}}{name}") == b"%d" % number


@pytest.mark.slow_cases
@pytest.mark.parametrize("obstacle", ["spoilt", "behind", "rebuilding", "earlier release"])
def test_replicas_without_a_summary_do_not_count(obstacle: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader lacks a write, and the trees of the others do not show it."""
    lab = Lab(World(3))
    assert lab.client("SET", "{q}k", "old") == b"OK"
    assert lab.get("{q}k") == b"old"
    lab.world.run(0.01)
    nodes = [lab.world.nodes[index] for index in lab.others]
    partition = nodes[0].store.partition(b"{q}")
    for node in lab.world.nodes:
        assert node.store.current_root(partition, 100) is not None
    if obstacle == "rebuilding":
        # It has lost the write that it had acknowledged.
        lab.plant("{q}k", b"new", lab.others[1:])
        nodes[0].replica.rebuilding = True
    elif obstacle == "earlier release":
        lab.plant("{q}k", b"new", lab.others)
        for node in nodes:
            monkeypatch.delitem(node.rpc_server._handlers, summaries.SUMMARIES.name)
    else:
        lab.plant("{q}k", b"new", lab.others)
        for node in nodes:
            monkeypatch.setattr(node.anti_entropy, "follow", lambda: None)
            if obstacle == "spoilt":
                node.store.tree_changes.clear()
                node.store.trees.spoil([partition])
        monkeypatch.setattr(summaries, "CHANGES_MAX", 0 if obstacle == "behind" else 100)
    assert lab.get("{q}k") == b"new"


@pytest.mark.slow
def test_a_key_that_a_long_script_has_reserved_is_not_used() -> None:
    lab = Lab(with_slow_scripts(3))
    lab.world.thread_s = 0.5
    slow = b"for _ = 1, 200 do redis.call('PING') end return redis.call('INCR', KEYS[1])"
    lab.connect(0).post([b"EVAL", slow, b"1", b"{q}n"])
    lab.world.run(0.1)
    assert lab.get("{q}n") == b"1"


@pytest.mark.slow
def test_summaries_are_compared_only_while_scripts_need_them(monkeypatch: pytest.MonkeyPatch) -> None:
    lab, compared = Lab(World(3)), []

    def noting(*arguments, **named):
        compared.append(EqualKeys(*arguments, **named))
        return compared[-1]

    monkeypatch.setattr(summaries, "EqualKeys", noting)
    assert lab.client("INCR", "{q}n") == 1
    assert lab.client("EVAL", "return redis.call('INCR', KEYS[1])", 1, "elsewhere") == 1
    assert compared == []
    for _ in range(2 * BATCHES_COUNT):
        assert lab.get("{q}") is None
    # The first one was for the script that has started again.
    assert len(compared) == BATCHES_COUNT - 1
