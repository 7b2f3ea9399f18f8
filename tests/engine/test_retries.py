"""Commands of a linearizable database run once and get their replies, although the leader fails or replies are lost."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.consensus import ledgers
from respkv.consensus.ballots import Kind, ledgers_in
from respkv.consensus.ledgers import AGE_MAX_S, ENTRY_BYTES, Ledgers, keep
from respkv.consensus.tickets import Ledger, Ticket
from respkv.coordinator.rpc import TIMED_OUT
from respkv.databases import key_of_group
from respkv.engine.forwarded import COMMANDS
from respkv.engine.retries import QUIET_S
from respkv.transport import frames
from tests.simulation.ballot_scene import BallotScene
from tests.simulation.listener import Listener
from tests.simulation.scene import Scene

DOUBLE = "EVAL return(redis.call('INCRBY',KEYS[1],2)) 1 k"


class Lab:
    """Three nodes: the leader, the client's node, and a third one."""

    def __init__(self, **scenario) -> None:
        self.scene = scene = BallotScene(**scenario)
        self.leader, self.third, self.origin = scene.replicas
        assert scene.call(self.origin, "SET k 10") == b"OK"
        scene.rest()

    def lose_replies(self):
        return self.scene.trap(lambda m: (m.source, m.target, m.kind) == (self.leader, self.origin, frames.RESULT))

    def delay_commands(self):
        return self.scene.trap(lambda m: m.source == self.origin and m.kind == frames.REQUEST and b"INCR" in m.body)

    def delay_closing(self):
        return self.scene.trap(lambda m: m.source == self.origin and m.kind == frames.REQUEST and b"@close" in m.body)

    def run_without_incr(self, *lines: str):
        """Let the leader run a pipeline except for its INCR. Returns the client, and the replies, which are held."""
        commands, replies = self.delay_commands(), self.lose_replies()
        reader = self.scene.begin(self.origin, *lines)
        self.scene.run(0.02)
        commands.remove()
        (message,) = commands.caught
        self.scene.deliver(replace(message, body=message.body.replace(b"INCR", b"NOPE")))
        self.scene.run(0.03)
        replies.remove()
        return reader, [each for each in replies.caught if each.sequence == message.sequence]

    def ledgers(self) -> list[Ledger]:
        """Return the ledgers in the proposals of the running nodes."""
        proposals = [node.local.acceptor.proposal(self.scene.group) for _, node in self.scene.world.nodes()]
        return [ledger for each in proposals for ledger in ledgers_in(each).values()]

    def kept(self) -> list[bytes]:
        return [reply for ledger in self.ledgers() for reply in ledger.replies.values()]

    def fail_after(self, *lines: str, how: str = "kill") -> list[object]:
        """Let the leader run commands, and fail before its replies arrive."""
        self.lose_replies()
        reader = self.scene.begin(self.origin, *lines)
        self.scene.run(0.03)
        process = self.scene.process(self.leader)
        process.kill() if how == "kill" else process.stop(2.0)
        return self.scene.end(reader)


@pytest.mark.slow
@pytest.mark.parametrize(("how", "shards"), [("kill", 0), ("pause", 0), ("kill", 4)])
def test_a_pipeline_whose_replies_are_lost_runs_once(how: str, shards: int) -> None:
    lab = Lab(shards=shards)
    assert lab.fail_after("GET k", "INCR k", "GET k", DOUBLE, DOUBLE, how=how) == [b"10", 11, b"11", 13, 15]
    lab.scene.run(3.0)
    assert lab.scene.call(lab.third, "GET k") == b"15"


@pytest.mark.slow
def test_a_transaction_whose_reply_is_lost_runs_once() -> None:
    lab = Lab()
    assert lab.fail_after("MULTI", "INCR k", "RPUSH l a", "EXEC")[-1] == [11, 1]
    assert lab.scene.call(lab.third, "LLEN l") == 1


@pytest.mark.slow
def test_a_blocked_pop_whose_reply_is_lost_gets_its_element() -> None:
    lab = Lab()
    scene, workers = lab.scene, [lab.scene.begin(lab.origin, "BLPOP l 0") for _ in range(2)]
    scene.run(0.1)
    lab.lose_replies()
    assert scene.call(lab.third, "RPUSH l a") == 1
    scene.process(lab.leader).kill()
    scene.run(1.0)
    assert scene.call(lab.third, "RPUSH l b") == 1
    assert [scene.end(worker) for worker in workers] == [[[b"l", b"a"]], [[b"l", b"b"]]]


