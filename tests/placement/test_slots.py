"""Slots have to be those of Redis Cluster, because its clients compute them."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from respkv.placement.slots import SLOT_COUNT, key_slot, partition_shift

# What redis-server 7.0.15 answers to CLUSTER KEYSLOT.
REDIS = [
    (b"", 0),
    (b"a", 15495),
    (b"foo", 12182),
    (b"bar", 5061),
    (b"123456789", 12739),
    (b"{user1000}.following", 3443),
    (b"{user1000}.followers", 3443),
    (b"foo{}{bar}", 8363),
    (b"foo{{bar}}zap", 4015),
    (b"foo{bar}{zap}", 5061),
    (b"foo{bar", 15278),
    (b"foo}bar{", 11073),
    (b"{}", 15257),
    (b"{}{x}", 3257),
    (b"{a}", 15495),
    (b"x{a}y", 15495),
    (b"}{a}", 15495),
    (b"{", 4092),
    (b"}", 12090),
    (b"\x00", 0),
    (b"\xff\xfe\xfd", 287),
    (b"k\r\n", 15500),
    (b"{\x00}z", 0),
    ("ключ".encode(), 10303),
    (b"x" * 300, 11216),
    (b"key:{tag with blank}:1", 12152),
    (b"{{}}", 4092),
    (b"{a}{b}{c}", 15495),
]


def test_slots_are_those_of_redis() -> None:
    assert [(key, key_slot(key)) for key, _ in REDIS] == REDIS


@given(
    tag=st.binary(min_size=1).filter(lambda tag: b"}" not in tag),
    prefix=st.binary().filter(lambda text: b"{" not in text),
    rest=st.binary(),
)
def test_keys_with_the_same_tag_have_the_same_slot(tag: bytes, prefix: bytes, rest: bytes) -> None:
    assert key_slot(prefix + b"{" + tag + b"}" + rest) == key_slot(b"{" + tag + b"}")


def test_partitions_have_equally_many_slots() -> None:
    for ring_size in (2**bits for bits in range(4, 15)):
        counts = Counter(slot >> partition_shift(ring_size) for slot in range(SLOT_COUNT))
        assert counts == dict.fromkeys(range(ring_size), SLOT_COUNT // ring_size)


def test_a_slot_does_not_depend_on_the_key_before() -> None:
    """The last tag is remembered."""
    for before, _ in REDIS:
        for key, slot in REDIS:
            key_slot(before)
            assert key_slot(key) == slot, before
