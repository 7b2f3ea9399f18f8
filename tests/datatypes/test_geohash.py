"""Places as scores, and the scores that a search looks at."""

from __future__ import annotations

import random

from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.types.geohash import Area, Place, decode, distance, encode, geohash, is_valid

places = st.builds(Place, st.floats(-180, 180), st.floats(-85, 85))


@given(place=places)
def test_a_score_is_less_than_a_metre_away(place: Place) -> None:
    assert distance(place, decode(encode(place))) < 1


def test_a_geohash_is_the_usual_one() -> None:
    assert geohash(decode(encode(Place(13.361389, 38.115556)))) == "sqc8b49rny0"


@given(
    center=places,
    width_km=st.floats(0.1, 10_000),
    height_km=st.floats(0.1, 10_000),
    is_box=st.booleans(),
    seed=st.integers(0, 99),
)
def test_dividing_a_cell_loses_no_place_in_the_area(
    center: Place, width_km: float, height_km: float, *, is_box: bool, seed: int
) -> None:
    area = Area(center, width_km * 1000, (height_km if is_box else width_km) * 1000, is_box=is_box)
    rng = random.Random(seed)
    for _ in range(10):
        score = encode(Place(rng.uniform(-180, 180), rng.uniform(-85, 85)))
        if area.distance_to(decode(score)) is None:
            continue
        low, high = 0, 1 << 52
        while high - low > 1:
            around = [(start, end) for start, end in area.quarters(low, high) if start <= score < end]
            assert len(around) == 1
            low, high = around[0]


@given(place=places)
def test_the_opposite_end_of_the_earth_has_a_distance(place: Place) -> None:
    opposite = Place(place.longitude - 180 if place.longitude > 0 else place.longitude + 180, -place.latitude)
    assert 20_015_000 < distance(place, opposite) < 20_025_000


@given(score=st.floats(allow_nan=False))
def test_every_score_is_a_place(score: float) -> None:
    assert is_valid(decode(score))
