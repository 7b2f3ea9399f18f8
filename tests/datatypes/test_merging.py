"""Random histories of a few replicas that change the same key without waiting for each other.

Deltas get lost, arrive twice or late. Whatever happens, all copies must be equal once they have been merged.
"""

from __future__ import annotations

import random
import tracemalloc
from functools import reduce

import pytest

from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.versions import records
from respkv.versions.records import HASH, SET, STRING
from tests.support.histories import History, contents

pytestmark = pytest.mark.usefixtures("small_sections")


def test_reads_return_a_string_that_was_written_over_a_collection() -> None:
    collection = Collection(CausalContext())
    collection.part(SET, records.pack_stamp(5) + b"an actor").put(b"a", b"")
    older, string = collection.identity(), records.string(b"v", stamp=9, actor=b"an actor")
    assert merge(older, string) == merge(string, older) == string


def test_an_element_at_the_end_of_a_list_does_not_make_the_places_of_later_ones_longer() -> None:
    for is_first in (True, False):
        elements = List(sections.Cells(is_ordered=True))
        for stamp in range(5, 9):
            elements.version = records.pack_stamp(stamp) + b"an actor"
            if stamp % 2:
                elements.push([b"%d" % stamp], left=is_first)
            else:
                elements.insert(0 if is_first else len(elements), b"%d" % stamp)
        assert elements.slice(0, 4) == ([b"8", b"7", b"6", b"5"] if is_first else [b"5", b"6", b"7", b"8"])
        assert {len(place) for place in elements.cells} == {16}


def test_a_late_delta_is_news() -> None:
    """Otherwise merging it would look at all elements, which takes seconds if there are a million."""
    leader = Collection(CausalContext())
    deltas: list[bytes] = []
    for stamp in (5, 6, 7):
        leader.part(SET, records.pack_stamp(stamp) + b"an actor").put(b"%d" % stamp, b"")
        deltas += leader.take_deltas()
    first, late, last = map(open_record, deltas)
    first.merge(last)
    assert late.context.is_news_for(first.context)
    first.merge(late)
    assert not any(each.context.is_news_for(first.context) for each in (late, last, leader))


@pytest.mark.slow
@pytest.mark.release_cases
@pytest.mark.parametrize("start", range(0, 1000, 500))
def test_copies_agree_after_any_history(start: int) -> None:
    for seed in range(start, start + 500):
        history = History(random.Random(seed))
        history.play()
        try:
            history.check()
        except AssertionError as error:
            raise AssertionError(f"history {seed}") from error


def values(record: bytes) -> object:
    """Return what clients could see."""
    parts = open_record(record).parts.values()
    return [
        part.scores() if isinstance(part, SortedSet) else {name: part.get(name) for name in part.cells}
        for part in parts
    ]


@pytest.mark.slow
def test_collapsed_copy_wins_over_one_that_was_not_collapsed() -> None:
    compared = 0
    for seed in range(400):
        history = History(random.Random(seed))
        history.play()
        whole = reduce(merge, history.copies + history.messages, b"")
        if not whole or records.is_plain(whole) or open_record(whole).gone:
            continue
        compared += 1
        history.actors.append(b"newcomer")
        living = history.rng.sample(history.actors, k=2)
        collection = open_record(whole)
        collection.collapse(frozenset(living))
        shortened = collection.pack()
        assert values(shortened) == values(whole), seed
        assert contents(merge(whole, shortened)) == contents(merge(shortened, whole)) == contents(shortened), seed
        # The leader goes on. Its changes reach a replica that was not settled, and later they are compared.
        collection = open_record(shortened)
        for _ in range(3):
            history.command(collection, history.version(history.rng.choice(living)))
        late = reduce(merge, collection.take_deltas(), whole)
        assert contents(merge(late, collection.pack())) == contents(collection.pack()), seed
    assert compared > 200


def test_an_older_total_of_the_same_actor_does_not_count_again() -> None:
    # A replica that has missed the change between them holds both until it is repaired, and may lead the key with R=1.
    leader, deltas = Collection(CausalContext()), list[bytes]()
    for number in range(1, 4):
        leader.part(STRING, records.pack_stamp(number << 40) + b"actor--1").add(b"", b"10", b"%d" % (10 * number))
        deltas += leader.take_deltas()
    replica = open_record(deltas[0])
    replica.merge(open_record(deltas[2]))
    assert len(replica.parts[STRING].cells[b""][1]) == 2
    assert replica.string() == leader.string() == b"30"


def test_values_that_are_replaced_before_the_next_delta_take_no_memory() -> None:
    """A script may change one element millions of times."""
    collection, value = Collection(CausalContext()), bytes(100_000)
    tracemalloc.start()
    try:
        for stamp in range(1, 100):
            collection.part(HASH, records.stamped(stamp, b"an actor")).put(b"field", value)
        assert tracemalloc.get_traced_memory()[0] < 3 * len(value)
    finally:
        tracemalloc.stop()
