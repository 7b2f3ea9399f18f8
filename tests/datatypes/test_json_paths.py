"""JSON texts and paths: what they accept, what they find, and their limits."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.json import selectors
from respkv.datatypes.json.paths import NESTING_MAX, PATH_BYTES_MAX, parse_path
from respkv.datatypes.json.texts import DEPTH_MAX, TEXT_BYTES_MAX, decode, depth_of, encode, pieces_of
from respkv.errors import ClientError, RefusalError

SCALARS = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(max_size=4)
VALUES = st.recursive(
    SCALARS | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=8,
)


def all_below(value, location=()):
    members = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for step, member in members:
        yield (*location, step), member
        yield from all_below(member, (*location, step))


@given(VALUES)
def test_a_text_keeps_its_value_and_is_indented_as_by_python(value):
    text = encode(decode(json.dumps(value).encode()))
    assert repr(json.loads(text)) == repr(value)
    indented = b"".join(pieces_of(value, indent=b"  ", newline=b"\n", space=b" "))
    assert json.loads(indented) == value
    expected = json.dumps(value, indent=2).encode().split(b"\n")
    assert [len(line) - len(line.lstrip()) for line in indented.split(b"\n")] == [
        len(line) - len(line.lstrip()) for line in expected
    ]


@given(VALUES, st.booleans())
def test_each_value_is_found_by_its_own_path_and_by_a_descent(value, is_ascii):
    everything = dict(all_below(value))
    assert sorted(map(repr, parse_path(b"$..*").find(value))) == sorted(map(repr, everything.items()))
    for location, member in everything.items():
        steps = "".join(f"[{json.dumps(step, ensure_ascii=is_ascii)}]" for step in location)
        for text in (f"${steps}", steps, f".{steps}"):
            path = parse_path(text.encode())
            assert (path.find(value), path.is_static) == ([(location, member)], True)
            assert path.is_legacy == (not text.startswith("$"))


TOKENS = r"""$ @ . .. * [ ] ( ) ? , : ' " \ a 0 -1 == < && || ! true \ud83d"""


@given(st.lists(st.sampled_from(TOKENS.split())), VALUES)
def test_any_tokens_are_a_path_or_a_clear_error(tokens, value):
    try:
        path = parse_path("".join(tokens).encode())
    except ClientError as error:
        assert str(error).startswith("invalid JSON")  # noqa: PT017
    else:
        assert {location for location, _ in path.find(value)} <= {(), *dict(all_below(value))}


CONDITIONS = st.recursive(
    st.builds("@.{} {} {}".format, *map(st.sampled_from, ("xy", ["==", "!=", "<", "<=", ">", ">="], ["1", "@.y"]))),
    lambda inner: (
        st.builds("({})".format, inner) | st.builds("{} {} {}".format, inner, st.sampled_from(["&&", "||"]), inner)
    ),
    max_leaves=5,
)


@given(CONDITIONS)
def test_a_filter_is_the_same_expression_in_python(condition):
    rows = [{"x": x, "y": y} for x in range(3) for y in range(3)]
    expression = condition.replace("@.", "").replace("&&", "and").replace("||", "or")
    assert parse_path(f"$[?({condition})]".encode()).values(rows) == [row for row in rows if eval(expression, {}, row)]


def nested(depth):
    return b"[" * depth + b"]" * depth


def test_texts_have_limits_of_depth_and_size():
    assert depth_of(decode(nested(DEPTH_MAX))) == DEPTH_MAX
    assert decode(b'"%b"' % (b"[" * 200)) == "[" * 200
    for depth in (DEPTH_MAX + 1, 100_000):
        with pytest.raises(ClientError, match="at most 127 levels"):
            decode(nested(depth))
    with pytest.raises(RefusalError, match="at most 8388608 bytes"):
        decode(b"1" + b" " * TEXT_BYTES_MAX)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (b'{"a":\n x}', "invalid character at line 2 column 2"),
        (b"[1", "unexpected end"),
        (b"1 2", "trailing characters"),
        (b"NaN", "invalid character"),
        (b'"\xff"', "not UTF-8"),
        (b'"\\ud83d"', "invalid JSON"),
        (b"1e999", "out of range"),
        (b"9" * 400, "out of range"),
        (b"8" * 5000, "out of range"),
    ],
    ids=lambda each: each[:20],
)
def test_a_bad_text_is_refused_with_its_cause(text, error):
    with pytest.raises(ClientError, match=error):
        decode(text)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("$." + "a" * PATH_BYTES_MAX, "at most 4096 bytes"),
        ("$" + "[?@" * (NESTING_MAX + 1) + "]" * (NESTING_MAX + 1), "at most 16 levels"),
        ("$[?" + "(" * 2000, "at most 16 levels"),
        ("$[?(@.a =~ 'x(?=y)')]", "do not support look-around"),
    ],
    ids=["long", "filters", "parentheses", "pattern"],
)
def test_a_path_beyond_the_limits_is_refused(text, error):
    with pytest.raises(RefusalError, match=error):
        parse_path(text.encode())


@pytest.mark.parametrize("text", ["$..*..*..*", "$" + "[0,0]" * 30, "$..[?($..[?($..*)])]", "$..[?(@ == $[0])]"])
def test_the_work_of_a_path_is_limited(text, monkeypatch):
    monkeypatch.setattr(selectors, "STEPS_MAX", 3000)
    value = decode(nested(100))
    assert len(parse_path(b"$..*").find(value)) == 99
    with pytest.raises(RefusalError, match="more than 3000 steps"):
        parse_path(text.encode()).find(value)
