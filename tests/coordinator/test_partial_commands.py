"""A command of several steps says that nothing was done only if that is true."""

from __future__ import annotations

import pytest

from respkv.commands.keys import scan
from respkv.config import shared_config
from respkv.consensus.ballots import proposal_key
from respkv.databases import linearizable_prefix
from respkv.errors import OverloadedError
from respkv.leader import internal_names as names
from respkv.leader.executor import Executor
from tests.simulation.scene import Scene, both_ways

IN_PART = "TIMEOUT a part of the command may have taken effect, and the rest has failed: "


def refuse(monkeypatch: pytest.MonkeyPatch, word: bytes | str, *, after: int = 0) -> None:
    """Let leaders be overloaded for the steps with this word, once so many of them have run."""
    submit, seen = Executor.submit, []

    def submit_or_refuse(executor, job):
        if (word.encode() if isinstance(word, str) else word) in job.words:
            seen.append(job)
            if len(seen) > after:
                raise OverloadedError("too many commands wait for this key; nothing was done")
        submit(executor, job)

    monkeypatch.setattr(Executor, "submit", submit_or_refuse)


def check(reply: object, *, has_changed: bool) -> None:
    overload = "BUSY too many commands wait for this key"
    assert str(reply) == (IN_PART + overload if has_changed else f"{overload}; nothing was done")


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
@pytest.mark.parametrize("pieces_count", [0, 1])
def test_a_flush_of_a_linearizable_database(command, pieces_count, monkeypatch):
    monkeypatch.setattr(scan, "FLUSHED_PER_WRITE", 4)
    scene = Scene(nodes=1, directives={"db2-consistency": "linearizable", "replication-factor": "1"})
    scene.ask(0, "SELECT 2", "MSET " + " ".join(f"k{number} 1" for number in range(200)))
    refuse(monkeypatch, "DEL", after=pieces_count)
    _, reply, size = scene.ask(0, "SELECT 2", command, "DBSIZE")
    assert size > 0
    assert (size < 200) == (pieces_count > 0)
    check(reply, has_changed=size < 200)


@pytest.mark.slow
def test_a_flush_that_loses_its_majority_does_not_promise_all_or_nothing(monkeypatch):
    monkeypatch.setattr(scan, "FLUSHED_PER_WRITE", 4)
    scene = Scene(directives={"db2-consistency": "linearizable"})
    leader, *others = scene.world.primaries(linearizable_prefix(2))
    scene.ask(leader.index, "SELECT 2", "MSET " + " ".join(f"k{number} 1" for number in range(200)))
    flush = scene.send(leader.index, "SELECT 2", "FLUSHDB")
    proposed = []

    def stop_after_some_pieces(departures):
        proposed.extend(body for _, body in departures.log if proposal_key(2) in body)
        for other in others if len(proposed) == 3 else ():
            other.stop(5.0)

    leader.on_turn = stop_after_some_pieces
    scene.wait_until(lambda: not flush.waiting)
    assert str(flush.replies[1]) == IN_PART + "no majority of the replicas has confirmed the write in time"


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("setup", "command", "first", "last"),
    [
        ("SET {a} v", "RENAME {a} {b}", names.PUT, names.REMOVE),
        ("SET {a} v", "MOVE {a} 1", names.PUT, names.REMOVE),
        ("RPUSH {a} v", "LMOVE {a} {b} LEFT RIGHT", "RPUSH", names.TAKE),
        ("RPUSH {a} v", "BLMOVE {a} {b} LEFT RIGHT 1", "RPUSH", names.TAKE),
        ("SADD {a} v", "SMOVE {a} {b} v", names.GIVE_MEMBER, names.TAKE),
    ],
)
@pytest.mark.parametrize("is_last", [False, True])
def test_a_move_between_leaders(setup, command, first, last, is_last, monkeypatch):
    scene = Scene(nodes=3)
    a, b = scene.key_of(primary=0), scene.key_of(primary=1)
    scene.ask(0, setup.format(a=a))
    refuse(monkeypatch, last if is_last else first)
    (reply,) = scene.ask(2, command.format(a=a, b=b))
    monkeypatch.undo()
    found = scene.ask(2, f"EXISTS {a} {b}", "SELECT 1", f"EXISTS {a}")
    assert found[0] + found[2] == 1 + is_last
    check(reply, has_changed=is_last)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "step"),
    [
        ("DEL {a} {b}", "DEL"),
        ("MSETEX 2 {a} 1 {b} 1 EX 100", "SET"),
        ("XREADGROUP GROUP g c STREAMS {a} {b} > >", "XREADGROUP"),
    ],
)
@pytest.mark.parametrize("parts_count", [0, 1])
def test_a_command_with_a_part_for_each_leader(command, step, parts_count, monkeypatch):
    scene = Scene(nodes=3)
    a, b = scene.key_of(primary=0), scene.key_of(primary=1)
    scene.ask(0, *(line for key in (a, b) for line in (f"XADD {key} 1 f v", f"XGROUP CREATE {key} g 0")))
    refuse(monkeypatch, step, after=parts_count)
    check(scene.ask(2, command.format(a=a, b=b))[0], has_changed=parts_count > 0)


@pytest.mark.slow
def test_config_set_that_has_changed_a_consistency(monkeypatch):
    scene = Scene(nodes=3)
    monkeypatch.setattr(shared_config, "RULES_MAX", 0)
    assert str(scene.ask(0, "CONFIG SET write-quorum all")[0]).startswith("BUSY")
    (reply,) = scene.ask(0, "CONFIG SET db2-consistency linearizable write-quorum all")
    assert str(reply).startswith(IN_PART + "BUSY")
    assert scene.node(0).cluster.ring.linearizable == (2,)


@pytest.mark.slow
@pytest.mark.parametrize("newest_format", [9, 8])
def test_a_blocked_move_whose_leader_falls_silent(newest_format):
    """A leader of 0.8.0 moves the element at once, so the client's node must not say that nothing was done."""
    directives = {"read-quorum": "quorum", "write-quorum": "quorum", "sloppy-quorum": "no"}
    scene = Scene(nodes=4, directives=directives, first_format=newest_format, newest_format=newest_format)
    is_moved = newest_format == 8
    key = scene.key_of(primary=0, without=3)
    waiting = scene.send(2, f"BLMOVE {key} {{{key}}}taken LEFT RIGHT 0")
    scene.run(0.2)
    # The client's node keeps one peer, or it would close the client.
    scene.cut(*both_ways(2, 0, 1), *both_ways(3, 0, 1))
    assert scene.ask(0, f"RPUSH {key} job", f"LLEN {{{key}}}taken") == [1, is_moved]
    scene.wait_until(lambda: not waiting.waiting)
    assert str(waiting.replies[0]).startswith(IN_PART * is_moved + "NOQUORUM")
    scene.run(3.0)  # Half of the nodes give no verdict, so the offer of the element has to time out.
    assert scene.ask(0, f"LLEN {key}") == [1 - is_moved]