@pytest.mark.slow
def test_a_late_original_does_not_run() -> None:
    lab = Lab()
    scene, trap = lab.scene, lab.delay_commands()
    reader = scene.begin(lab.origin, "INCR k")
    scene.run(0.1)
    trap.remove()
    assert scene.end(reader) == [11]
    trap.deliver()
    scene.run(0.5)
    assert scene.call(lab.third, "GET k") == b"11"


@pytest.mark.slow
def test_a_wait_of_a_closed_series_takes_nothing() -> None:
    lab = Lab()
    scene, worker = lab.scene, lab.scene.begin(lab.origin, "BLPOP l 0")
    scene.run(0.1)
    # The series is closed because of this command. The wait that replaces the first one is delayed.
    commands = lab.delay_commands()
    waits = scene.trap(lambda m: m.source == lab.origin and m.kind == frames.REQUEST and b"BLPOP" in m.body)
    scene.begin(lab.origin, "INCR k")
    scene.wait_until(lambda: waits.caught, within_s=3.0, step_s=0.01)
    assert [ledger.is_closed for ledger in lab.ledgers()] == [True] * 3
    assert scene.end(scene.begin(lab.third, "RPUSH l a", "LLEN l")) == [1, 1]
    commands.remove()
    waits.deliver()
    assert scene.end(worker) == [[b"l", b"a"]]


@pytest.mark.slow
def test_new_commands_wait_until_the_series_is_closed() -> None:
    lab = Lab()
    scene, replies, closing = lab.scene, lab.lose_replies(), lab.delay_closing()
    first = scene.begin(lab.origin, "INCR k")
    scene.run(0.03)
    replies.remove()
    scene.wait_until(lambda: closing.caught, within_s=3.0, step_s=0.01)
    second = scene.begin(lab.origin, "INCR k")
    scene.run(0.05)
    closing.deliver()
    assert [scene.end(first), scene.end(second)] == [[11], [12]]


@pytest.mark.slow
def test_a_command_that_a_later_one_has_overtaken_is_refused() -> None:
    lab = Lab()
    reader, _ = lab.run_without_incr("INCR k", "SET k 20")
    lab.scene.process(lab.leader).kill()
    assert lab.scene.end(reader) == ["NOQUORUM", b"OK"]
    assert lab.scene.call(lab.third, "GET k") == b"20"


@pytest.mark.slow
def test_a_read_that_ran_before_a_failed_write_is_repeated_behind_it() -> None:
    lab = Lab()
    reader, (failure, success) = lab.run_without_incr("INCR k", "GET k")
    lab.scene.deliver(replace(failure, body=COMMANDS.encode_answer([(0, False, TIMED_OUT)])))
    lab.scene.deliver(success)
    assert lab.scene.end(reader) == [11, b"11"]


@pytest.mark.slow
def test_a_command_whose_reply_was_dropped_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledgers, "AGE_MAX_S", 0.5)
    lab = Lab()
    replies, reader = lab.lose_replies(), lab.scene.begin(lab.origin, "INCR k")
    lab.scene.run(0.03)
    replies.remove()
    assert lab.scene.end(reader) == ["TIMEOUT"]
    assert lab.scene.call(lab.third, "GET k") == b"11"


@pytest.mark.slow
def test_a_node_learns_of_its_series_with_a_faster_clock() -> None:
    lab = Lab()
    scene = lab.scene
    commands, reader = lab.delay_commands(), scene.begin(lab.origin, "INCR k")
    scene.run(0.02)
    commands.remove()
    later = lab.ledgers()[0].series + 10**9
    words = [b"@close", key_of_group(scene.group), scene.process(lab.origin).me.encode(), b"%d" % later]
    scene.node(lab.third).operations.lead(words, None, lambda _: None, 2)
    scene.call(lab.third, "GET k")
    commands.deliver()
    assert scene.end(reader) == [11]


@pytest.mark.slow
def test_replies_are_acknowledged_beside_a_blocked_pop_and_by_a_quiet_node() -> None:
    lab = Lab()
    scene, long = lab.scene, "x" * 5000
    scene.begin(lab.origin, "BLPOP l 0")
    assert [scene.call(lab.origin, "INCR k") for _ in range(3)] == [11, 12, 13]
    assert set(lab.kept()) <= {b":12\r\n", b":13\r\n"}
    scene.call(lab.origin, f"SET k {long}")
    assert scene.call(lab.origin, "GETSET k 1") == long.encode()
    scene.run(0.2)
    assert scene.call(lab.third, "INCR k") == 2
    scene.run(0.02)
    assert max(map(len, lab.kept())) < len(long)


