"""HIGHLIGHT and SUMMARIZE."""

from __future__ import annotations

import random
import re

import pytest

from respkv.errors import ClientError
from respkv.search import highlighting
from respkv.search.effort import Effort
from respkv.search.requests import parse_search
from tests.support.naive_words import distance
from tests.support.search import Shards, words_in

SCHEMA = "SCHEMA t TEXT body AS u TEXT g TAG"
WORDS = ("Run", "running", "RUNS", "rung", "dog", "dig", "the", "Café", "cafés", "a\\-b", "x", "fox")
TERMS = {
    "runs": lambda word: word in {"run", "running", "runs"},
    "caf*": lambda word: word.startswith("caf"),
    "*ng": lambda word: word.endswith("ng"),
    "%dug%": lambda word: distance(word, "dug") <= 1,
    '"fox x"': lambda word: word in {"fox", "x"},
    "a\\-b": lambda word: word == "a\\-b",
    "-dog": lambda _: False,
    "@u:fox": lambda _: False,
}
"""Terms of a query, with a test for the words of the field `t` that each one marks."""


def shown(document, words, schema=SCHEMA):
    shards = Shards(schema)
    shards.put(b"k", document)
    _, _, content = shards.ask(b"FT.SEARCH", words)
    return dict(zip(content[::2], content[1::2], strict=True))


def random_cases(seed):
    """Yield a text, a query that finds it, and the text with brackets around the words that the query marks."""
    rng = random.Random(seed)
    for _ in range(40):
        terms, text, expected = rng.sample(list(TERMS), rng.randint(1, 3)), "", ""
        for word in rng.choices(WORDS, k=rng.randint(1, 40)):
            gap = rng.choice((" ", " ", ", ", "\n", "-"))
            text += word + gap
            expected += (f"[{word}]" if any(TERMS[term](word.lower()) for term in terms) else word) + gap
        yield rng, text.encode(), " ".join(["@g:{x}", *(f"~({term})" for term in terms)]).encode(), expected.encode()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_tags_go_around_exactly_the_words_of_the_query(monkeypatch, seed):
    monkeypatch.setattr(highlighting, "PIECE_BYTES", 40)
    monkeypatch.setattr("respkv.search.words.OVERHANG_BYTES", 1 + 1000 * seed)
    for _, text, query, expected in random_cases(seed):
        marked = shown({b"t": text, b"g": b"x"}, [query, *words_in("HIGHLIGHT TAGS [ ]")])[b"t"]
        assert marked.translate(None, b"[]") == text
        assert marked == expected, query


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_fragments_are_short_separate_parts_of_the_text_in_order(seed):
    for rng, text, query, expected in random_cases(seed):
        count, length = rng.randint(1, 4), rng.randint(1, 9)
        options = words_in(f"SUMMARIZE FRAGS {count} LEN {length} SEPARATOR | HIGHLIGHT TAGS [ ]")
        summary = shown({b"t": text, b"g": b"x"}, [query, *options])[b"t"]
        if expected == text:
            assert summary
            assert text.startswith(summary)
            continue
        *fragments, rest = summary.split(b"|")
        assert not rest
        assert 1 <= len(fragments) <= count
        assert len(fragments) == count or summary.count(b"[") == expected.count(b"[")
        place = 0
        for fragment in fragments:
            assert b"[" in fragment
            assert len(re.split(rb"[ ,\n]+|(?<!\\)-", fragment)) <= length
            place = expected.index(fragment, place) + len(fragment)


