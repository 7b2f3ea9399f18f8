"""limits, with each of its strategies. `reset` sends KEYS from a script."""

import os

import limits
from limits.strategies import STRATEGIES

storage = limits.storage.storage_from_string(os.environ["REDIS_URL"])
three_a_year = limits.parse("3/year")
for name, strategy in STRATEGIES.items():
    limiter = strategy(storage)
    assert [limiter.hit(three_a_year, name) for _ in range(4)] == [True, True, True, False]
    assert storage.reset() >= 1
    assert limiter.get_window_stats(three_a_year, name).remaining == 3