@pytest.mark.slow
def test_the_reply_of_a_script_that_only_publishes_is_kept() -> None:
    lab = Lab()
    assert lab.scene.call(lab.origin, "EVAL return(redis.call('PUBLISH','news','a')+7) 1 k") == 7
    assert b":7\r\n" in lab.kept()


@pytest.mark.slow
def test_a_write_of_the_leaders_own_client_survives_a_lost_ballot() -> None:
    lab = Lab()
    scene = lab.scene
    trap = scene.trap(lambda message: message.asks(Kind.PROPOSE))
    reader = scene.begin(lab.leader, "INCR k", "GET k")
    scene.run(1.2)
    trap.remove()
    assert scene.end(reader) == [11, b"11"]


@pytest.mark.slow
def test_a_new_command_does_not_inherit_the_wait_of_an_older_one_in_its_series() -> None:
    """The older one waits at the leader during a long turn. The new one's client has closed, so it has little time."""
    lab = Lab()
    scene, leader = lab.scene, lab.scene.process(lab.leader)
    votes = scene.trap(lambda message: message.asks(Kind.CONFIRM))
    scene.begin(lab.leader, "GET k")
    scene.run(0.01)
    older = scene.begin(lab.leader, "INCR older")
    scene.run(0.01)
    leader.work(3.0, sends_busy=True)
    newer = scene.begin(lab.leader, "INCR newer")
    scene.run(0.01)
    leader.end_channel(newer.incarnation, newer.client_id)
    votes.deliver()
    lost = scene.trap(lambda message: message.rpc == COMMANDS.name and b"newer" in message.body)
    scene.wait_until(lambda: lost.caught, step_s=0.001)
    lost.remove()
    assert (scene.end(older), scene.end(newer)) == ([1], [1])


@pytest.mark.slow
@pytest.mark.parametrize("line", ["INCR k", "GET k"])
def test_a_leader_that_cannot_close_its_series_gives_no_reply_without_a_majority(line: str) -> None:
    """A command has run here and waits for the replicas, when one that went to the former leader fails."""
    lab = Lab()
    scene, lost = lab.scene, lab.delay_commands()
    scene.begin(lab.origin, "INCR other")
    scene.run(0.02)
    lost.remove()
    scene.follow(lab.origin, *scene.replicas)
    assert scene.call(lab.origin, "GET k") == b"10"
    scene.trap(lambda message: message.asks(Kind.PROPOSE, Kind.CONFIRM))
    reader = scene.begin(lab.origin, line)
    scene.run(0.05)
    scene.process(lab.leader).kill()
    scene.wait_until(lambda: scene.node(lab.origin).forwarding._retries.running_count, step_s=0.0005)
    scene.process(lab.third).kill()
    assert scene.end(reader) in (["TIMEOUT"], ["NOQUORUM"])


@pytest.mark.slow
def test_a_reply_that_is_too_long_to_keep_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledgers, "REPLY_BYTES_MAX", 6)
    lab = Lab()
    lab.lose_replies()
    reader = lab.scene.begin(lab.origin, "GETSET k 1")
    lab.scene.run(0.03)
    lab.scene.process(lab.leader).kill()
    assert lab.scene.end(reader) == ["TIMEOUT"]
    assert "was carried out" in str(reader.replies[1])
    assert lab.scene.call(lab.third, "GET k") == b"1"


@pytest.mark.slow
def test_no_reply_stays_at_rest() -> None:
    lab = Lab()
    assert lab.kept() == [b"+OK\r\n"] * 3
    lab.scene.process(lab.leader).kill()
    lab.scene.skew(lab.third, -200)
    lab.scene.run(AGE_MAX_S + 3)
    assert lab.kept() == []


@pytest.mark.slow
def test_the_first_command_switches_an_upgraded_cluster() -> None:
    lab = Lab(first_format=8)
    assert lab.scene.node(0).cluster.ring.format == 9
    assert lab.fail_after("INCR k") == [11]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill before the decision", "pause before the decision", "lost reply"])
