"""Runs long work in slices, one full slice in each turn, however many queries there are. Pure."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Generator
from typing import Any, Final

from respkv.errors import OverloadedError
from respkv.search.effort import Sliced
from respkv.transport.steps import Result, Step
from respkv.transport.turn import Turn

TURN_COST_MAX = 6
"""How many final slices of queries one turn may run; they are usually short. Any other slice uses up the turn."""
BEGUN_MAX: Final = 8
"""How many jobs run round-robin. Later jobs wait, because each job holds memory once it has begun."""
WAITING_MAX: Final = 10_000


class Slices:
    """The queue of jobs that wait for their next slice. `tick` resumes them."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._waiting: deque[Result[None]] = deque()
        self._turn_number = 0
        self._cost = 0

    def run[T](self, work: Sliced[T], *, give_up_at: float = math.inf) -> Generator[Step, Any, T]:
        """Return the result of some work. Raises OverloadedError if it is not done in time."""
        place = WAITING_MAX
        while True:
            if self._waiting or not self._has_room():
                if len(self._waiting) >= WAITING_MAX:
                    raise OverloadedError("too many queries wait on this node")
                next_slice: Result[None] = Result()
                self._waiting.insert(place, next_slice)
                yield next_slice
                if self._turn.now > give_up_at:
                    raise OverloadedError("the query has taken too long on this node (request-timeout)")
            self._cost += 1
            try:
                next(work)
            except StopIteration as stop:
                result: T = stop.value
                return result
            self._cost = TURN_COST_MAX
            place = BEGUN_MAX

    def _has_room(self) -> bool:
        if self._turn_number != self._turn.number:
            self._turn_number, self._cost = self._turn.number, 0
        return self._cost < TURN_COST_MAX

    def next_due(self) -> float:
        return self._turn.now if self._waiting else math.inf

    def tick(self) -> None:
        while self._waiting and self._has_room():
            self._waiting.popleft().set(None)
