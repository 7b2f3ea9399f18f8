"""Reads keys from a majority of the replicas into the store of a group's leader. Pure.

This is the version check that other databases use. Like that check, it does not fetch large collections; `lagging`
does.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any

from respkv.background.local_node import LocalNode
from respkv.coordinator.comparisons import Inequality
from respkv.errors import ClientError, NoMajorityError, QuorumTimeoutError
from respkv.transport.steps import Result, Step
from respkv.versions.records import is_identity


class _Answers:
    """What the replicas know of some keys."""

    def __init__(self, keys: list[bytes]) -> None:
        self._keys = keys
        self._left = len(keys)
        self._found: list[bytes] = []
        self.result: Result[list[bytes] | ClientError] = Result()
        """[key, record, ...], or why too few replicas have answered."""

    def receive(self, index: int, record: bytes) -> None:
        self._left -= 1
        if record and not is_identity(record):
            self._found += (self._keys[index], record)
        if not self._left and not self.result.is_set:
            self.result.set(self._found)

    def failed(self, error: ClientError) -> None:
        if not self.result.is_set:
            self.result.set(error)


def ask_majority(local: LocalNode, keys: list[bytes]) -> Generator[Step, Any, dict[bytes, Inequality]]:
    """Merge what a majority has of some keys. Returns the large collections that differ. Raises NoMajorityError."""
    answers, unequal = _Answers(keys), local.coordinator.reads.unequal
    local.load_queue.when_loaded(keys, partial(_compare, local, keys, answers))
    yield answers.result
    found = answers.result.value
    if isinstance(found, ClientError):
        raise NoMajorityError(was_stored=False, is_late=isinstance(found, QuorumTimeoutError))
    differing = {key: unequal.pop(key) for key in keys if key in unequal}
    yield from local.when_loaded(found[::2], partial(_take, local, found))
    return differing


def _compare(local: LocalNode, keys: list[bytes], answers: _Answers) -> None:
    try:
        local.coordinator.reads.compare(answers, keys, [local.store.partition(key) for key in keys], None)
    except ClientError as error:
        # The traceback refers to `answers`, so keeping it there would make a reference cycle.
        answers.failed(error.with_traceback(None))


def _take(local: LocalNode, found: list[bytes]) -> None:
    pairs = zip(found[::2], found[1::2], strict=True)
    local.replica.take_held([word for pair in pairs if pair[1] != local.store.get(pair[0]) for word in pair])