def test_the_message_of_a_transaction_is_published_once(fault: str) -> None:
    """Celery stores and publishes a result like this, and its client waits only for the message."""
    lab = Lab()
    scene, leader = lab.scene, lab.scene.process(lab.leader)
    listener = Listener(scene, lab.third)
    listener.call("SUBSCRIBE done")
    scene.run(0.1)
    trap = (
        lab.lose_replies()
        if fault == "lost reply"
        else scene.trap(lambda m: m.target == lab.leader and m.kind == frames.RESULT)
    )
    reader = scene.begin(lab.origin, "MULTI", "INCR k", "PUBLISH done 1", "EXEC")
    scene.run(0.02)
    trap.remove()
    if fault != "lost reply":
        leader.kill() if fault.startswith("kill") else leader.stop(0.9)
        trap.deliver() if leader.node is not None else None
    assert scene.end(reader)[-1] == [11, 1]
    scene.run(2.0)
    assert listener.texts() == [b"1"]


def push_long_jobs(lab: Lab, count: int, *, size: int) -> list[bytes]:
    jobs = [str(number).ljust(size, "x") for number in range(count)]
    for job in jobs:
        lab.scene.call(lab.leader, f"RPUSH l {job}")
    return [job.encode() for job in jobs]


@pytest.mark.slow
def test_a_long_pipeline_waits_while_its_replies_are_lost() -> None:
    lab = Lab()
    scene, jobs = lab.scene, push_long_jobs(lab, 8, size=1_000_000)
    lab.lose_replies()
    reader = scene.begin(lab.origin, *["LPOP l"] * len(jobs), "LLEN l")
    scene.run(0.3)
    replies, seconds = scene.timed(lab.third, "SELECT 2", "INCR k", "LLEN l")
    assert replies[1:] == [11, 4]
    assert seconds < 0.1
    scene.process(lab.leader).kill()
    assert scene.end(reader) == [*jobs, 0]


@pytest.mark.slow
def test_a_long_pipeline_is_acknowledged_as_it_runs_and_keeps_its_order() -> None:
    lab = Lab(delay_s=(0.005, 0.005), sync_s=(0.0001, 0.0001))
    jobs = push_long_jobs(lab, 12, size=1_000_000)
    replies, seconds = lab.scene.timed(lab.origin, "SELECT 2", *["LPOP l"] * len(jobs), "LLEN l")
    assert replies[1:] == [*jobs, 0]
    assert seconds < 2 * QUIET_S


@pytest.mark.slow
def test_a_read_does_not_overtake_writes_that_wait_for_an_acknowledgement() -> None:
    lab = Lab()
    jobs, replies = push_long_jobs(lab, 6, size=1_000_000), lab.lose_replies()
    reader = lab.scene.begin(lab.origin, *["LPOP l"] * len(jobs), "LLEN l")
    lab.scene.run(0.2)
    replies.deliver()
    assert lab.scene.end(reader)[-1] == 0


@pytest.mark.slow
@pytest.mark.parametrize("dead", ["origin", "leader"])
def test_long_replies_leave_the_proposals_soon_after_a_crash(dead: str) -> None:
    lab = Lab()
    scene, (job,) = lab.scene, push_long_jobs(lab, 1, size=5000)
    lab.lose_replies()
    scene.begin(lab.origin, "LPOP l")
    scene.run(0.03)
    assert max(map(len, lab.kept())) > len(job)
    scene.process(getattr(lab, dead)).kill()
    scene.run(1.5)
    assert scene.call(lab.third, "INCR k") == 11
    assert max(map(len, lab.kept())) < len(job)


@pytest.mark.slow
def test_a_leader_without_a_link_to_the_origin_keeps_its_long_replies() -> None:
    lab = Lab()
    scene, jobs = lab.scene, push_long_jobs(lab, 1, size=5000)
    scene.pose_as_earlier_release(lab.third)  # The leader stays.
    replies, closing = lab.lose_replies(), lab.delay_closing()
    reader = scene.begin(lab.origin, "LPOP l")
    scene.run(0.03)
    replies.remove()
    scene.world.network.block([(lab.leader, lab.origin)], refuses=True)
    scene.run(0.6)
    assert scene.call(lab.third, "INCR k") == 11
    scene.process(lab.leader).kill()
    closing.remove()
    assert scene.end(reader) == jobs


def ledgers_with(**lengths: int) -> Ledgers:
    kept = Ledgers({})
    for origin, length in lengths.items():
        keep(kept.admit(Ticket(origin, 5, 1, []), 0.0), 1, b"x" * length)
    return kept


