"""A round of seeds. One that fails is played again, event by event, by `python tools/simulate.py --seed N -v`."""

from __future__ import annotations

import pytest

from respkv.simulation.scenario import RARE, draw
from respkv.simulation.verdict import play

SEEDS_WITH = [(name, 11 + place) for place, name in enumerate(RARE)]
"""A seed with each rare feature. No two tests have the same one, because it would mean the same cluster once more."""


FOUND = {
    62: "A stand-in went on to lead a group of commands when the replicas were back, and kept a copy that nobody removed.",
    3061: "A copy that was let go, as there was no room for its hint row, went into the next log as not yet confirmed: it stayed for ever.",
    4137: "A write that lost to another version was answered while a later one, in place of it, was still on its way: a read saw neither.",
    6135: "A read at its deadline asked a primary that had just come back, and forgot those whose keys were found: never answered.",
    9162: "With broadcast a node whose clock was set back before it started again was not believed for an hour: nobody told it.",
    300990: "A replica that lacked a change held two totals of one actor, came to lead with R=1, and counted both.",
    301032: "With clocks half an hour apart, some nodes had dropped an expired value. The check took only their copies for deleted.",
    301273: "Two nodes that were rebuilt at the same time did not send each other large collections, so neither was ever complete.",
    72000062: "The only replica of some partitions was lost, and copies that waited for it kept the ring from changing.",
    72000268: "Of two nodes, one was told to leave and had lost its disk. The other one was no majority, and waited for its data for ever.",
    72000375: "A stand-in that led refused commands kept what it had learnt for them from other stand-ins, and had no hint for it.",
    73000050: "A node with copies for a lost one and values on disk said for ever that it had old copies of others. No partition moved.",
    9100143: "The checks began while a node still refused writes because of its clock.",
    9100244: "Two SETs in one pipeline both replaced only what their connection had read before, and became siblings.",
    9100713: "The simulator deleted the disk of the only voter, and nobody ran `respkv recover`.",
    9100820: "A node was added to the ring ten seconds after it had asked to join and died.",
    9300055: "The check did not allow for RESPKV REBUILD to wait until a slow disk has saved the mark.",
    26000336: "A repair began just before a node left, and called it unreachable. The checks did not wait for the change.",
    26002001: "With clocks half an hour apart, a slow SET lost to an earlier one. The check demanded more than is promised.",
    26002063: "A new node was asked to stand in right after its first ring, before its routes had the members. It closed the link.",
    26003218: "A DEL missed a sibling that only absent nodes had. That is documented, but the check took it for a lost write.",
    26007294: "The check did not allow for RESPKV CANCEL to wait for votes, as other changes of the ring do.",
    28101188: "After clocks were set back, the checks took old comparisons of hash trees for new ones, and began too early.",
    50666: "An expiry that was set on an earlier version hid the later version from those who compared: they never became equal.",
    31001985: "A group whose commands had all timed out went on comparing a stream, and the commands behind it were answered late.",
    41000617: "A node that had deleted its copy of a moved collection adopted the floor of another copy, and kept it for ever.",
    41000958: "A counter was written during each comparison, so a new replica never got the increments of an earlier leader.",
    42001160: "A command waited for a silent leader until its own node led, and then had its whole time once more.",
    43001191: "The only copy with a removal expired, and the other side wrote afterwards. The check did not allow for that rule.",
    43001545: "A key had expired by the fastest clock only. The check did not allow SCAN to return it.",
    44006075: "A coordinator was killed before it wrote a hint, without anti-entropy. The check allowed that only in other scenarios.",
}
"""Seeds that failed once, and why: what it was has a test of its own beside the code."""


@pytest.mark.parametrize("seed", FOUND)
def test_seed(seed: int) -> None:
    verdict = play(draw(seed))
    assert verdict.violations == [], f"python tools/simulate.py --seed {seed} -v"


FOUND_WITH = {
    (
        "outages",
        1,
    ): "A string had expired everywhere, came back from one log, and made a stream expire that was written later.",
    (
        "flapping",
        77,
    ): "A command that had waited for a silent leader was answered too late: it had its whole time once more.",
    (
        "outages",
        4,
    ): "A string that had expired came back from the log, because a hash that took its place was sent in pieces.",
    ("outages", 13): "A leader learnt elements of a large hash from one replica, and the other did not get them.",
    ("outages", 17): "As disks were slow, votes for a ring came later than proposers waited, so nobody could join.",
    (
        "outages",
        102,
    ): "A collection left memory while it was compared. What it lacked was merged into nothing, and counted as a new key.",
}


@pytest.mark.parametrize(("name", "seed"), [*SEEDS_WITH, *FOUND_WITH])
def test_seed_with_what_few_have(name: str, seed: int) -> None:
    verdict = play(draw(seed, forced=[name]))
    assert verdict.violations == [], f"python tools/simulate.py --seed {seed} --with {name!r} -v"
