"""GEO fields, circles in queries, GEOFILTER and `geodistance`."""

from __future__ import annotations

import random
import re

import pytest

from respkv.datatypes.json.texts import encode
from respkv.errors import ClientError
from respkv.search import effort, index, place_column, segments
from respkv.search.effort import finish
from respkv.search.matching import recheck
from respkv.search.places import parse_circle, parse_place
from respkv.search.requests import parse_search
from respkv.search.results import Hit
from respkv.simulation.search import naive_places
from tests.support.search import Shards, text_of, vector

PLACES = {
    b"palermo": b"13.361389,38.115556",
    b"catania": b"15.087269 37.502669",
    b"east": b"179.999, 0",
    b"west": b"-179.999,0",
    b"north": b"-100,85",
}
"""Palermo and Catania are 166,274.26 m apart."""


@pytest.fixture
def shards():
    shards = Shards("SCHEMA p GEO INDEXMISSING hidden GEO SORTABLE NOINDEX n NUMERIC", 2)
    for key, place in PLACES.items():
        shards.put(key, {b"p": place, b"hidden": place})
    shards.put(b"nowhere", {b"n": b"1"})
    return shards


@pytest.mark.parametrize(
    ("words", "keys"),
    [
        ("'@p:[13.361389 38.115556 1e-300 m]'", "palermo"),
        ("'@p:[13.361389 38.115556 166274.2 m]'", "palermo"),
        ("'@p:[13.361389 38.115556 166274.3 m]'", "catania palermo"),
        ("'@p:[13.361389,38.115556,166.3,KM]'", "catania palermo"),
        ("'@p:[13.361389 38.115556 103.3 mi]'", "palermo"),
        ("'@p:[13.361389 38.115556 103.4 mi]'", "catania palermo"),
        ("'@p:[13.361389 38.115556 545500 ft]'", "palermo"),
        ("'@p:[13.361389 38.115556 545600 ft]'", "catania palermo"),
        ("'@p:[180 0 112 m]'", "east west"),
        ("'@p:[-180 0 111 m]'", ""),
        ("'@p:[7 90 557 km]'", "north"),
        ("'@p:[80 85 1113 km]'", "north"),
        ("'@p:[80 -85 20021 km]'", "catania east north palermo west"),
        ("'@p:[0 0 40041 km]'", "catania east north palermo west"),
        ("'@p:[0 0 inf m]'", "catania east north palermo west"),
        ("'-@p:[0 0 1e308 mi]'", "nowhere"),
        ("'ismissing(@p) | @p:[180 0 1 km]'", "east nowhere west"),
        ("'@p:[-$x +$y $r $u]' PARAMS 8 x 100 y 85 r 1 u m", "north"),
        ("'@p:[-$x 0 1 m]' PARAMS 2 x -179.999", "east"),
        ("* GEOFILTER p 15 37 200 km GEOFILTER p 13 38 100 km", "palermo"),
    ],
)
def test_a_circle_finds_the_places_in_it(shards, words, keys):
    assert sorted(shards.ask(b"FT.SEARCH", f"{words} NOCONTENT")[1:]) == keys.encode().split()


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("'@p:[1 2 0 m]'", "Invalid GeoFilter radius: `0`"),
        ("'@p:[1 2 -1 m]'", "Invalid GeoFilter radius"),
        ("'@p:[1 2 nan m]'", "Invalid GeoFilter radius"),
        ("'@p:[1 2 3 miles]'", "Invalid GeoFilter unit: `miles`"),
        ("'@p:[181 2 3 m]'", "Invalid GeoFilter lat/lon"),
        ("'@p:[1 -90.1 3 m]'", "Invalid GeoFilter lat/lon"),
        ("'@p:[nan 2 3 m]'", "Invalid GeoFilter lat/lon"),
        ("'@p:[$x 2 3 m]' PARAMS 2 x ''", "Invalid GeoFilter lat/lon"),
        ("'@p:[$x 2 3 m]'", "No such parameter `x`"),
        ("'@p:[1 2 3]'", "[longitude latitude radius unit]"),
        ("'@p:[1 2]'", "`p` is a GEO field"),
        ("'@n:[1 2 3 m]'", "Expected a GEO field"),
        ("'@hidden:[1 2 3 m]'", "NOINDEX"),
        ("'@p:[WITHIN $shape]'", "searching for shapes is not supported"),
        ("* GEOFILTER p 1 2 3", "Bad arguments for GEOFILTER"),
        ("* GEOFILTER n 1 2 3 m", "Expected a GEO field"),
    ],
)
def test_a_bad_circle_is_refused(shards, words, error):
    with pytest.raises(ClientError, match=re.escape(error)):
        shards.ask(b"FT.SEARCH", words)