def test_tickets_acknowledge_replies_and_end_earlier_series() -> None:
    kept = ledgers_with(a=1)
    ledger = kept.by_origin["a"]
    for number in (2, 3, 4):
        keep(ledger, number, b"x")
    assert list(kept.admit(Ticket("a", 5, 2, [3]), 0.0).replies) == [2, 4]
    assert kept.admit(Ticket("a", 4, 9, []), 0.0).is_closed
    assert (ledger.is_closed, len(ledger.replies)) == (False, 2)
    assert not kept.admit(Ticket("a", 6, 1, []), 0.0).is_closed
    assert ledger.is_closed
    assert not kept.close("a", 5, 0.0).is_closed


def test_the_oldest_long_replies_make_room_first() -> None:
    kept = ledgers_with(a=5)
    for number in (2, 3, 4):
        keep(kept.by_origin["a"], number, bytes(1000 + number))
    kept.trim(1.0, members={"a"}, room_bytes=2500)
    assert [*map(len, kept.by_origin["a"].replies.values())] == [5, 0, 1003, 1004]


def test_the_longest_replies_make_room_and_old_ones_leave_a_mark() -> None:
    kept = ledgers_with(a=100, b=300, gone=200)
    kept.trim(1.0, members={"a", "b"}, room_bytes=300 + 3 * ENTRY_BYTES)
    assert [len(each.replies[1]) for each in kept.by_origin.values()] == [100, 0, 200]
    assert kept.trim_at == AGE_MAX_S
    kept.trim(AGE_MAX_S, members={"a", "b"}, room_bytes=1000)
    assert {origin: (each.dropped, each.replies) for origin, each in kept.by_origin.items()} == {
        "a": (1, {}),
        "b": (1, {}),
    }


# --- Eventually consistent databases.


def lose_leader_of(scene: BallotScene, key: str, *lines: str, after: tuple[str, ...] = ()) -> list[object]:
    """Kill the leader of a key in database 0, after it has run commands whose replies were lost."""
    leader, _, origin = scene.replicas_in_0(key)
    scene.trap(lambda m: (m.source, m.target, m.kind) == (leader, origin, frames.RESULT))
    reader = scene.send(origin, *lines)
    scene.run(0.03)
    scene.ask(leader, *after) if after else None
    scene.process(leader).kill()
    scene.wait_until(lambda: not reader.waiting, step_s=0.01, within_s=3.0)
    return [str(reply).split()[0] if isinstance(reply, Exception) else reply for reply in reader.replies]


class Available(BallotScene):
    def replicas_in_0(self, key: str) -> list[int]:
        return Scene.replicas(self, key, "")


@pytest.mark.slow
def test_a_read_is_repeated_unless_its_pipeline_writes_the_key_behind_it() -> None:
    scene = Available()
    scene.ask(0, "HSET {t}a f 1", "HSET {t}b f 1")
    replies = lose_leader_of(scene, "{t}", "HGET {t}a f", "HGET {t}a f", "HGET {t}b f", "HINCRBY {t}b f 1")
    assert replies == [b"1", b"1", "TIMEOUT", "TIMEOUT"]


POPS = {
    "BRPOP q 0": ("LPUSH q a b", [b"q", b"a"], "LLEN q"),
    "BLMPOP 0 1 q LEFT COUNT 2": ("RPUSH q a b c", [b"q", [b"a", b"b"]], "LLEN q"),
    "BZPOPMAX q 0": ("ZADD q 1 a 2 b", [b"q", b"b", b"2"], "ZCARD q"),
    "BZMPOP 0 1 q MIN COUNT 2": ("ZADD q 1 a 2 b 3 c", [b"q", [[b"a", b"1"], [b"b", b"2"]]], "ZCARD q"),
}


@pytest.mark.slow
@pytest.mark.parametrize("pop", POPS)
def test_a_blocked_pop_whose_offer_is_lost_gets_its_elements(pop: str) -> None:
    scene, (push, reply, count) = Available(), POPS[pop]
    assert lose_leader_of(scene, "q", pop, after=(push,)) == [reply]
    assert scene.ask(scene.replicas_in_0("q")[1], count) == [1]


