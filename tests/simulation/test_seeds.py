"""A round of seeds. One that fails is played again, event by event, by `python tools/simulate.py --seed N -v`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.simulation.seeds import RARE, draw
from respkv.simulation.verdict import play

SEEDS_WITH = [(name, 11 + place) for place, name in enumerate(RARE)]
"""A seed with each rare feature. No two tests have the same one, because it would mean the same cluster once more."""


FOUND = [
    # A fallback went on to lead a batch of commands when the replicas were back, and kept a copy that nobody removed.
    62,
    # A copy that was let go, as there was no space for its hint row, went into the next log as not yet confirmed: it
    # stayed for ever.
    3061,
    # A write that lost to another version was answered while a later one, in place of it, was still on its way: a read
    # saw neither.
    4137,
    # A read at its deadline asked a primary that had just come back, and forgot those whose keys were found: never
    # answered.
    6135,
    # With broadcast a node whose clock was set back before it started again was not believed for an hour: nobody told
    # it.
    9162,
    # A replica that lacked a change held two totals of one actor, came to lead with R=1, and counted both.
    300990,
    # With clocks half an hour apart, some nodes had dropped an expired value. The check took only their copies for
    # deleted.
    301032,
    # Two nodes that were rebuilt at the same time did not send each other large collections, so neither was ever
    # complete.
    301273,
    # The only replica of some partitions was lost, and copies that waited for it kept the ring from changing.
    72000062,
    # Of two nodes, one was told to leave and had lost its disk. The other one was no majority, and waited for its data
    # for ever.
    72000268,
    # A fallback that led refused commands kept what it had learnt for them from other fallbacks, and had no hint for
    # it.
    72000375,
    # A node with copies for a lost one and values on disk said for ever that it had old copies of others. No partition
    # moved.
    73000050,
    # The checks began while a node still refused writes because of its clock.
    9100143,
    # Two SETs in one pipeline both replaced only what their connection had read before, and became siblings.
    9100244,
    # The simulator deleted the disk of the only voter, and nobody ran `respkv recover`.
    9100713,
    # A node was added to the ring ten seconds after it had asked to join and died.
    9100820,
    # The check did not allow for RESPKV REBUILD to wait until a slow disk has saved the mark.
    9300055,
    # A repair began just before a node left, and called it unreachable. The checks did not wait for the change.
    26000336,
    # With clocks half an hour apart, a slow SET lost to an earlier one. The check demanded more than is promised.
    26002001,
    # A new node was asked to be a fallback right after its first ring, before its routes had the members. It closed the
    # link.
    26002063,
    # A DEL missed a sibling that only absent nodes had. That is documented, but the check took it for a lost write.
    26003218,
    # The check did not allow for RESPKV CANCEL to wait for votes, as other changes of the ring do.
    26007294,
    # After clocks were set back, the checks took old comparisons of hash trees for new ones, and began too early.
    28101188,
    # An expiry that was set on an earlier version hid the later version from those who compared: they never became
    # equal.
    50666,
    # A batch whose commands had all timed out went on comparing a stream, and the commands behind it were answered
    # late.
    31001985,
    # A node that had deleted its copy of a moved collection adopted the floor of another copy, and kept it for ever.
    41000617,
    # A counter was written during each comparison, so a new replica never got the increments of an earlier leader.
    41000958,
    # A command waited for a silent leader until its own node led, and then had its whole time once more.
    42001160,
    # The only copy with a removal expired, and the other side wrote afterwards. The check did not allow for that rule.
    43001191,
    # A key had expired by the fastest clock only. The check did not allow SCAN to return it.
    43001545,
    # A coordinator was killed before it wrote a hint, without anti-entropy. The check allowed that only in other
    # scenarios.
    44006075,
    # Rows of the tables still had what a flush had removed, of which their node had learnt late.
    910131,
    # A deletion of the newer siblings let an older one return. The check did not allow for that rule.
    910137,
    # An emptied node accepted SELECT, and then joined a cluster without databases. The check needed a replica.
    921465,
]
"""Seeds that failed once, each below its cause. The cause also has a short test of its own."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", FOUND)
def test_seed(seed: int) -> None:
    verdict = play(replace(draw(seed).without_backups(), machines=()))
    assert verdict.violations == [], f"python tools/simulate.py --no-backups --no-machines --seed {seed} -v"


FOUND_WITH = [
    # A string had expired everywhere, came back from one log, and made a stream expire that was written later.
    ("outages", 1),
    # A command that had waited for a silent leader was answered too late: it had its whole time once more.
    ("flapping", 77),
    # A string that had expired came back from the log, because a hash that took its place was sent in pieces.
    ("outages", 4),
    # A leader learnt elements of a large hash from one replica, and the other did not get them.
    ("outages", 13),
    # As disks were slow, votes for a ring came later than proposers waited, so nobody could join.
    ("outages", 17),
    # A collection left memory while it was compared. What it lacked was merged into nothing, and counted as a new key.
    ("outages", 102),
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), [*SEEDS_WITH, *FOUND_WITH])
def test_seed_with_what_few_have(name: str, seed: int) -> None:
    scenario, flag = draw(seed, forced=[name]), " --no-backups --no-machines" * ((name, seed) in FOUND_WITH)
    verdict = play(replace(scenario.without_backups(), machines=()) if flag else scenario)
    assert verdict.violations == [], f"python tools/simulate.py --seed {seed} --with {name!r}{flag} -v"
