"""The verdict on one line, for the cases that need joins and leaves in a real cluster."""

from __future__ import annotations

import math

import pytest

from respkv.config.last_start import HAS, PROPOSES, SAVED
from respkv.node.edits.tally import Proposal, Verdict, Vote, verdict

KINDS = {"h": HAS, "s": SAVED, "p": PROPOSES}


@pytest.mark.parametrize(
    ("votes", "read_after_ms", "expected"),
    [
        ("pp--", -math.inf, Verdict.WAIT),
        ("ppp-", -math.inf, Verdict.CARRY_OUT),
        ("phhh", -math.inf, Verdict.CARRY_OUT),
        ("phh-", -math.inf, Verdict.WAIT),
        ("phhh", 10, Verdict.WAIT),
        ("phhh", 9, Verdict.CARRY_OUT),
        ("p", -math.inf, Verdict.WAIT),
        ("hphh", None, Verdict.WAIT),
        ("hshh", None, Verdict.AGREE),
        ("ssh-", None, Verdict.WAIT),
        ("sss-", None, Verdict.AGREE),
    ],
)
def test_verdict_with_the_majority(votes, read_after_ms, expected):
    """The first member counts the votes. `-` stands for one with another line. A single one is all that is left."""
    own = None if read_after_ms is None else Proposal(needs_majority=True, read_after_ms=read_after_ms)
    given = [Vote(KINDS[each], read_ms=10) for each in votes if each != "-"]
    assert verdict(given, own, members_count=len(votes), has_met_member=len(votes) > 1) is expected
