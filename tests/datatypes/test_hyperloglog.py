"""Registers of HyperLogLogs: packing, uniting and estimating."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.types.hyperloglog import EMPTY, REGISTERS, added, estimate, is_dense, packed, united, unpacked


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
    assert united(one, other) == bytes(map(max, one, other))


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [0, 1, 100, 10_000, 200_000])
def test_estimates_are_near_the_number_of_elements(count: int) -> None:
    registers = added(EMPTY, [b"%d" % number for number in range(count)])
    assert abs(estimate(registers) - count) <= 0.025 * count


@pytest.mark.parametrize("value", [50, 51, 63])
def test_the_estimate_of_full_registers_fits_into_a_reply(value: int) -> None:
    """Clients can SET such registers. Tests missed this because adding elements never fills them."""
    assert estimate(bytes((value,)) * REGISTERS) == 2**63 - 1