@pytest.mark.parametrize("is_json", [False, True])
@pytest.mark.parametrize("text", ["", "1", "1,2,3", "1;2", "nan,0", "1e999,0", "180.1,0", "0,85.06", "1,2" + "0" * 200])
def test_a_document_with_a_bad_place_is_a_counted_failure(text, is_json):
    shards = Shards("ON JSON SCHEMA $.p AS p GEO" if is_json else "SCHEMA p GEO")
    for each in ("1,2", text):
        shards.put(b"k", {"p": ["3,4", each]} if is_json else {b"p": each.encode()})
    statistics = shards.indexes[0].statistics(shards.shares[0], 0)
    assert (statistics.documents, statistics.failures) == (0, 1)
    assert statistics.last_error.startswith(b"field p: Invalid geo ")


@pytest.mark.parametrize("value", [[1.5, 2.5], 7, True, {"lon": 1, "lat": 2}])
def test_a_place_in_json_must_be_a_string(value):
    shards = Shards("ON JSON SCHEMA $.p AS p GEO")
    shards.put(b"k", {"p": value})
    assert shards.indexes[0].statistics(shards.shares[0], 0).last_error.endswith(b"Invalid JSON type for a GEO field")


def test_a_place_is_returned_as_it_was_written(shards):
    query = "'@p:[179.999 0 1 m]'"
    assert text_of(shards.ask(b"FT.SEARCH", f"{query} RETURN 1 p SORTBY p")) == "[1 east [p 179.999, 0]]"
    assert text_of(shards.ask(b"FT.AGGREGATE", f"{query} LOAD 1 hidden")) == "[1 [hidden 179.999, 0]]"
    assert text_of(shards.ask(b"FT.AGGREGATE", f"{query} GROUPBY 1 @p REDUCE COUNT 0 AS c")) == "[1 [p 179.999, 0 c 1]]"


def test_any_of_several_places_matches_and_a_step_reads_the_first():
    shards = Shards("ON JSON SCHEMA $.p AS p GEO $.stops[*].at AS stop GEO")
    shards.put(b"k", {"p": ["0,1", None, "3,4"], "stops": [{"at": "5,6"}, {"at": "7,8"}]})
    query = "'@p:[3 4 1 m] @stop:[7 8 1 m]' LOAD 1 p"
    assert text_of(shards.ask(b"FT.AGGREGATE", query)) == '[1 [p ["0,1","3,4"]]]'
    assert text_of(shards.ask(b"FT.AGGREGATE", f"{query} APPLY geodistance(@p,0,0) AS d")) == "[1 [p 0,1 d 111226.3]]"


def test_a_circle_filters_the_nearest_vectors():
    shards = Shards("SCHEMA p GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")
    for number in range(4):
        shards.put(b"%d" % number, {b"p": b"%d,0" % number, b"v": vector(number)})
    words = [b"(@p:[3 0 120 km])=>[KNN 1 @v $v]", b"PARAMS", b"2", b"v", vector(0), b"NOCONTENT"]
    assert shards.ask(b"FT.SEARCH", words) == [1, b"2"]


@pytest.mark.parametrize(
    ("arguments", "distance"),
    [
        ("@p, 15.087269, 37.502669", b"166274.26"),
        ('@p, "15.087269,37.502669"', b"166274.26"),
        ('"15.087269 37.502669", @hidden', b"166274.26"),
        ("15.087269, 37.502669, @p", b"166274.26"),
        ('13.361389, 38.115556, "15.087269", $y', b"166274.26"),
        ("@p, @hidden", b"0"),
        ("0, -90, 0, 90", b"20020734"),
        ("@p, @n, 1", None),
        ('@p, "oslo"', b"nan"),
        ("@p, 1", b"nan"),
        ("1, 2", b"nan"),
        ("@p, @p, @p", b"nan"),
        ("@p, 0, 91", b"nan"),
        ("@p, inf, 0", b"nan"),
        ("split(@p), 0, 0", b"nan"),
    ],
)
def test_geodistance(shards, arguments, distance):
    words = f"'@p:[13 38 50 km]' APPLY 'geodistance({arguments})' AS d PARAMS 2 y 37.502669"
    assert shards.ask(b"FT.AGGREGATE", words)[1][-2:] == [b"d", distance]


