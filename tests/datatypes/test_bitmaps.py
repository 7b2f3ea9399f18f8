"""Bits in strings, compared with a text of zeros and ones."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.types.bitmaps import bits_between, find_bit, set_bits


def digits(value: bytes | bytearray) -> str:
    return "".join(f"{byte:08b}" for byte in value)


@given(value=st.binary(max_size=20), first=st.integers(0, 200), size=st.integers(1, 70))
def test_bits_behind_the_end_are_zero(value: bytes, first: int, size: int) -> None:
    expected = digits(value)[first : first + size].ljust(size, "0")
    assert bits_between(value, first, first + size - 1) == int(expected, 2)


@given(
    value=st.binary(min_size=9, max_size=20),
    first=st.integers(0, 8),
    size=st.integers(1, 64),
    number=st.integers(0, 2**64),
)
def test_writing_bits_leaves_their_neighbours_alone(value: bytes, first: int, size: int, number: int) -> None:
    buffer, before = bytearray(value), digits(value)
    set_bits(buffer, first, size, number)
    assert digits(buffer) == before[:first] + f"{number % 2**size:0{size}b}" + before[first + size :]


@given(
    value=st.binary(min_size=3, max_size=5),
    bit=st.sampled_from([0, 1]),
    first=st.integers(0, 12),
    last=st.integers(12, 23),
)
def test_the_first_bit_is_found(value: bytes, bit: int, first: int, last: int) -> None:
    assert find_bit(value, bit, first, last) == digits(value).find(str(bit), first, last + 1)
