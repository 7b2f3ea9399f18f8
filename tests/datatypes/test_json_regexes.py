"""`=~` in the filters of JSON paths."""

from __future__ import annotations

import json
import random
import re

import pytest

from respkv.datatypes.json.paths import parse_path
from respkv.datatypes.json.selectors import Search
from respkv.errors import ClientError, RefusalError

ATOMS = [
    *"abAB1 .\u00e9",
    r"\.",
    r"\n",
    r"\x61",
    r"\d",
    r"\w",
    r"\W",
    r"\s",
    "[ab]",
    "[^a]",
    r"[A-B\d]",
    "[]a-]",
    r"[^\W1]",
]
COUNTS = ["", "", "", "", "*", "+", "?", "*?", "{2}", "{0,2}", "{1,}", "{0}"]


def matching(pattern, texts, search=None):
    return parse_path(f"$[?(@ =~ {json.dumps(pattern)})]".encode()).values(texts, search)


def draw_pattern(rng, depth):
    def part():
        if rng.random() < 0.15:
            return rng.choice(["^", "$", r"\b", r"\B", r"\A"])
        if depth and rng.random() < 0.3:
            opening = rng.choice(["(", "(?:", "(?i:", "(?-i:"])
            return f"{opening}{draw_pattern(rng, depth - 1)}){rng.choice(COUNTS)}"
        return rng.choice(ATOMS) + rng.choice(COUNTS)

    return "|".join("".join(part() for _ in range(rng.randint(0, 4))) or "a?" for _ in range(rng.choice((1, 1, 2))))


@pytest.mark.slow
def test_random_patterns_match_what_pythons_re_matches():
    rng, counts = random.Random(1), set()
    for _ in range(600):
        flags = rng.choice(["", "", "(?i)", "(?s)", "(?m)"])
        pattern = flags + draw_pattern(rng, 2)
        # Python's `$` also matches before a final newline, and its `\B` never matches in an empty text.
        reference = re.compile(pattern if flags == "(?m)" else pattern.replace("$", r"\Z"))
        texts = ["".join(rng.choices("aabAB1 .\n\u00c9", k=rng.randint(int(r"\B" in pattern), 5))) for _ in range(12)]
        found = matching(pattern, texts)
        assert found == list(filter(reference.search, texts)), pattern
        counts.add(len(found))
    assert counts == set(range(13))


def test_random_signs_are_a_pattern_or_a_clear_error():
    rng, errors = random.Random(2), []
    for _ in range(500):
        try:
            matching("".join(rng.choices("a1()[]{}\\|*+?^$-,:ix<P", k=rng.randint(1, 7))), ["a1"])
        except ClientError as error:
            errors.append(str(error))
    assert 100 < len(errors) < 480
    assert all("regular expression" in error for error in errors)


def test_only_strings_match_and_the_pattern_may_be_in_the_document():
    assert matching("1", [1, "1", ["1"], None, "21"]) == ["1", "21"]
    items = [{"a": "Alloy", "p": "(?i)^al"}, {"a": "steel", "p": "^t"}, {"a": "1", "p": 1}, {"a": "x"}]
    assert parse_path(b"$[?(@.a =~ @.p)].a").values(items) == ["Alloy"]


@pytest.mark.parametrize(
    ("pattern", "error"),
    [
        (r"(a)\1", "do not support backreferences"),
        ("(?P<n>a)(?P=n)", "do not support backreferences"),
        ("(?<!a)b", "do not support look-around"),
        ("a*+", "do not support possessive"),
        ("[[:alpha:]]", "do not support named classes"),
        (r"\p{L}", "do not support the escape"),
        ("(?x)a", "do not support the group"),
        ("(a{100}){100}", "at most 4096 parts"),
        ("((){99}){99}", "at most 4096 parts"),
        ("(" * 17 + ")" * 17, "at most 16 levels"),
        ("(a", "is not closed"),
        ("[b-a]", "ends before its start"),
        ("a{2,1}", "below its minimum"),
    ],
)
def test_a_bad_pattern_is_refused_before_any_value_is_tested(pattern, error):
    with pytest.raises(ClientError, match=error):
        matching(pattern, [])


def test_nested_repetitions_take_linear_work_that_is_the_same_each_time():
    spent = set()
    for _ in range(2):
        search = Search()
        assert matching("(a+)+$", ["a" * 20_000 + "!"], search) == []
        spent.add(search.steps_spent)
    (steps,) = spent
    assert steps < 50_000


@pytest.mark.slow
@pytest.mark.parametrize(("pattern", "length"), [("c", 600_000), ("a[ab]{1000}c", 3000)])
def test_the_work_of_a_pattern_is_limited(pattern, length):
    text = "".join(random.Random(3).choices("ab", k=3000)) * (length // 3000)
    with pytest.raises(RefusalError, match="more than 1000000 steps"):
        matching(pattern, [text])
    assert matching("^c", [text]) == []