def test_only_an_index_with_places_needs_the_newer_format():
    assert Shards("SCHEMA p GEO").definition.needs_newer_format
    assert not Shards("SCHEMA GEO TAG").definition.needs_newer_format


def test_places_count_as_memory_and_are_scanned_in_slices(monkeypatch):
    monkeypatch.setattr(place_column, "PLACES_AT_ONCE", 10)
    monkeypatch.setattr(effort, "SLICE_NS", 1)
    searchable, hidden = (Shards(f"ON JSON SCHEMA $.p AS p GEO {flag}") for flag in ("", "NOINDEX"))
    for each in (searchable, hidden):
        each.put(b"k", {"p": ["1,2"] * 500})
    assert searchable.indexes[0].memory_bytes - hidden.indexes[0].memory_bytes == 500 * 32
    search = parse_search(searchable.definition, [b"@p:[1 2 3 m]"])
    assert len(list(searchable.indexes[0].find(search, partitions=searchable.shares[0], now_ms=0, count=1))) >= 50


@pytest.mark.slow
def test_any_text_is_parsed_to_a_place_on_earth_or_refused():
    rng, accepted = random.Random(0), 0
    pieces = [b"1", b"8", b"0", b"9", b".", b"-", b"+", b"e", b" ", b",", b"nan", b"inf", b"_", b"\0", b"\xff"]
    for _ in range(2000):
        words = [b"".join(rng.choices(pieces, k=rng.choice((0, 1, 1, 1, 2, 3, 200)))) for _ in range(3)]
        try:
            center, radius_m = parse_circle([*words, b"km"])
        except ClientError:
            pass
        else:
            assert (*center, radius_m) == (float(words[0]), float(words[1]), 1000 * float(words[2]))
            assert abs(center.longitude) <= 180
            assert abs(center.latitude) <= 90
            assert radius_m > 0
            accepted += 1
        text = b",".join(words[:2])
        try:
            place = parse_place(text)
        except ValueError:
            continue
        assert list(place) == list(map(float, text.replace(b",", b" ").split()))
    assert accepted > 5


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_queries_between_changes_agree_with_the_naive_filter(monkeypatch, seed):
    monkeypatch.setattr(segments, "ROWS_MAX", 24)
    monkeypatch.setattr(place_column, "PLACES_AT_ONCE", 7)
    monkeypatch.setattr(index, "DEAD_ROWS_MIN", 2)
    monkeypatch.setattr(effort, "SLICE_NS", 100_000)
    rng, is_json, totals = random.Random(seed), bool(seed % 2), set()
    shards = Shards(naive_places.schema_words(is_json=is_json), 1 + seed // 2)

    def change():
        shards.put(b"%d" % rng.randrange(80), naive_places.draw_document(rng, is_json=is_json))
        rng.choice(shards.indexes).tidy()

    def run_between_changes(works):
        results, waiting = {}, dict(enumerate(works))
        while waiting:
            for place, work in list(waiting.items()):
                try:
                    next(work)
                except StopIteration as end:
                    results[place] = end.value
                    del waiting[place]
            change()
        return list(results.values())

    for _ in range(150):
        change()
    for draw in [naive_places.draw_search, naive_places.draw_aggregation] * 30:
        question = draw(rng)
        expected = question.expected(shards.documents)
        reply = shards.ask(question.command, question.words, run=run_between_changes)
        assert question.understood(reply) == expected, question.words
        totals.add(expected[0])
    assert len(totals) > 10


@pytest.mark.parametrize("is_json", [False, True])
def test_a_single_document_is_checked_as_the_naive_filter_does(is_json):
    rng, verdicts = random.Random(is_json), set()
    definition = Shards(naive_places.schema_words(is_json=is_json)).definition
    for _ in range(60):
        question, document = naive_places.draw_search(rng), naive_places.draw_document(rng, is_json=is_json)
        search, source = parse_search(definition, question.words), encode(document) if is_json else document
        hit = finish(recheck(search, Hit(False, 0.0, b"k", b"", 0.0, ()), source))
        assert (hit is not None) == question.matches(document), (question.words, document)
        verdicts.add(hit is None)
    assert verdicts == {True, False}
