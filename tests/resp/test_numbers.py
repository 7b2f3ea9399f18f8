"""Strict parsing of numbers, and the arithmetic of INCRBYFLOAT, digit by digit as in Redis."""

from __future__ import annotations

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.errors import ClientError, NotAFloatError, NotAnIntegerError
from respkv.resp.numbers import (
    INTEGER_MAX,
    INTEGER_MIN,
    UNSIGNED_MAX,
    add_floats,
    format_double,
    format_float,
    parse_cursor,
    parse_double,
    parse_float,
    parse_integer,
)


@given(st.integers(min_value=INTEGER_MIN, max_value=INTEGER_MAX))
def test_integers(number: int) -> None:
    assert parse_integer(b"%d" % number) == number


@pytest.mark.parametrize(
    "data",
    [
        *b" - +1 01 -0 -01 00 1_0 1.0 1e3 0x1 abc 9223372036854775808 -9223372036854775809".split(b" "),
        *(b" 1", b"1 ", b"1\n", b"1\0", b"1" * 5000, "\N{ARABIC-INDIC DIGIT ONE}".encode()),
    ],
)
def test_malformed_integers(data: bytes) -> None:
    with pytest.raises(NotAnIntegerError):
        parse_integer(data)


def test_cursors() -> None:
    assert parse_cursor(b"0") == 0
    assert parse_cursor(b"18446744073709551615") == UNSIGNED_MAX
    assert [parse_cursor(data) for data in (b"", b"+1", b"-1", b"-18446744073709551615", b"0" * 5000 + b"7")] == [
        0,
        1,
        UNSIGNED_MAX,
        1,
        7,
    ]
    for data in (b"abc", b"-", b"1_0", b" 1", b"1\n", b"18446744073709551616", b"-18446744073709551616", b"9" * 5000):
        with pytest.raises(ClientError, match=r"^invalid cursor$"):
            parse_cursor(data)


NOT_A_FLOAT = b"-ERR value is not a valid float"
INFINITE = b"-ERR increment would produce NaN or Infinity"

# (value, increment, reply) of INCRBYFLOAT, recorded from redis-server 7.0.15 on x86-64.
RECORDED = [
    (b"0", b"1e-4950", b"0"),
    (b"0", b"3.6e-4951", b"0"),
    (b"0", b"0e99999999999999999999", b"0"),
    (b"0", b"+5", b"5"),
    (b"0", b"+.5", b"0.5"),
    (b"0", b"5.", b"5"),
    (b"0", b"1e5", b"100000"),
    (b"0", b"1E5", b"100000"),
    (b"0", b"-0", b"0"),
    (b"0", b"-5e-18", b"0"),
    (b"0", b"4.9e-18", b"0"),
    (b"0", b"1e-17", b"0.00000000000000001"),
    (b"0", b"1e19", b"10000000000000000000"),
    (b"0", b"12345678901234567890123", b"12345678901234567889920"),
    (b"0", b"3.0e3", b"3000"),
    (b"0", b"1e-4951", NOT_A_FLOAT),
    (b"0", b"1e-5000", NOT_A_FLOAT),
    (b"0", b"1e999999999", NOT_A_FLOAT),
    (b"0", b"1e-999999999", NOT_A_FLOAT),
    (b"0", b"1.2e4932", NOT_A_FLOAT),
    (b"0", b"1e", NOT_A_FLOAT),
    (b"0", b".", NOT_A_FLOAT),
    (b"0", b"", NOT_A_FLOAT),
    (b"0", b"e5", NOT_A_FLOAT),
    (b"0", b"1_0", NOT_A_FLOAT),
    (b"0", b" 1", NOT_A_FLOAT),
    (b"0", b"1 ", NOT_A_FLOAT),
    (b"0", b"nan", NOT_A_FLOAT),
    (b"0", b"nan(1)", NOT_A_FLOAT),
    (b"0", b"infin", NOT_A_FLOAT),
    (b"0", b"inf", INFINITE),
    (b"0", b"-inf", INFINITE),
    (b"0", b"+INF", INFINITE),
    (b"0", b"Infinity", INFINITE),
    (b"0.1", b"0.2", b"0.3"),
    (b"10.5", b"0.1", b"10.6"),
    (b"1234567890.1", b"0.1", b"1234567890.19999999995343387"),
    (b"-1234567890.1", b"-0.1", b"-1234567890.19999999995343387"),
    (b"5.0e3", b"2.0e2", b"5200"),
    (
        b"1e100",
        b"1",
        b"9999999999999999999669353532207342619498699019828496079271391541752018669482644324418977840117055488",
    ),
    (b"-1.5", b"1.5", b"0"),
    (b"9007199254740993", b"0", b"9007199254740993"),
    (b"18446744073709551615", b"0.5", b"18446744073709551616"),
    (b"18446744073709551617", b"0", b"18446744073709551616"),
    (b"0.3", b"-0.1", b"0.2"),
    (b"0.000000000000000015", b"0", b"0.00000000000000002"),
    (b"0.000000000000000025", b"0", b"0.00000000000000002"),
    (b"abc", b"inf", NOT_A_FLOAT),
    (b"inf", b"abc", NOT_A_FLOAT),
    (b"inf", b"-inf", INFINITE),
    (b"1.1897e4932", b"1.1897e4932", INFINITE),
    (b"3.14159265358979323846", b"2.71828182845904523536", b"5.85987448204883847"),
    (b"123456.789", b"0.001", b"123456.78999999999999915"),
    (b"-0.1", b"-0.2", b"-0.3"),
]


