"""Parses the values of GEO fields and the circles of queries, and computes `geodistance`."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Final

from respkv.datatypes.types.geohash import LATITUDE_MAX, LONGITUDE_MAX, POLE, UNITS_M, Place, distance, is_valid
from respkv.errors import ClientError
from respkv.search.arguments import quoted

PLACE_BYTES_MAX: Final = 128
"""The limit on the text of a place, and on each number of a circle."""

_NUMBER: Final = rb"[-+]?(?:\d++\.?\d*+|\.\d++)(?:[eE][-+]?\d++)?"
_number: Final = re.compile(rb"\s*+(?:%b|[-+]?inf(?:inity)?)\s*+" % _NUMBER, re.IGNORECASE).fullmatch
_pair: Final = re.compile(rb"\s*+(%b)(?:\s*+,\s*+|\s++)(%b)\s*+" % (_NUMBER, _NUMBER)).fullmatch


def parse_place(text: bytes) -> Place:
    """Parse the value of a GEO field. Raises ValueError, also near the poles, where Redis indexes no place."""
    place = _place_or_none(text)
    if place is None:
        raise ValueError(f"Invalid geo string: expected `longitude,latitude` in at most {PLACE_BYTES_MAX} bytes")
    if not is_valid(place):
        raise ValueError(
            f"Invalid geo coordinates: the longitude is limited to +/-{LONGITUDE_MAX:.0f}, "
            f"and the latitude to +/-{LATITUDE_MAX}"
        )
    return place


def parse_circle(words: Sequence[bytes]) -> tuple[Place, float]:
    """Parse `longitude latitude radius unit`. Returns the center, and the radius in metres."""
    longitude, latitude, radius, unit = words
    unit_m = UNITS_M.get(unit[:3].upper())
    if unit_m is None:
        raise ClientError(f"Invalid GeoFilter unit: {quoted(unit)} is not m, km, mi or ft")
    center = Place(_number_or_nan(longitude), _number_or_nan(latitude))
    if not _is_on_earth(center):
        raise ClientError(
            f"Invalid GeoFilter lat/lon: expected a longitude from -180 to 180 and then a latitude from -90 to 90, "
            f"but got {quoted(longitude)} and {quoted(latitude)}"
        )
    radius_m = _number_or_nan(radius) * unit_m
    if not radius_m > 0:
        raise ClientError(f"Invalid GeoFilter radius: {quoted(radius)} is not a number above 0")
    return center, radius_m


def geodistance(*values: object) -> float | None:
    """Return the metres between two places, rounded to centimetres. Each place is one text or two numbers.

    The result is None if a value is missing, and NaN if the values are not two places.
    """
    if None in values:
        return None
    places: list[Place] = []
    rest = list(values)
    while rest:
        value = rest.pop(0)
        place = _place_or_none(value) if isinstance(value, bytes) else None
        if place is None and rest:
            place = Place(_number_or_nan(value), _number_or_nan(rest.pop(0)))
        if place is None or not _is_on_earth(place):
            return math.nan
        places.append(place)
    return math.floor(distance(*places) * 100 + 0.5) / 100 if len(places) == 2 else math.nan


def _place_or_none(text: bytes) -> Place | None:
    found = _pair(text) if len(text) <= PLACE_BYTES_MAX else None
    return Place(float(found[1]), float(found[2])) if found else None


def _number_or_nan(value: object) -> float:
    if isinstance(value, bytes) and len(value) <= PLACE_BYTES_MAX and _number(value):
        return float(value)
    return value if isinstance(value, float) else math.nan


def _is_on_earth(place: Place) -> bool:
    return abs(place.longitude) <= LONGITUDE_MAX and abs(place.latitude) <= POLE
