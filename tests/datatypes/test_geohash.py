"""Places as scores, and the scores that a search looks at."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.types.geohash import LATITUDE_MAX, Area, Place, decode, distance, encode, geohash, is_valid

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


@pytest.mark.slow
def test_the_window_loses_no_place_in_the_area() -> None:
    """Each place is exactly on the border of its area. Many are at the edges of the map, or have scores beyond them."""
    rng = random.Random(1)

    def near(degrees: float, limit: float) -> float:
        return max(-limit, min(degrees + rng.uniform(-1, 1) * 10 ** rng.uniform(-6, 2.6), limit))

    left_out_count = 0
    for _ in range(10_000):
        center = Place(near(rng.choice([-180, 0, 13, 180]), 180), near(rng.choice([-85, 0, 52, 85]), LATITUDE_MAX))
        side = rng.choice([center.longitude, center.longitude, -center.longitude])
        score = float(encode(Place(near(side, 180), near(center.latitude, LATITUDE_MAX))))
        score = rng.choice([score] * 8 + [score + 0.5, float(rng.randrange(1 << 54))])
        place, is_box = decode(score), rng.random() < 0.5
        width_m = height_m = distance(center, place)
        if is_box:
            corner = Place(center.longitude, place.latitude)
            width_m, height_m = distance(place, corner), distance(center, corner)
        area = Area(center, width_m, height_m, is_box=is_box)
        assert area.distance_to(place) is not None
        assert area.window().select([(score, b"")]) == [(score, b"")]
        left_out_count += not area.circle(area.reach_m() / 4).window().select([(score, b"")])
    assert left_out_count > 3000


@given(place=places)
def test_the_opposite_end_of_the_earth_has_a_distance(place: Place) -> None:
    opposite = Place(place.longitude - 180 if place.longitude > 0 else place.longitude + 180, -place.latitude)
    assert 20_015_000 < distance(place, opposite) < 20_025_000


@given(score=st.floats(allow_nan=False))
def test_every_score_is_a_place(score: float) -> None:
    assert is_valid(decode(score))