@pytest.mark.parametrize(("value", "increment", "reply"), RECORDED)
def test_sums_equal_those_of_redis(value: bytes, increment: bytes, reply: bytes) -> None:
    try:
        outcome = format_float(add_floats(parse_float(value), parse_float(increment)))
    except ClientError as refusal:
        outcome = refusal.reply().removesuffix(b"\r\n")
    assert outcome == reply


def test_hexadecimal_numbers_are_refused() -> None:
    for data in (b"0x10", b"0x1p3"):
        with pytest.raises(NotAFloatError):
            parse_float(data)


def test_long_texts() -> None:
    assert format_float(add_floats(parse_float(b"0." + b"1" * 5117), parse_float(b"0"))) == b"0.11111111111111111"
    with pytest.raises(NotAFloatError):
        parse_float(b"0." + b"1" * 5118)
    # More digits than int() and str() take; as long as Redis's answer, which begins with 118.
    assert len(format_float(add_floats(parse_float(b"1.18e4932"), parse_float(b"0")))) == 4933


@given(st.floats(min_value=-1e15, max_value=1e15).map(lambda number: round(number, 3)))
def test_short_floats_are_exact(number: float) -> None:
    parsed = parse_float(b"%.3f" % number)
    assert float(parsed) == number
    assert float(format_float(add_floats(parsed, parse_float(b"0")))) == number


# How the conversion in Redis 7.2 (fpconv) writes scores. It uses an exponent where there are more than six decimals.
SCORES = {
    0.0: b"0",
    3.0: b"3",
    -2.5: b"-2.5",
    0.1: b"0.1",
    1e17: b"100000000000000000",
    1e19: b"1e+19",
    12345678901234567890.0: b"12345678901234567000",
    -1.5e300: b"-1.5e+300",
    1700000000.123: b"1700000000.123",
    1700000000.1234567: b"1.7000000001234567e+9",
    12345.678901234: b"1.2345678901234e+4",
    1234.5678901234: b"1234.5678901234",
    0.0012345678: b"0.0012345678",
    0.00012345678: b"1.2345678e-4",
    0.00001: b"0.00001",
    0.0000001: b"1e-7",
    5e-324: b"5e-324",
    float("inf"): b"inf",
    float("-inf"): b"-inf",
}


@pytest.mark.parametrize("score", SCORES)
def test_scores_are_written_as_by_redis(score: float) -> None:
    assert format_double(score) == SCORES[score]
    assert parse_double(SCORES[score]) == score


@given(st.floats(allow_nan=False))
def test_scores_lose_no_digit(score: float) -> None:
    assert parse_double(format_double(score)) == score
    assert parse_double(repr(score).encode()) == score


@pytest.mark.parametrize("start", [b"1", b"1.", b"1e"])
def test_a_long_word_that_is_almost_a_number_is_refused_quickly(start: bytes) -> None:
    """The pattern took quadratic time, so one ZADD could stop a node.

    Other tests have only short words, or valid ones.
    """
    began = time.process_time()
    with pytest.raises(NotAFloatError):
        parse_double(start + b"0" * 10_000 + b"x")
    assert time.process_time() - began < 0.1
