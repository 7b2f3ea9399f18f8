"""A result from own copies counts only once the leaders report all writes that these copies had."""

from __future__ import annotations

import pytest

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.engine.plans.own_copies import are_confirmed
from respkv.versions.records import HASH, pack_stamp, string


def identity(writes: str) -> bytes:
    """Return the identity of a hash. Each letter is a write by the actor of that name."""
    copy = Collection(CausalContext())
    for stamp, actor in enumerate(writes, 1 << 50):
        copy.part(HASH, pack_stamp(stamp) + actor.encode() * 8).put(b"field", b"value")
        copy.take_deltas()
    return copy.identity()


# For each key, the writes of the own copy and those of the leader.
CASES = {
    "no keys": ([], True),
    "the same writes": ([("aa", "aa")], True),
    "the leader has more": ([("a", "aa")], True),
    "the leader knows another actor": ([("a", "ab")], True),
    "the leader lacks a later write": ([("aa", "a")], False),
    "the leader lacks an actor": ([("ab", "a")], False),
    "each lacks a write": ([("ab", "aa")], False),
    "both keys are confirmed": ([("a", "a"), ("b", "bb")], True),
    "one of two keys is confirmed": ([("a", "a"), ("bb", "b")], False),
}


@pytest.mark.parametrize(("keys", "expected"), CASES.values(), ids=CASES)
def test_the_leaders_must_have_all_writes(keys: list[tuple[str, str]], expected) -> None:
    own = {b"%d" % key: identity(writes) for key, (writes, _) in enumerate(keys)}
    leaders = {b"%d" % key: identity(writes) for key, (_, writes) in enumerate(keys)}
    assert are_confirmed(own, leaders) is expected


@pytest.mark.parametrize("record", [b"", string(b"value", stamp=1 << 51, actor=b"a" * 8)], ids=["absent", "string"])
def test_a_key_that_is_no_collection_any_more_confirms_nothing(record: bytes) -> None:
    assert not are_confirmed({b"k": identity("a")}, {b"k": record})
