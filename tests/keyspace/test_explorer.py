"""What short histories merge into. CI plays a sample, and the stage `release` plays all of the shortest ones."""

import random

import pytest

from tests.keyspace.explorer import SETTINGS, explore
from tests.keyspace.histories import longer, shortest

pytestmark = [pytest.mark.slow, pytest.mark.sources]
HISTORIES_PER_CLUSTER = 3000
SHARES_COUNT = 5
"""As one test, all histories of a setting can take longer than the ten minutes after which pytest assumes a hang."""


@pytest.mark.parametrize("name", SETTINGS)
def test_a_sample(name):
    setting = SETTINGS[name]
    histories = random.Random(name).sample(shortest(), 100) + longer(40, sides_count=len(setting.sides))
    assert explore(histories, setting) == []


@pytest.mark.release
@pytest.mark.parametrize("share", range(SHARES_COUNT))
@pytest.mark.parametrize("name", SETTINGS)
def test_all(name, share):
    setting = SETTINGS[name]
    histories = longer(20_000, sides_count=3) if len(setting.sides) == 3 else shortest() + longer(6000, sides_count=2)
    size = HISTORIES_PER_CLUSTER // (20 if setting.has_long_scripts else 1)
    parts = [histories[start : start + size] for start in range(0, len(histories), size)][share::SHARES_COUNT]
    assert parts
    assert [fault for part in parts for fault in explore(part, setting)] == []
