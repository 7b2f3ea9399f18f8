"""Random commands on the bits of strings, and LCS, give the replies of redis-server."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.beside_redis import Command, Words, compare, forms, mostly, options, sequences

NOT_A_STRING = [b"RPUSH", b"list", b"x"]
key = mostly([b"a", b"a", b"b", b"c", b"none"], b"list")
offset = mostly(
    [b"0", b"1", b"7", b"8", b"9", b"100", b"#1", b"#3"], b"-1", b"4294967296", b"x", b"", b"01", b"#", b"#-1", b"#x"
)
bounds = mostly(
    [b"0", b"1", b"2", b"5", b"9", b"17", b"-1", b"-2", b"-9", b"-30", b"100"], b"x", b"9223372036854775808", b""
)
number = st.integers(-300, 300).map(lambda drawn: b"%d" % drawn) | mostly(
    [b"9223372036854775807", b"-9223372036854775808", b"1", b"-1", b"4294967296"], b"x", b"9223372036854775808"
)
kind = mostly(
    [b"u1", b"i1", b"u8", b"i8", b"i5", b"u7", b"u63", b"i64", b"i63", b"u32"],
    b"u64",
    b"i65",
    b"u0",
    b"x8",
    b"i",
    b"",
    b"I8",
)
fields = st.lists(
    st.one_of(
        *forms(
            *["GET kind offset", "SET kind offset number", (
                "incrby kind "
                "offset number"
            ), "INCRBY kind offset number"] * 2,
            *["OVERFLOW SAT", "OVERFLOW fail", "overflow WRAP"] * 2, "OVERFLOW x", "OVERFLOW", "SET kind offset", "x",
            kind=kind, offset=offset, number=number,
        )
    ),
    max_size=4,
).map(lambda drawn: [word for words in drawn for word in words])  # fmt: skip
vocabulary: dict[str, Words] = {
    "key": key,
    "keys": st.lists(key, min_size=1, max_size=3),
    "value": st.sampled_from([b"", b"\xff\xff\xff", b"\x00\x00", b"\x00\x0f\xf0", b"12", b"foobar"])
    | st.binary(max_size=12),
    "offset": offset,
    "bit": mostly([b"0", b"1"], b"2", b"x", b"-1"),
    "bound": bounds,
    "unit": options("BIT", "bit", "BYTE", "byte", odd=("x", "BIT BIT")),
    "operation": mostly([b"AND", b"or", b"XOR", b"not", b"NOT"], b"x"),
    "fields": fields,
    "read": forms("GET kind offset GET kind offset", kind=kind, offset=offset)[0],
}
writes = forms(
    *["SETBIT key offset bit", "BITFIELD key fields", "SET key value"] * 3, "BITOP operation key keys",
    "BITOP NOT key key", "DEL key",
    "SET key value", "BITOP operation key key key", "RPUSH list x", **vocabulary,
)  # fmt: skip
reads = forms(
    "GET key", "GET key", "GETBIT key offset", "BITCOUNT key", "BITCOUNT key bound", "BITCOUNT key bound bound",
    "BITCOUNT key bound bound unit", "BITPOS key bit", "BITPOS key bit bound", "BITPOS key bit bound bound",
    "BITPOS key bit bound bound unit", "BITPOS key bit bound bound unit", "BITFIELD_RO key fields",
    "BITFIELD_RO key read",
    **vocabulary,
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*writes, *reads), resp=st.sampled_from([2, 3]))
@settings(max_examples=60)
def test_bits_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, [NOT_A_STRING, *commands], resp=resp)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("unit", [[], [b"BYTE"], [b"BIT"], [b"x"]])
def test_all_ranges_of_bits_are_those_of_redis(stock: Path, unit: list[bytes]) -> None:
    places = [b"%d" % place for place in (-33, -17, -8, -3, -1, 0, 1, 2, 3, 7, 8, 9, 15, 16, 23, 24, 30)]
    commands: list[Command] = []
    for value in (b"", b"\x00\x00\x00", b"\xff\xff\xff", b"\x00\x10\x80", b"\xff\xfe\x7f", b"\x81"):
        commands.append([b"SET", b"a", value])
        for bit in (b"0", b"1"):
            commands += [[b"BITPOS", b"a", bit, start, end, *unit] for start in places for end in places]
            commands += [[b"BITPOS", b"a", bit, start] for start in places]
        commands += [[b"BITCOUNT", b"a", start, end, *unit] for start in places for end in places]
    compare(stock, commands, resp=2)


text = st.text("abc", max_size=12).map(str.encode)
lcs_options = options(
    "", "", "LEN", "len", "IDX", "IDX MINMATCHLEN 2", "IDX WITHMATCHLEN", "idx withmatchlen minmatchlen 3",
    "WITHMATCHLEN MINMATCHLEN -1",
    odd=("x", "LEN IDX", "MINMATCHLEN", "MINMATCHLEN x"),
)  # fmt: skip
lcs = forms(
    "SET a text", "SET b text", *["LCS key key options"] * 4, "LCS a b options", key=key, text=text, options=lcs_options
)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*lcs), resp=st.sampled_from([2, 3]))
@settings(max_examples=40)
def test_the_longest_common_subsequence_is_that_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, [NOT_A_STRING, *commands], resp=resp)


@pytest.mark.stock("redis-server")
def test_strings_can_be_too_long_for_lcs(stock: Path) -> None:
    long = [b"SET", b"a", b"x" * 20_000], [b"SET", b"b", b"x" * 20_000]
    compare(stock, [*long, [b"LCS", b"a", b"b"], [b"LCS", b"a", b"none"]], resp=2)
