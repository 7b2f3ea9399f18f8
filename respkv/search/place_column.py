"""The places of one GEO field in one segment.

Each place is stored as a point on the unit sphere. The straight line between two points grows with their distance along
the surface, so a scan needs no trigonometry, and the poles and the 180th meridian are no special cases.
"""

from __future__ import annotations

import math
from array import array
from typing import Final

import numpy as np

from respkv.datatypes.types.geohash import EARTH_RADIUS_M, Place
from respkv.search.effort import Effort, Sliced
from respkv.search.places import parse_place
from respkv.search.vectors import Rows

PLACES_AT_ONCE = 16_384
_PLACE_BYTES: Final = 32
_PLACE_NS: Final = 15


class PlaceColumn:
    """The three coordinates and the row of each place. A row can have any number of places."""

    __slots__ = ("_axes", "_rows")

    def __init__(self) -> None:
        self._axes = array("d"), array("d"), array("d")
        self._rows = array("q")

    def add(self, row: int, value: bytes | tuple[bytes, ...] | None) -> int:
        """Add the places of a row. Returns the bytes of memory that they use."""
        texts = (value,) if isinstance(value, bytes) else value or ()
        for text in texts:
            for axis, coordinate in zip(self._axes, _point_of(parse_place(text)), strict=True):
                axis.append(coordinate)
            self._rows.append(row)
        return _PLACE_BYTES * len(texts)

    def within(self, center: Place, radius_m: float, effort: Effort) -> Sliced[Rows]:
        """Return the row of each place in a circle, including its edge."""
        angle = radius_m / EARTH_RADIUS_M
        chord = 2 * math.sin(angle / 2) if angle < math.pi else math.inf
        point = _point_of(center)
        found: list[Rows] = [np.zeros(0, np.intp)]
        for start in range(0, len(self._rows), PLACES_AT_ONCE):
            # A slice of an array is a copy, so the column can grow while this generator waits.
            part = slice(start, start + PLACES_AT_ONCE)
            rows = np.frombuffer(self._rows[part], np.int64)
            squares = np.zeros(len(rows))
            for axis, coordinate in zip(self._axes, point, strict=True):
                squares += np.square(np.frombuffer(axis[part]) - coordinate)
            found.append(rows[squares <= chord * chord])
            if effort.spend(20_000 + _PLACE_NS * len(rows)):
                yield
        return np.concatenate(found)


def _point_of(place: Place) -> tuple[float, float, float]:
    longitude, latitude = math.radians(place.longitude), math.radians(place.latitude)
    return math.cos(latitude) * math.cos(longitude), math.cos(latitude) * math.sin(longitude), math.sin(latitude)
