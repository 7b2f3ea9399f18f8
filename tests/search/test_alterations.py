"""The parser of FT.ALTER."""

import random

import pytest

from respkv.errors import ClientError
from respkv.search.alterations import has_added, is_wider, parse_alteration, widened
from respkv.search.definitions import FIELDS_MAX, parse_definition
from tests.support.search import words_in

NAMES = b"a b c d weight separator phonetic sortable nostem as tag".split()
KINDS = [*map(words_in, ("TAG", "TEXT", "NUMERIC", "TEXT WEIGHT 2", "TAG SORTABLE", "AS e TAG", "TEXT TAG", ""))]


@pytest.mark.parametrize("seed", range(10))
def test_an_accepted_alteration_adds_its_fields_and_changes_no_other(seed):
    rng, first = random.Random(seed), (b"SCHEMA", b"t", b"TEXT")
    definition, additions = parse_definition(b"i", first), []
    for _ in range(40):
        words = [word for _ in range(rng.randint(1, 2)) for word in (rng.choice(NAMES), *rng.choice(KINDS))]
        try:
            additions.append(parse_alteration(definition, [b"SCHEMA", b"ADD", *words]))
        except ClientError:
            continue
        before, definition = definition, parse_definition(b"i", widened(b"i", first, additions))
        assert is_wider(definition, than=before)
        assert not is_wider(before, than=definition)
        assert has_added(definition, tuple(words))
    assert additions


def test_concurrent_alterations_stay_within_the_limit_of_fields():
    additions = [(b"f%d" % number, b"TAG") for number in range(FIELDS_MAX + 5)]
    definition = parse_definition(b"i", widened(b"i", (b"SCHEMA", b"t", b"TAG"), additions))
    assert len(definition.fields) == FIELDS_MAX
    with pytest.raises(ClientError, match="limited to 256 fields"):
        parse_alteration(definition, words_in("SCHEMA ADD x TAG"))


@pytest.mark.parametrize(("schema", "is_newer"), [("t TEXT weight NUMERIC", True), ("t TAG weight NUMERIC", False)])
def test_a_field_with_the_name_of_an_option_needs_the_newer_format(schema, is_newer):
    assert parse_definition(b"i", words_in(f"SCHEMA {schema}")).needs_newer_format == is_newer


@pytest.mark.parametrize("mark", ["", "APPROXIMATEVECTORS"])
def test_an_added_vector_field_is_approximate_if_those_of_its_index_are(mark):
    space = "VECTOR HNSW 6 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2"
    definition = parse_definition(b"i", words_in(f"{mark} SCHEMA v {space}"))
    added = parse_alteration(definition, words_in(f"SCHEMA ADD w {space}"))
    wider = parse_definition(b"i", widened(b"i", definition.words, [added]))
    assert has_added(wider, added)
    assert is_wider(wider, than=definition)
    assert wider.by_name[b"w"].space.is_approximate == bool(mark)
