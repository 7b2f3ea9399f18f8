"""When the checks let a removed element return in a region: only as the table of network cuts says."""

import pytest

from respkv.simulation.checks.elements import Story
from respkv.simulation.history import Request

REMOVAL = ("eu", 2, "SREM t e")
EXPIRY = ("eu", 1, "EXPIRE t 10")


def may_return(*events, skew_s=0.0):
    story = Story()
    for number, (region, at_s, text) in enumerate(events):
        request = Request(number, number, 0, 0, text.encode().split(), at_s, region=region)
        request.answer(1, at_s)
        story.note(request, slack_s=skew_s + 1)
    removal = next(each for each in story.removals if each.is_certain)
    return story.is_outlived(removal, by=30, skew_s=skew_s)


def test_another_region_has_written_the_key_after_its_expiry():
    assert may_return(EXPIRY, REMOVAL, ("us", 12, "SADD t f"))
    assert may_return(EXPIRY, REMOVAL, ("us", 9, "SADD t f"), skew_s=3)


@pytest.mark.parametrize(
    "events",
    [
        pytest.param([REMOVAL, ("us", 12, "SADD t f")], id="no expiry"),
        pytest.param([EXPIRY, REMOVAL, ("us", 9, "SADD t f")], id="a write before the expiry"),
        pytest.param([EXPIRY, REMOVAL, ("eu", 12, "SADD t f")], id="a write in the same region"),
        pytest.param([EXPIRY, REMOVAL, ("us", 12, "SMEMBERS t")], id="a read"),
        pytest.param([EXPIRY, REMOVAL, ("us", 31, "SADD t f")], id="a write after the element was seen"),
        pytest.param([EXPIRY, ("us", 12, "SADD t f"), ("eu", 20, "SREM t e")], id="a removal in its next life"),
    ],
)
def test_nothing_else_excuses_it(events):
    assert not may_return(*events)
