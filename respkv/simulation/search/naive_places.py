"""Draws documents with places and queries on them, and answers each query by looking at every document.

It is used like `naive_search`, but its schema is always `schema_words`.

Rule: This file imports nothing of `respkv.search`, which it checks. It measures with Vincenty's formula for a sphere,
which neither the index nor `geodistance` uses.
"""

from __future__ import annotations

import math
import random
from collections.abc import Mapping
from typing import Any, Final

from respkv.simulation.search.naive_search import ALL, Answer, Document, Question, Test, Values

Point = tuple[float, float]

_RADIUS_M: Final = 6372797.560856
_METRES: Final = {"m": 1, "km": 1000, "KM": 1000, "mi": 1609.34, "ft": 0.3048}
_REGIONS: Final = ((10.7, 59.9), (180, 0), (-180, -40), (0, 0), (30, 84.9), (-150, 84.9), (100, -84.9))
_UNFIT: Final = ("", "oslo", "10", "1,2,3", "181,0", "0,86", "nan,0", "0,inf")


def schema_words(*, is_json: bool) -> list[bytes]:
    if is_json:
        return b"ON JSON SCHEMA $.p AS p GEO INDEXMISSING $.g AS g TAG".split()
    return b"SCHEMA p GEO SORTABLE INDEXMISSING g TAG".split()


def draw_document(rng: random.Random, *, is_json: bool) -> Document:
    """Draw a document. Some have no place, some in JSON have several, and a few cannot be indexed."""
    document: Document = {"g": rng.choice("xy")}
    if rng.random() < 0.9:
        texts = [
            rng.choice(_UNFIT) if rng.random() < 0.04 else rng.choice((",", " ", ", ")).join(map(str, _draw_point(rng)))
            for _ in range(rng.randint(1, 4))
        ]
        document["p"] = texts if is_json and rng.random() < 0.4 else texts[0]
    return document if is_json else {name.encode(): value.encode() for name, value in document.items()}


def _draw_point(rng: random.Random) -> Point:
    (longitude, latitude), spread = rng.choice(_REGIONS), rng.choice((0, 1e-5, 0.1, 0.1))
    return math.remainder(longitude + rng.uniform(-spread, spread), 360), latitude + rng.uniform(-spread, spread)


def _values(document: Document) -> Values | None:
    """Return the tag and the points of a document, or None if it cannot be indexed."""
    plain = {name.decode(): value.decode() for name, value in document.items()} if b"g" in document else document
    texts = plain.get("p", [])
    texts = texts if isinstance(texts, list) else [texts]
    if any(text in _UNFIT for text in texts):
        return None
    return {"g": [plain["g"]], "p": [tuple(map(float, text.replace(",", " ").split())) for text in texts]}


def _metres(one: Point, other: Point) -> float:
    turn, first, second = map(math.radians, (other[0] - one[0], one[1], other[1]))
    east = math.cos(second) * math.sin(turn)
    north = math.cos(first) * math.sin(second) - math.sin(first) * math.cos(second) * math.cos(turn)
    up = math.sin(first) * math.sin(second) + math.cos(first) * math.cos(second) * math.cos(turn)
    return _RADIUS_M * math.atan2(math.hypot(east, north), up)


def _draw_circle(rng: random.Random) -> tuple[list[str], Test]:
    center = _draw_point(rng) if rng.random() < 0.85 else (rng.uniform(-180, 180), rng.choice((-90, 90)))
    unit = rng.choice(list(_METRES))
    radius_m = rng.choice((1, 1e4, 1e4, 6e5, 1.2e6, 1.5e7, 2e7, 5e7, math.inf)) * rng.uniform(0.8, 1.2)
    words = [str(center[0]), str(center[1]), str(radius_m / _METRES[unit]), unit]
    return words, lambda values: any(_metres(center, point) <= radius_m for point in values["p"])


def _draw_filter(rng: random.Random, parameters: dict[str, str], depth: int) -> tuple[str, Test]:
    choice = rng.random()
    if choice < 0.07:
        return "ismissing(@p)", lambda values: not values["p"]
    if choice < 0.15:
        return "@g:{x}", lambda values: values["g"] == ["x"]
    if not depth or choice < 0.5:
        words, test = _draw_circle(rng)
        for place in rng.sample(range(4), rng.choice((0, 0, 1, 4))):
            name = f"p{len(parameters)}"
            parameters[name], words[place] = words[place], f"${name}"
        return f"@p:[{' '.join(words)}]", test
    text, first = _draw_filter(rng, parameters, depth - 1)
    if choice < 0.65:
        return f"-({text})", lambda values: not first(values)
    other, second = _draw_filter(rng, parameters, depth - 1)
    if choice < 0.8:
        return f"({text} {other})", lambda values: first(values) and second(values)
    return f"({text} | {other})", lambda values: first(values) or second(values)


def _draw_query(rng: random.Random) -> tuple[list[str], Test]:
    parameters = {"unused": "1"}
    text, test = _draw_filter(rng, parameters, 3)
    return [text, "PARAMS", str(2 * len(parameters)), *(word for pair in parameters.items() for word in pair)], test


def draw_search(rng: random.Random) -> Question:
    """Draw an FT.SEARCH for the keys of all hits, perhaps with GEOFILTER."""
    words, test = _draw_query(rng)
    tests = [test]
    while rng.random() < 0.25:
        circle, test = _draw_circle(rng)
        words += ["GEOFILTER", "p", *circle]
        tests.append(test)

    def matches(document: Document) -> bool:
        values = _values(document)
        return values is not None and all(each(values) for each in tests)

    def expected(documents: Mapping[bytes, Document]) -> Answer:
        keys = sorted(key for key, document in documents.items() if matches(document))
        return len(keys), keys

    encoded = [word.encode() for word in (*words, "NOCONTENT", "LIMIT", "0", str(ALL))]
    return Question(b"FT.SEARCH", encoded, expected, lambda reply: (reply[0], sorted(reply[1:])), matches)


def draw_aggregation(rng: random.Random) -> Question:
    """Draw an FT.AGGREGATE that gives the distance of each hit's first place, if it is below a bound."""
    words, test = _draw_query(rng)
    center, most = _draw_point(rng), rng.choice((1e4, 1e7, 1.9e7))
    other = rng.choice(("{},{}", '"{},{}"', "'{} {}'")).format(*center)
    call = rng.choice((f"geodistance(@p, {other})", f"geodistance({other}, @p)"))
    words += rng.choice(("LOAD 1 @__key", "LOAD 2 @__key @p", "LOAD 3 @__key @p @not_indexed")).split()
    words += ["FILTER", f"{call} < {most}", "APPLY", call, "AS", "d"]

    def matches(document: Document) -> bool:
        values = _values(document)
        return values is not None and test(values)

    def expected(documents: Mapping[bytes, Document]) -> Answer:
        points = {key: (_values(each) or {})["p"] for key, each in documents.items() if matches(each)}
        rows = [(key, round(_metres(center, each[0]), 2)) for key, each in sorted(points.items()) if each]
        rows = [row for row in rows if row[1] < most]
        return len(rows), rows

    def understood(reply: list[Any]) -> Answer:
        rows = [dict(zip(flat[::2], flat[1::2], strict=True)) for flat in reply[1:]]
        return reply[0], sorted((row[b"__key"], float(row[b"d"])) for row in rows)

    return Question(b"FT.AGGREGATE", [word.encode() for word in words], expected, understood, matches)