def lose_take(scene: Available, line: str, *, is_run: bool) -> object:
    """Kill the leader of `q` while the take of a command is on its way there, or its reply on the way back."""
    leader, _, origin = scene.replicas_in_0("q")
    trap = scene.trap(lambda m: (m.source, m.target) == (origin, leader) and b"@release" in m.body)
    reader = scene.send(origin, line)
    scene.run(0.03)
    scene.trap(lambda m: (m.source, m.target, m.kind) == (leader, origin, frames.RESULT))
    trap.deliver() if is_run else trap.remove()
    scene.run(0.03)
    scene.process(leader).kill()
    scene.wait_until(lambda: not reader.waiting, step_s=0.01, within_s=3.0)
    return reader.replies[0]


@pytest.mark.slow
@pytest.mark.parametrize("is_run", [True, False])
@pytest.mark.parametrize("pop", ["BRPOP q 0", "BZMPOP 0 1 q MIN COUNT 2"])
def test_a_pop_whose_take_is_lost_removes_its_elements_once(pop: str, *, is_run: bool) -> None:
    scene, (push, reply, count) = Available(), POPS[pop]
    scene.ask(0, push)
    assert lose_take(scene, pop, is_run=is_run) == reply
    assert scene.ask(scene.replicas_in_0("q")[1], count) == [1]


@pytest.mark.slow
@pytest.mark.parametrize("has_quorum", [True, False])
def test_an_element_is_delivered_and_stays_only_if_no_quorum_is_left_for_its_removal(*, has_quorum: bool) -> None:
    scene = Available()
    leader, third, origin = scene.replicas_in_0("q")
    scene.ask(0, "RPUSH q a")
    trap = scene.trap(lambda m: (m.source, m.target) == (origin, leader) and b"@release" in m.body)
    reader = scene.send(origin, "BRPOP q 0")
    scene.run(0.03)
    trap.remove()
    failed = [scene.process(index) for index in ([leader] if has_quorum else [leader, third])]
    for process in failed:
        process.kill()
    scene.wait_until(lambda: not reader.waiting, step_s=0.01)
    assert reader.replies == [[b"q", b"a"]]
    assert reader.history.requests[0].may_be_unconfirmed != has_quorum
    for process in failed:
        process.start()
    scene.wait_for_rest()
    assert scene.ask(origin, "LLEN q") == [0 if has_quorum else 1]


@pytest.mark.slow
def test_a_pop_whose_element_was_flushed_before_the_take_waits_again() -> None:
    scene = Available()
    leader, _, origin = scene.replicas_in_0("q")
    scene.ask(leader, "RPUSH q a")
    takes = scene.trap(lambda m: m.source == origin and b"@release" in m.body)
    worker = scene.send(origin, "BLPOP q 0")
    scene.run(0.2)
    assert takes.caught
    assert scene.ask(leader, "FLUSHDB") == [b"OK"]
    takes.deliver()
    scene.run(0.05)
    scene.ask(leader, "RPUSH q b")
    scene.run(0.1)
    assert worker.replies == [[b"q", b"b"]]


@pytest.mark.slow
def test_an_offer_to_a_hung_node_goes_to_the_next_worker() -> None:
    scene = Available()
    leader, other, hung = scene.replicas_in_0("q")
    scene.send(hung, "BLPOP q 0")
    scene.run(0.05)
    worker = scene.send(other, "BLPOP q 0")
    scene.run(0.05)
    scene.process(hung).stop(10.0)
    scene.send(leader, "RPUSH q a")
    scene.run(1.2)
    assert worker.replies == [[b"q", b"a"]]


TAKES = {
    "BLMOVE q {q}done LEFT LEFT 0": ("RPUSH q a", b"a"),
    "XREADGROUP GROUP g c BLOCK 0 STREAMS q >": ("XADD q 1-1 f v", [[b"q", [[b"1-1", [b"f", b"v"]]]]]),
}


@pytest.mark.slow
@pytest.mark.parametrize("line", TAKES)
@pytest.mark.parametrize("lost", ["offer", "take"])
def test_moves_and_consumers_get_their_element_or_an_error(line: str, lost: str) -> None:
    scene, (push, reply) = Available(), TAKES[line]
    if line.startswith("X"):
        scene.ask(0, "XGROUP CREATE q g $ MKSTREAM")
    if lost == "offer":
        assert lose_leader_of(scene, "q", line, after=(push,)) == [reply]
    else:
        scene.ask(0, push)
        assert "may still take effect" in str(lose_take(scene, line, is_run=True))
