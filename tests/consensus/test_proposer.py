"""Transcripts of a leader's decisions: what it asks, what a majority answers, and what it stores."""

from respkv.consensus.ballots import Kind, Proposal, Request, ballot_of, new_proposal, node_of, writes_in
from respkv.consensus.proposer import Proposer
from respkv.versions.clock import HybridClock
from respkv.versions.records import newest_stamp_of, stamp_of, stamped

ME, ACTOR, OTHER = "a" * 40, b"my actor", b"an other"
A, B, C = ([name, name * 2] for name in (b"a", b"b", b"c"))


def proposal(ballot, stamp, decided, proposed):
    return new_proposal(stamped(ballot, OTHER), stamp, Proposal(decided, proposed), {})


def line_of(step):
    if not isinstance(step, Request):
        return f"store {b' '.join(step[::2]).decode()}".strip()
    line = f"{step.kind.name.lower()} {stamp_of(step.record)}"
    if step.kind != Kind.PROPOSE:
        return line
    decided, proposed = (b"".join(write[::2]).decode() or "-" for write in writes_in(step.record))
    return f"{line} at {newest_stamp_of(step.record)}: {decided} then {proposed}"


def transcript(learning, *found):
    """Play a generator to its end. A majority grants each request, and answers a promise with these proposals."""
    lines, answers = [], None
    while True:
        try:
            step = learning.send(answers)
        except StopIteration:
            return lines
        lines.append(line_of(step))
        answers = list(found) if isinstance(step, Request) and step.kind == Kind.PROMISE else []


def new_leader():
    return Proposer(ME, HybridClock(), lambda: ACTOR)


def leading():
    leader = new_leader()
    transcript(leader.take_over(b""), b"", b"")
    return leader


def test_the_first_leader_decides_an_empty_write():
    assert transcript(new_leader().take_over(b""), b"", b"") == [
        "canvass 1",
        "promise 1",
        "store",
        "propose 1 at 2: - then -",
        "store",
    ]


def test_a_new_leader_repeats_both_writes_of_the_highest_proposal_and_stamps_above_it():
    found = proposal(7, 50, A, B), proposal(5, 90, A, C), proposal(7, 40, [], A)
    leader = new_leader()
    assert transcript(leader.take_over(stamped(7, OTHER)), *found) == [
        "canvass 8",
        "promise 8",
        "store a",
        "propose 8 at 51: a then b",
        "store b",
    ]
    assert transcript(leader.propose(C)) == ["propose 8 at 52: b then c", "store c"]


def test_two_empty_writes_bring_it_to_rest():
    leader, states = leading(), []
    for write, expected in ((A, "- then a"), ([], "a then -"), ([], "- then -")):
        assert transcript(leader.propose(write))[0].endswith(expected)
        states.append(leader.is_at_rest)
    assert states == [False, False, True]


def test_a_confirmation_names_the_ballot_and_stores_nothing():
    assert transcript(leading().confirm()) == ["confirm 1"]


def test_it_has_no_ballot_until_the_repeated_proposal_is_decided():
    leader = new_leader()
    learning = leader.take_over(b"")
    promise = next(learning).record
    learning.send([])
    learning.send([proposal(1, 2, A, B)])
    assert (learning.send([]).kind, leader.ballot, node_of(promise)) == (Kind.PROPOSE, b"", ME)
    learning.send([])
    assert (list(learning), leader.ballot) == ([], ballot_of(promise))


def test_nothing_builds_on_a_write_of_unknown_fate():
    leader = leading()
    leader.note_asked([b"a"])
    next(leader.propose(A))
    leader.give_up()
    assert (leader.ballot, leader.unknown([b"a"])) == (b"", [b"a"])
    assert transcript(leader.take_over(stamped(1, ACTOR)), b"")[-2] == "propose 4 at 5: - then -"
    assert transcript(leader.propose(B))[0].endswith("- then b")


def test_it_counts_the_memory_of_its_keys_until_it_forgets_them():
    leader = leading()
    leader.note_asked([b"a", b"b"])
    assert (leader.unknown([b"a", b"c"]), leader.known_bytes) == ([b"c"], 202)
    leader.forget_keys()
    assert (leader.unknown([b"a", b"c"]), leader.known_bytes) == ([b"a", b"c"], 0)


def test_proposals_are_ordered_by_ballot_and_then_by_stamp():
    assert proposal(5, 90, C, C) < proposal(7, 8, B, B) < proposal(7, 9, A, A)
