"""Registers of HyperLogLogs: packing, uniting and estimating."""

from __future__ import annotations

import functools
import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.types.hyperloglog import (
    EMPTY,
    REGISTERS,
    added,
    estimate,
    is_dense,
    merged,
    packed,
    registers_of_all,
    united,
    unpacked,
    with_elements,
)
from respkv.errors import ClientError


def some_registers(seed: int, *, share: float, greatest: int) -> bytes:
    rng = random.Random(seed)
    return bytes([rng.randint(1, greatest) if rng.random() < share else 0 for _ in range(REGISTERS)])


@given(
    seed=st.integers(0, 1000),
    share=st.sampled_from([0.0, 0.001, 0.05, 0.2, 1.0]),
    greatest=st.sampled_from([1, 2, 32, 33, 51]),
)
def test_unpacking_is_the_inverse_of_packing(seed: int, share: float, greatest: int) -> None:
    registers = some_registers(seed, share=share, greatest=greatest)
    for dense in (False, True):
        value = packed(registers, dense=dense)
        assert unpacked(value) == registers
        assert len(value) == 12304 if is_dense(value) else len(value) <= 3000


def test_uniting_keeps_the_greater_registers() -> None:
    one, other = (some_registers(seed, share=0.7, greatest=51) for seed in (1, 2))
    assert united(one, other) == bytes(map(max, one, other, strict=True))


def with_elements_by_unpacking(value: bytes, elements: list[bytes]) -> bytes | None:
    before = unpacked(value)
    assert before is not None
    after = added(before, elements)
    return None if after == before else packed(after, dense=is_dense(value))


@pytest.mark.slow
def test_adding_to_the_packed_form_gives_the_bytes_of_unpacking() -> None:
    """The value grows from empty to dense."""
    rng, value = random.Random(1), packed(EMPTY, dense=False)
    for _ in range(900):
        elements = [b"%d" % rng.randrange(5000) for _ in range(rng.choice([1, 1, 2, 4, 9]))]
        expected = with_elements_by_unpacking(value, elements)
        assert with_elements(value, elements) == expected
        value = expected or value
    assert is_dense(value)


def sparse_codes(value: int, count: int, *, is_long: bool = False) -> bytes:
    if value:
        return bytes([0x80 | value - 1 << 2 | count - 1])
    return (0x4000 | count - 1).to_bytes(2, "big") if is_long or count > 64 else bytes([count - 1])


@pytest.mark.slow
def test_runs_around_a_changed_register_are_split_and_joined_as_by_packing() -> None:
    """Half of the values have runs that are divided differently, and all have a cached estimate, as from Redis."""
    rng, header = random.Random(2), b"HYLL\1\0\0\0" + bytes(8)
    for number in range(3000):
        element = b"%d" % number
        index = len(added(EMPTY, [element]).rstrip(b"\0")) - 1
        done = max(index - rng.randrange(24), 0)
        body = sparse_codes(0, done) if done else b""
        for _ in range(rng.randrange(12)):
            value = rng.choice([0, 1, 1, 1, 2, 2, 3])
            count = min(rng.choice([1, 1, 2, 3, 4] if value else [1, 2, 63, 64, 65, 66]), REGISTERS - done)
            body += sparse_codes(value, count, is_long=rng.random() < 0.2) if count else b""
            done += count
        stored = header + body + (sparse_codes(0, REGISTERS - done) if done < REGISTERS else b"")
        if number % 2:
            stored = header + packed(unpacked(stored) or b"", dense=False)[len(header) :]
        assert with_elements(stored, [element]) == with_elements_by_unpacking(stored, [element])


@pytest.mark.parametrize("runs", [b"", b"\x7f", b"\x7f\xfe", b"\x7f\xff\x80", b"\x7f\xff" * 2, b"\x7f\xff\x40"])
def test_adding_to_damaged_runs_is_refused(runs: bytes) -> None:
    with pytest.raises(ClientError, match="Corrupted"):
        with_elements(b"HYLL\1".ljust(16, b"\0") + runs, [b"a"])


@pytest.mark.slow
def test_merging_packed_forms_gives_the_bytes_of_unpacking() -> None:
    kinds = [(0.0, 1, False), (0.0, 1, True), (0.06, 32, False), (0.06, 3, False), (1.0, 63, True), (0.9, 63, True)]
    sources = [
        packed(some_registers(seed, share=share, greatest=greatest), dense=dense)
        for seed, (share, greatest, dense) in enumerate(kinds)
    ]
    for count in range(4):
        for values in itertools.permutations(sources, count):
            expected = functools.reduce(united, [unpacked(value) or b"" for value in values], EMPTY)
            assert registers_of_all(values) == expected
            assert merged(values) == packed(expected, dense=any(map(is_dense, values)))


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [0, 1, 100, 10_000, 200_000])
def test_estimates_are_near_the_number_of_elements(count: int) -> None:
    registers = added(EMPTY, [b"%d" % number for number in range(count)])
    assert abs(estimate(registers) - count) <= 0.025 * count


@pytest.mark.parametrize("value", [50, 51, 63])
def test_the_estimate_of_full_registers_fits_into_a_reply(value: int) -> None:
    """Clients can SET such registers. Tests missed this because adding elements never fills them."""
    assert estimate(bytes((value,)) * REGISTERS) == 2**63 - 1
