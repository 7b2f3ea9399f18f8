from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.background.tree_hashes import pack_hashes, unpack_hashes
from respkv.errors import PeerProtocolError
from respkv.repair.anti_entropy.differences import (
    YOUNG_MS,
    Listing,
    differences,
    differing,
    listing_of,
    offer_of,
    record_hash,
    still_differs,
)
from respkv.versions import records, vectors

ACTOR = bytes(8)
OTHER = b"other..."


def string(value: str, stamp: int, actor: bytes = ACTOR) -> bytes:
    return records.string(value.encode(), stamp=stamp, actor=actor)


def rows(**held: bytes) -> list[tuple[bytes, bytes]]:
    return [(key.encode(), record) for key, record in held.items()]


def test_indices_at_which_hashes_differ() -> None:
    assert differing([1, 2, 3], [1, 2, 3]) == []
    assert differing([1, 2, 3], [1, 5, 4]) == [1, 2]
    assert differing([], [0, 7]) == differing([0, 7], []) == [1]
    assert unpack_hashes(pack_hashes([1, 2**64 - 1])) == (1, 2**64 - 1)


def test_malformed_answers_are_refused() -> None:
    for theirs in ([1], [1, 2, 3]):
        with pytest.raises(PeerProtocolError):
            differing([1, 2], theirs)
    with pytest.raises(PeerProtocolError):
        unpack_hashes(b"123")
    with pytest.raises(PeerProtocolError):
        differences([], Listing([b"k"], b""))


def test_a_record_is_offered_unless_the_other_replica_has_a_newer_one() -> None:
    mine = rows(same=string("v", 5), newer=string("b", 7), older=string("a", 5), mine=string("v", 5))
    theirs = rows(same=string("v", 5), newer=string("a", 5), older=string("b", 7), theirs=string("v", 5))
    held = dict(mine)
    offers = [offer_of(each, held.get(each.key, b"")) for each in differences(mine, listing_of(theirs))]
    assert {offer.key: (offer.record, bool(offer.expected)) for offer in offers if offer} == {
        b"newer": (string("b", 7), True),
        b"older": (b"", True),
        b"mine": (string("v", 5), False),
        b"theirs": (b"", True),
    }


def test_a_key_that_was_written_since_the_comparison_is_left_alone() -> None:
    (found,) = differences(rows(k=string("a", 5)), listing_of(rows(k=string("b", 6))))
    assert offer_of(found, string("a", 5))
    assert offer_of(found, string("c", 9)) is None
    assert offer_of(found, b"") is None


def test_a_new_write_may_still_be_on_its_way() -> None:
    (found,) = differences(rows(k=string("a", 100 << 16)), listing_of(rows(k=string("b", 900 << 16))))
    assert found.is_young((900 + YOUNG_MS - 1) << 16)
    assert not found.is_young((900 + YOUNG_MS) << 16)


def test_an_expired_value_equals_its_reapable_record() -> None:
    record = records.string(b"v", stamp=5, actor=ACTOR, expire_at_ms=10)
    assert differences(rows(k=record), listing_of(rows(k=records.without_expired_value(record, 11)))) == []


def test_siblings_need_a_second_round() -> None:
    one = vectors.successor(b"", b"", string("one", 5))
    two = vectors.successor(b"", b"", string("two", 9, OTHER))
    joined = vectors.merge(one, two)
    (found,) = differences(rows(k=joined), listing_of(rows(k=two)))
    offer = offer_of(found, joined)
    assert offer is not None
    assert offer.record == joined
    # A has merged B's record and now holds a sibling that B lacks.
    left = still_differs(b"k", joined, two)
    assert left is not None
    assert (left.mine, left.theirs) == (record_hash(b"k", joined), record_hash(b"k", two))
    # No second round if A holds the same, nothing, or a newer plain version.
    assert still_differs(b"k", joined, joined) is None
    assert still_differs(b"k", b"", two) is None
    assert still_differs(b"k", string("v", 99), string("v", 98)) is None


PLAIN = st.builds(string, st.sampled_from("ab"), st.integers(1, 4), st.sampled_from([ACTOR, OTHER]))
EXPIRING = st.builds(
    lambda record, later, at: records.with_expiry(record, stamp=records.stamp_of(record) + later, expire_at_ms=at),
    PLAIN,
    st.integers(0, 5),
    st.integers(1, 3),
)
HELD = st.dictionaries(st.sampled_from(["k", "l", "m", "n"]), PLAIN | EXPIRING)


@given(HELD, HELD)
def test_both_replicas_are_equal_after_an_exchange(mine: dict[str, bytes], theirs: dict[str, bytes]) -> None:
    a, b = dict(rows(**mine)), dict(rows(**theirs))
    found = differences(a.items(), listing_of(b.items()))
    for each in found:
        offer = offer_of(each, a.get(each.key, b""))
        assert offer is not None
        assert record_hash(offer.key, b.get(offer.key, b"")) == offer.expected
        if offer.record:
            b[offer.key] = vectors.merge(b.get(offer.key, b""), offer.record)
        reply = b.get(offer.key, b"")
        a[offer.key] = vectors.merge(a.get(offer.key, b""), reply)
        left = still_differs(offer.key, a[offer.key], reply)
        found += [left] if left is not None else []
        # A key takes two rounds at most.
        assert len(found) <= 2 * len(a.keys() | b.keys())
    # Values of one version are not compared: an actor never writes two of them.
    assert {key: records.identity(record) for key, record in a.items()} == {
        key: records.identity(record) for key, record in b.items()
    }
