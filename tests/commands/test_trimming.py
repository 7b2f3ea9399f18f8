"""Trims remove many elements together. Replicas, undo and concurrent writes must not notice that."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from respkv.commands import sets
from respkv.datatypes.elements import directory, sections
from respkv.datatypes.elements.names import sample_ranks
from respkv.datatypes.validity import is_well_formed
from tests.support.keyspace_alone import Leader, contents


@pytest.fixture(autouse=True)
def small_sections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr(directory, "UNITS_MAX", 4)


def send(leader: Leader, replica: Leader) -> list[bytes]:
    deltas = leader.db.take()[1::2]
    for delta in deltas:
        assert is_well_formed(delta)
        replica.db.load(b"k", delta)
    return deltas


def held(node: Leader) -> object:
    """Return the contents of the key, after checking what its directories have counted."""
    for part in node.db.collection(b"k").parts.values():
        cells = dict(part.cells.items())
        assert (part.cells.count, part.cells.size_bytes) == (len(cells), sections.bytes_in(cells))
    return contents(node.db.whole(b"k"))


def change_list(rng: random.Random, model: list[bytes], added: list[bytes]) -> list[object]:
    """Change a model of a list, and return the command that does the same."""
    start, count = rng.randrange(len(model) + 1), rng.choice([1, 3, 10, 50, 200])
    match rng.randrange(5):
        case 0:
            model += added
            return ["RPUSH", "k", *added]
        case 1:
            model[:0] = added[::-1]
            return ["LPUSH", "k", *added]
        case 2:
            del model[:count]
            return ["LPOP", "k", count]
        case 3:
            del model[-count:]
            return ["RPOP", "k", count]
    model[:] = model[start : start + count]
    return ["LTRIM", "k", start, start + count - 1]


def lines_for_stream(rng: random.Random, model: list[bytes], added: list[bytes]) -> list[list[object]]:
    count = rng.choice([1, 3, 10, 50, 200])
    match rng.randrange(5):
        case 0 | 1:
            model += added
            return [["XADD", "k", "*", "a", value] for value in added]
        case 2:
            model[:] = model[-count:]
            return [["XTRIM", "k", "MAXLEN", count]]
        case 3:
            model[:] = [*model, b"last"][-count:]
            return [["XADD", "k", "MAXLEN", count, "*", "a", "last"]]
    return [
        ["XGROUP", "DESTROY", "k", "g"],
        ["XGROUP", "CREATE", "k", "g", 0, "MKSTREAM"],
        ["XREADGROUP", "GROUP", "g", "c", "COUNT", count, "STREAMS", "k", ">"],
    ]


@pytest.mark.slow
@pytest.mark.parametrize("is_list", [True, False], ids=["list", "stream"])
def test_random_trims_agree_with_a_model_a_replica_and_a_rehearsal(*, is_list: bool) -> None:
    rng, leader, replica = random.Random(1), Leader(), Leader(actor=b"actor--2")
    model: list[bytes] = []
    for number in range(150):
        lines = []
        for _ in range(rng.randint(1, 3)):
            added = [b"%d-%d" % (number, each) for each in range(rng.randint(1, 90))]
            lines += [change_list(rng, model, added)] if is_list else lines_for_stream(rng, model, added)
        before = held(leader)
        leader.db.begin_rehearsal((), leader.db.rules)
        rehearsed = [leader(*line) for line in lines]
        leader.db.end_rehearsal()
        assert held(leader) == before
        assert [leader(*line) for line in lines] == rehearsed
        send(leader, replica)
        assert held(replica) == held(leader)
        read = leader("LRANGE", "k", 0, -1) if is_list else leader("XRANGE", "k", "-", "+")
        assert read.split(b"\r\n")[slice(2, None, 2) if is_list else slice(8, None, 8)] == model
        if number % 7 == 0 and model:
            for node in (leader, replica):
                collection = node.db.collection(b"k")
                collection.settle()
                node.store.update(node.store.partition(b"k"), b"k", collection)


def run_everywhere(leader: Leader, replica: Leader, *line: object) -> list[bytes]:
    """Rehearse a command, run it, and send its delta. Returns the strings of its reply."""
    before = held(leader)
    leader.db.begin_rehearsal((), leader.db.rules)
    leader(*line)
    leader.db.end_rehearsal()
    assert held(leader) == before
    reply = leader(*line)
    send(leader, replica)
    assert held(replica) == held(leader)
    return reply.split(b"\r\n")[2::2]


@pytest.mark.parametrize("count", [6, 40, 70, 99])
def test_a_large_spop_removes_the_members_of_its_reply(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sets, "POPPED_SINGLY_MAX", 5)
    leader, replica, members = Leader(), Leader(actor=b"actor--2"), [b"m%d" % number for number in range(100)]
    run_everywhere(leader, replica, "SADD", "k", *members)
    popped = run_everywhere(leader, replica, "SPOP", "k", count)
    assert len(popped) == count
    assert sorted(popped + replica("SMEMBERS", "k").split(b"\r\n")[2::2]) == sorted(members)


@pytest.mark.parametrize("count", [3, 7])
def test_a_large_spop_takes_each_rank_equally_often(count: int) -> None:
    rng = random.Random(1)
    drawn = Counter(rank for _ in range(2000) for rank in sample_ranks(rng, count=count, size=10))
    assert all(abs(drawn[rank] - 200 * count) < 80 for rank in range(10))


@pytest.mark.parametrize(("start", "stop"), [(0, 60), (20, 70), (30, 80), (0, 79)])
def test_a_range_of_a_sorted_set_leaves_the_order_of_a_replica(start: int, stop: int) -> None:
    leader, replica = Leader(), Leader(actor=b"actor--2")
    run_everywhere(leader, replica, "ZADD", "k", *[word for number in range(80) for word in (number, number)])
    run_everywhere(leader, replica, "ZINCRBY", "k", 0.5, 40)
    replica("ZADD", "k", 50.5, 50)
    (concurrent,) = replica.db.take()[1::2]
    assert leader("ZREMRANGEBYRANK", "k", start, stop - 1) == b":%d\r\n" % (stop - start)
    send(leader, replica)
    leader.db.load(b"k", concurrent)
    assert held(replica) == held(leader)
    expected = [b"%d" % number for number in range(80) if number == 50 or not start <= number < stop]
    for node in (leader, replica):
        assert node("ZRANGE", "k", 0, -1).split(b"\r\n")[2::2] == expected


@pytest.mark.parametrize(("last", "is_short"), [(4, True), (149, False)])
def test_a_trim_spares_concurrent_writes_and_brings_nothing_back(last: int, *, is_short: bool) -> None:
    one, other = Leader(), Leader(actor=b"actor--2", wall_ms=1_800_000_000_001)
    one("RPUSH", "k", *range(300))
    send(one, other)
    one("LTRIM", "k", 0, last)
    other("LPOP", "k")
    other("LSET", "k", 200, "set")
    other("RPUSH", "k", "pushed")
    theirs = other.db.take()[1::2]
    (delta,) = send(one, other)
    for each in theirs:
        one.db.load(b"k", each)
    assert (len(delta) < 500) == is_short
    assert held(one) == held(other)
    expected = [*[b"%d" % number for number in range(1, last + 1)], b"set", b"pushed"]
    assert one("LRANGE", "k", 0, -1).split(b"\r\n")[2::2] == expected
