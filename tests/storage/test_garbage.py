"""Garbage is freed in small steps, but as fast as a busy node makes it."""

from __future__ import annotations

import pytest

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.storage.garbage import FREED_PER_TURN_MIN, Garbage
from respkv.storage.paged_rows import NextRoot, open_root
from respkv.storage.section_cache import SectionCache
from respkv.versions.records import SET, pack_stamp


def large_set() -> Collection:
    made = Collection(CausalContext())
    part = made.part(SET, pack_stamp(1 << 50) + b"an actor")
    for number in range(300):
        part.put(b"%0200d" % number, b"")
    return made


def turns_to_free(garbage: Garbage) -> int:
    count = 0
    while not garbage.is_empty():
        garbage.free_some(FREED_PER_TURN_MIN)
        count += 1
    return count


def test_collections_whose_pages_are_not_in_memory_are_freed_in_one_turn() -> None:
    """Reads of cold collections make many of them leave memory in each turn."""
    root = NextRoot(large_set(), SectionCache(), number=1).record()
    garbage = Garbage()
    for _ in range(200):
        garbage.add_collection(open_root(root, SectionCache()))
    assert turns_to_free(garbage) == 1


@pytest.mark.slow
def test_garbage_does_not_pile_up_while_each_turn_drops_several_collections() -> None:
    garbage = Garbage()
    for _ in range(6):
        for _ in range(5):
            garbage.add_collection(large_set())
        garbage.free_some(FREED_PER_TURN_MIN)
    assert turns_to_free(garbage) <= 5


def test_the_collections_of_a_flush_are_freed_in_many_turns() -> None:
    garbage = Garbage()
    garbage.add_dictionaries([{b"%d" % number: large_set() for number in range(10)}])
    assert turns_to_free(garbage) >= 10
