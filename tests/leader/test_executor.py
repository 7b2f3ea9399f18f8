"""Batches of commands on the leader of their keys."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from respkv.coordinator.comparisons import Inequality
from respkv.errors import NoQuorumError, QuorumTimeoutError
from respkv.keyspace import strings
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.executor import Executor
from respkv.leader.jobs import Job
from respkv.leader.runner import RUN_BYTES_MAX
from respkv.resp.writer import OK
from respkv.storage import store_loading
from respkv.transport import frames
from respkv.versions.records import identity
from tests.coordinator.lab import Lab, cold_lab, node_id, wire_key


class _Count(Job):
    def finish(self) -> None:
        self.ends = getattr(self, "ends", 0) + 1


def test_blind_writes_run_once_if_several_keys_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """The second key that could not be read made the leader refuse writes that it had just done."""
    lab = Lab("abc")
    coordinator = lab.coordinator
    checks: list[Any] = []
    monkeypatch.setattr(coordinator.reads, "compare", lambda check, *_: checks.append(check))

    def write(keyspace: Keyspace, words: list[bytes]) -> bytes:
        keyspace.set_string(words[0], b"value")
        return OK

    keys = [b"a{k}", b"b{k}"]
    jobs = [_Count(write, [key], [key], is_write=True, is_blind=True, resp=2, quorum=None) for key in keys]
    for job in jobs:
        lab.executor.submit(job)
    lab.executor.ask()
    for _ in keys:
        checks[0].failed(NoQuorumError("no primary"))
    assert [job.reply for job in jobs] == [OK] * 2


def test_a_record_may_arrive_after_its_batch_has_failed_and_dropped_late_commands(monkeypatch) -> None:
    lab = Lab("abc")
    checks: list[Any] = []
    monkeypatch.setattr(lab.coordinator.reads, "compare", lambda check, *_: checks.append(check))
    jobs = [
        _Count(lambda keyspace, words: OK, [key], [key], is_write=True, is_blind=True, resp=2, quorum=None)
        for key in (b"a{k}", b"b{k}")
    ]
    for job in jobs:
        lab.executor.submit(job)
    lab.executor.ask()
    for job in jobs:
        job.write_by = lab.coordinator.turn.now
    checks[0].failed(NoQuorumError("no primary"))
    checks[0].receive(1, b"")
    assert [(job.reply.split()[0], job.ends) for job in jobs] == [(b"-TIMEOUT", 1)] * 2


def test_batch_fails_once_if_several_of_its_keys_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = Lab("abc")
    coordinator = lab.coordinator
    batches: list[Any] = []
    monkeypatch.setattr(coordinator.reads, "compare", lambda batch, *_: batches.append(batch))
    keys = [b"a{k}", b"b{k}"]
    jobs = [
        _Count(lambda keyspace, words: b"", [key], [key], is_write=False, is_blind=False, resp=2, quorum=None)
        for key in keys
    ]
    for job in jobs:
        lab.executor.submit(job)
    lab.executor.ask()
    for _ in keys:
        batches[0].failed(NoQuorumError("no primary"))
    assert [(job.ends, job.reply[:9]) for job in jobs] == [(1, b"-NOQUORUM")] * 2


def test_batch_with_long_replies_runs_in_several_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that sent 800 replies of LRANGE in one turn was silent for seconds."""
    lab = Lab("abc")
    coordinator = lab.coordinator
    checks: list[Any] = []
    monkeypatch.setattr(coordinator.reads, "compare", lambda check, *_: checks.append(check))
    reply = bytes(RUN_BYTES_MAX // 2)
    jobs = [
        _Count(lambda keyspace, words: reply, [b"k"], [b"k"], is_write=False, is_blind=False, resp=2, quorum=None)
        for _ in range(5)
    ]
    for job in jobs:
        lab.executor.submit(job)
    done = []
    while lab.executor.ask():
        checks.pop().receive(0, b"")
        done.append([hasattr(job, "ends") for job in jobs].count(True))
        assert not lab.executor.ask()
        coordinator.turn.number += 1
    assert done == [2, 4, 5]


def test_leader_of_a_counter_is_asked_once_if_a_replica_is_behind() -> None:
    """It was also asked for nobody when the repair began.

    That version check began the next repair, and so on until the replica caught up.
    """
    key = wire_key("k2")
    keyspace = Lab().executor.keyspace
    strings.add_integer(keyspace, key, 1)
    keyspace.end()
    _, counter = keyspace.take()
    lab = Lab(sloppy="no")
    asked: list[list[bytes]] = []
    lab.coordinator.request_stats.lead = lambda words, quorum, on_reply, resp, follows: asked.append(words)
    lab.run("c1 get k2")
    lab.coordinator.reads.on_records(node_id("c"), 1, msgspec.msgpack.encode([counter]))
    lab.coordinator.reads.on_records(node_id("d"), 1, msgspec.msgpack.encode([b""]))
    assert asked == []
    lab.run("d ack 2")
    assert asked == [[b"GET", key]]


def _asked_together(monkeypatch: pytest.MonkeyPatch, *, writes: str) -> tuple[Executor, list[Any], dict[str, _Count]]:
    """Let commands on different partitions ask the replicas.

    Those in `writes` write their key, and the others read it.
    """
    executor = Lab("abc").executor
    checks: list[Any] = []
    monkeypatch.setattr(executor._reads, "compare", lambda check, keys, *_: checks.append((check, keys)))
    jobs = {}
    for name in "abcd":
        key = name.encode()
        jobs[name] = _Count(
            lambda keyspace, words: OK, [key], [key], is_write=name in writes, is_blind=False, resp=2, quorum=None
        )
        executor.submit(jobs[name])
    executor.ask()
    return executor, checks, jobs


def test_partitions_with_the_same_replicas_share_a_version_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reads have one of their own, because they need not wait for the writes of others."""
    _, checks, jobs = _asked_together(monkeypatch, writes="ac")
    assert [keys for _, keys in checks] == [[b"a", b"c"], [b"b", b"d"]]
    check, keys = checks[1]
    for index in range(len(keys)):
        check.receive(index, b"")
    assert {name for name, job in jobs.items() if job.reply == OK} == {"b", "d"}


def _set(keyspace: Keyspace, words: list[bytes]) -> bytes:
    keyspace.set_string(words[0], b"value")
    return OK


def _submit(executor: Executor, key: bytes, *, is_blind: bool) -> _Count:
    job = _Count(_set, [key], [key], is_write=True, is_blind=is_blind, resp=2, quorum=None)
    executor.submit(job)
    return job


@pytest.mark.parametrize("has_new_routes", [False, True])
def test_blind_writes_share_a_version_check_and_run_if_it_times_out(
    monkeypatch: pytest.MonkeyPatch, *, has_new_routes: bool
) -> None:
    """Routes often change meanwhile, because the silent replicas are suspected.

    The partition of "d" has both kinds of writes.
    """
    lab = Lab("abc")
    executor = lab.executor
    checks: list[Any] = []
    monkeypatch.setattr(executor._reads, "compare", lambda check, keys, *_: checks.append((check, keys)))
    kinds = {b"a": True, b"b": False, b"c": True, b"1{d}": True, b"2{d}": False}
    jobs = {key: _submit(executor, key, is_blind=is_blind) for key, is_blind in kinds.items()}
    executor.ask()
    assert [keys for _, keys in checks] == [[b"a", b"c"], [b"b"], [b"1{d}", b"2{d}"]]
    later = _submit(executor, b"later{a}", is_blind=True)
    if has_new_routes:
        lab.run("view stale=b")
    for check, _ in checks[:3]:
        check.failed(QuorumTimeoutError("too few replicas have answered"))
    assert [job.reply[:8] for job in (*jobs.values(), later)] == [OK, b"-TIMEOUT", OK, OK, b"", b""]
    assert [key for key in kinds if lab.store.get(key)] == [b"a", b"c", b"1{d}"]
    executor.ask()
    assert [keys for _, keys in checks[3:]] == [[b"later{a}"], [b"2{d}"]]


@pytest.mark.parametrize("is_blind", [False, True])
def test_commands_on_keys_in_memory_do_not_wait_for_the_disk(
    monkeypatch: pytest.MonkeyPatch, *, is_blind: bool
) -> None:
    lab = cold_lab("abc")
    executor = lab.executor
    checks: list[Any] = []
    monkeypatch.setattr(executor._reads, "compare", lambda check, keys, *_: checks.append((check, keys)))
    for key in (b"b", b"d"):
        store_loading.loaded(lab.store, lab.store.partition(key), key, None)
    jobs = [_submit(executor, key, is_blind=is_blind) for key in (b"a", b"b", b"c", b"d")]

    def answer(keys: list[bytes]) -> list[bytes]:
        check, asked = checks.pop()
        assert (asked, checks) == (keys, [])
        for index in range(len(keys)):
            check.receive(index, b"")
        return [job.reply for job in jobs]

    executor.ask()
    assert answer([b"b", b"d"]) == [b"", OK, b"", OK]
    ((token, cold),) = lab.load_queue.requests
    lab.load_queue.loaded(token, [None] * len(cold))
    assert answer([b"a", b"c"]) == [OK] * 4


def test_key_that_cannot_be_read_does_not_harm_other_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    executor, checks, jobs = _asked_together(monkeypatch, writes="")
    checks.pop()[0].failed(NoQuorumError("no primary"))
    executor.ask()
    assert [keys for _, keys in checks] == [[b"a"], [b"b"], [b"c"], [b"d"]]
    checks[0][0].failed(NoQuorumError("no primary"))
    for check, _ in checks[1:]:
        check.receive(0, b"")
    assert [job.reply[:9] for job in jobs.values()] == [b"-NOQUORUM", OK, OK, OK]


def test_commands_follow_their_key_to_another_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients got errors when their key moved while a command waited for the replicas."""
    executor, checks, jobs = _asked_together(monkeypatch, writes="a")
    redirected: list[Any] = []
    executor.others.redirect = redirected.extend
    for route in executor._routes:
        route.local_write = False
    for check, keys in checks:
        for index in range(len(keys)):
            check.receive(index, b"")
    assert sorted(job.words[0] for job in redirected) == [b"a", b"b", b"c", b"d"]
    assert not any(job.reply for job in jobs.values())
    assert not executor.ask()


def test_a_batch_whose_commands_time_out_during_a_sync_lets_the_next_one_begin(monkeypatch: pytest.MonkeyPatch) -> None:
    """It compared a large collection up to five more times, so the commands behind it were answered too late."""
    lab = Lab("abc")
    executor = lab.executor
    checks: list[Any] = []
    monkeypatch.setattr(executor._reads, "compare", lambda check, keys, *_: checks.append((check, keys)))
    late = _submit(executor, b"late{a}", is_blind=False)
    late.write_by = lab.turn.now + 1.0
    executor.ask()
    batch = checks.pop()[0]._batch
    _submit(executor, b"next{a}", is_blind=False)
    lab.turn.now += 2.0
    executor.load_and_ask(batch)  # Each sync ends with this call.
    executor.ask()
    assert late.reply.startswith(b"-TIMEOUT")
    assert [keys for _, keys in checks] == [[b"next{a}"]]


def test_a_key_that_has_left_memory_during_a_sync_is_loaded_before_it_is_written(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lab = cold_lab("abc")
    executor, load_queue = lab.executor, lab.load_queue
    checks: list[Any] = []
    ended: list[Any] = []
    monkeypatch.setattr(executor._reads, "compare", lambda check, *_: checks.append(check))
    executor.others.hold = lambda batch, _: ended.append(batch)
    large, other = b"large{k}", b"other{k}"

    def write(keyspace: Keyspace, words: list[bytes]) -> bytes:
        keyspace.set_string(words[0], b"value")
        return OK

    jobs = [_Count(write, [key], [key], is_write=True, is_blind=True, resp=2, quorum=None) for key in (large, other)]
    for job in jobs:
        executor.submit(job)
    executor.ask()
    load_queue.loaded(1, [None, None])
    executor._reads.unequal.setdefault(large, Inequality()).ahead.add(node_id("b"))
    for index in range(2):
        checks[0].receive(index, b"")
    lab.store.remove(lab.store.partition(other), other)
    executor.fail(ended[0], QuorumTimeoutError("a replica did not send it"))
    assert [job.reply for job in jobs] == [b"", b""]
    load_queue.loaded(2, [None])
    assert [job.reply for job in jobs] == [OK, OK]


@pytest.mark.parametrize("is_same_batch", [False, True])
def test_replicas_are_not_asked_again_about_a_command_that_has_timed_out(*, is_same_batch: bool) -> None:
    """Its large collection was compared up to five more times, and the commands behind it were answered late."""
    large, other = wire_key("k"), wire_key("m")
    keyspace = Lab().executor.keyspace
    strings.add_integer(keyspace, large, 1)
    keyspace.end()
    _, collection = keyspace.take()
    lab = Lab("abc")
    executor = lab.executor
    syncing: list[Any] = []
    executor.others.hold = lambda batch, _: syncing.append(batch)
    late, behind = (
        _Count(lambda *_: OK, [key], [key], is_write=False, is_blind=False, resp=2, quorum=None)
        for key in (large, other)
    )
    late.write_by = lab.turn.now + 0.1
    executor.submit(late)
    if not is_same_batch:
        lab.run("wait 0")
    executor.submit(behind)
    lab.run("wait 0")
    lab.coordinator.reads.on_records(
        node_id("b"), 1, msgspec.msgpack.encode([identity(collection), *[frames.SAME] * is_same_batch])
    )
    lab.run("wait 200")
    lab.out.clear()
    executor.load_and_ask(syncing.pop())
    lab.run("wait 0")
    assert late.reply.startswith(b"-TIMEOUT")
    assert [line.partition(" compare ")[2] for line in lab.out] == ["m"]


def test_commands_run_at_once_after_one_that_has_waited() -> None:
    """A write that needed no other node made later ones on its partition wait, until a command read there."""
    lab = Lab("abc", n="1", r="1", w="1")
    executor, key = lab.executor, wire_key("k")

    def write(keyspace: Keyspace, words: list[bytes]) -> bytes:
        keyspace.set_string(key, b"value")
        return OK

    executor.submit(_Count(write, [b"SET"], [key], is_write=True, is_blind=False, resp=2, quorum=None))
    assert executor.run_now(write, [], key, is_write=True, resp=2) is None
    lab.seal()
    assert executor.run_now(write, [], key, is_write=True, resp=2) == OK


def test_a_command_fails_if_it_has_seen_a_write_that_has_too_few_copies() -> None:
    """Its client was told OK.

    Other keys of the same partition are not affected, nor are writes that were only slower than the timeout.
    """
    lab = Lab("abc", r="1")
    key, other = wire_key("k"), b"other{%b}" % wire_key("k")

    def write(keyspace: Keyspace, words: list[bytes]) -> bytes:
        strings.add_integer(keyspace, words[0], 1)
        return OK

    jobs = [
        _Count(write, [name], [name], is_write=True, is_blind=False, resp=2, quorum=None)
        for name in (key, key, other, key)
    ]
    for job in jobs:
        lab.executor.submit(job)
        lab.run("wait 10")
    lab.run("b ack 2 3")
    assert not any(hasattr(job, "ends") for job in jobs)
    lab.run("wait 975")
    assert [(job.ends, job.reply[:8]) for job in jobs[:3]] == [(1, b"-TIMEOUT"), (1, b"-TIMEOUT"), (1, OK)]
    lab.run("b ack 4")
    assert jobs[3].reply == OK


def test_a_command_fails_if_it_has_seen_a_failed_write_that_a_new_ring_has_sent_again() -> None:
    lab = Lab("abcde", n="2", r="1", sloppy="no")
    names = map(wire_key, ("k0", "k1", "k2", "k3", "k4"))
    key = next(name for name in names if lab.executor.leader_of(name) == node_id("a"))

    def write(keyspace: Keyspace, words: list[bytes]) -> bytes:
        strings.add_integer(keyspace, words[0], 1)
        return OK

    jobs = [_Count(write, [key], [key], is_write=True, is_blind=False, resp=2, quorum=None) for _ in range(2)]
    for job in jobs:
        lab.executor.submit(job)
        lab.run("wait 10")
    lab.run("view stage=both next=3 next-w=3")
    # These are the second write. The first one has number 3 now.
    lab.run("b ack 4 ; c ack 4")
    lab.run("wait 1000")
    assert [(job.ends, job.reply[:8]) for job in jobs] == [(1, b"-TIMEOUT")] * 2