@pytest.mark.parametrize(
    ("words", "title", "body"),
    [
        ("fox HIGHLIGHT", b"Red <b>fox</b> den", b"one two <b>foxes</b> four five."),
        ("fox HIGHLIGHT FIELDS 1 u", b"Red fox den", b"one two <b>foxes</b> four five."),
        (
            "fox HIGHLIGHT FIELDS 1 t TAGS ( ) HIGHLIGHT FIELDS 1 u TAGS [ ]",
            b"Red (fox) den",
            b"one two [foxes] four five.",
        ),
        ("fox VERBATIM HIGHLIGHT", b"Red <b>fox</b> den", b"one two foxes four five."),
        ("fox SUMMARIZE", b"Red fox ... ", b"one two foxes four five... "),
        ("red SUMMARIZE LEN 3 FRAGS 1 HIGHLIGHT", b"<b>Red</b> fox... ", b"one two foxes"),
        ("'one four five' SUMMARIZE FIELDS 1 u LEN 2 FRAGS 1", b"Red fox den", b"four five... "),
        ("* HIGHLIGHT SUMMARIZE", b"Red fox den", b"one two foxes four five."),
    ],
)
def test_options(words, title, body):
    document = {b"t": b"Red fox den", b"body": b"one two foxes four five.", b"g": b"fox", b"other": b"fox"}
    assert shown(document, words) == document | {b"t": title, b"body": body}


def test_returned_fields_are_marked_under_any_name():
    document = {b"t": b"\xff fox", b"body": b"fox"}
    expected = {b"u": b"\xff <b>fox</b>", b"body": b"<b>fox</b>", b"t": b"<b>fox</b>"}
    assert shown(document, "fox HIGHLIGHT RETURN 7 t AS u body u AS t") == expected


def test_strings_of_json_are_marked_and_arrays_are_not():
    schema, document = "ON JSON LANGUAGE german SCHEMA $.t AS t TEXT $.u AS u TEXT", {"t": "[Kinder]", "u": ["Kind"]}
    expected = {b"t": b"[<b>Kinder</b>]", b"$.t": b"[<b>Kinder</b>]", b"u": b'["Kind"]'}
    assert shown(document, "kind HIGHLIGHT RETURN 3 t $.t u", schema) == expected


@pytest.mark.parametrize(
    ("schema", "words", "error"),
    [
        (f"NOHL {SCHEMA}", "HIGHLIGHT", "Cannot use HIGHLIGHT, because the index was created with NOHL"),
        (f"NOHL {SCHEMA}", "SUMMARIZE", "Cannot use SUMMARIZE"),
        ("ON JSON SCHEMA $.t TEXT", "HIGHLIGHT", "Name its texts in RETURN"),
        (SCHEMA, "HIGHLIGHT FIELDS 1 nope", "Property `nope` is not in schema"),
        (SCHEMA, "HIGHLIGHT TAGS x", "TAGS: an argument is missing"),
        (SCHEMA, "HIGHLIGHT LEN 3", "Unknown argument `LEN`"),
        (SCHEMA, "SUMMARIZE FRAGS 1025", "not an integer from 1 to 1024"),
        (SCHEMA, "SUMMARIZE LEN 0", "not an integer from 1"),
        pytest.param(SCHEMA, "SUMMARIZE SEPARATOR " + "x" * 1025, "limited to 1024 bytes", id="long separator"),
    ],
)
def test_refusals(schema, words, error):
    with pytest.raises(ClientError, match=re.escape(error)):
        Shards(schema).ask(b"FT.SEARCH", f"fox {words}")


def test_a_text_with_too_many_tags_is_an_error_and_is_not_cut(monkeypatch):
    monkeypatch.setattr(highlighting, "MARKED_BYTES_MAX", 50)
    with pytest.raises(ClientError, match="limited to 50 bytes"):
        shown({b"t": b"fox " * 9}, "fox HIGHLIGHT")


@pytest.mark.parametrize("part", [b"\\-", b"\\\\", "É".encode()])
def test_a_long_word_is_marked_in_many_slices(part):
    word = b"fox" + part * 50_000
    text = b"a fox, " + word + b" dog foxes"
    search = parse_search(Shards(SCHEMA).definition, words_in("fox* HIGHLIGHT TAGS [ ]"))
    work, slices = highlighting.marked(search, search.styles[b"t"], text, {b"t": text}, effort=Effort()), 0
    try:
        while True:
            next(work)
            slices += 1
    except StopIteration as end:
        marked = end.value
    assert marked == b"a [fox], [%b] dog [foxes]" % word
    assert slices >= len(word) // 20_000
