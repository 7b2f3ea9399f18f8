"""Geospatial positions as scores of a sorted set, and the ranges of scores that a search must read.

A score has 52 bits: 26 for the longitude and 26 for the latitude, interleaved. Each further pair of bits halves the
sides of a grid *cell*, so the positions inside one cell have adjacent scores. All calculations follow Redis digit by
digit, because replies show the results.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from respkv.pulse import PULSE

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
POLE: Final = 90.0
_STEPS: Final = 26
_SCORE_END: Final = 1 << 2 * _STEPS
EARTH_RADIUS_M: Final = 6372797.560856
UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_EARTH_HALF_M: Final = 20037726.37
"""Half of the equator, in the projection that the cells come from."""
_RADIAN: Final = math.pi / 180.0
_MARGIN: Final = 1e-6
"""A margin in degrees that allows for rounding errors."""
_ROW_BITS: Final = 0x15_5555_5555_5555
_COLUMN_BITS: Final = _ROW_BITS << 1
_NEIGHBOURS: Final = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
"""The offsets of the columns and rows of a cell and its neighbours, in the order in which Redis reads them."""
_ALPHABET: Final = "0123456789bcdefghjkmnpqrstuvwxyz"


class Place(NamedTuple):
    """A geographic position in degrees."""

    longitude: float
    latitude: float


_Point = tuple[float, float]
"""A longitude and a latitude. Unlike a `Place`, it needs no allocation in compiled code."""
Found = tuple[float, float, bytes]
"""A member inside an area: its distance from the center in metres, its score and its name."""


def is_valid(place: Place) -> bool:
    """Return whether a position can be stored. Positions near the poles cannot."""
    return abs(place.longitude) <= LONGITUDE_MAX and abs(place.latitude) <= LATITUDE_MAX


def encode(place: Place) -> int:
    """Return the score of a place."""
    return _bits_at((place.longitude, place.latitude), LATITUDE_MAX)


def decode(score: float) -> Place:
    """Return the middle of the smallest cell, which is less than a metre from the place that was stored."""
    longitude, latitude = _middle_of(score)
    return Place(longitude, latitude)


def _middle_of(score: float) -> _Point:
    if not 0 <= score < _SCORE_END:
        # Only a place on the very edge of the map has such a score, or ZADD has written it.
        bits = _SCORE_END * 4 - 1 if score >= _SCORE_END * 4 else int(max(0.0, score))
    else:
        bits = int(score)
    west, south, east, north = _borders(_squeezed(bits >> 1), _squeezed(bits), _STEPS)
    longitude, latitude = (west + east) / 2, (south + north) / 2
    if bits >= _SCORE_END:
        return min(longitude, LONGITUDE_MAX), min(latitude, LATITUDE_MAX)
    return longitude, latitude


def geohash(place: Place) -> str:
    """Return the standard geohash string (geohash.org) of a position. Its last character carries no information."""
    bits = _bits_at((place.longitude, place.latitude), POLE)
    return "".join([_ALPHABET[bits >> shift & 31] for shift in range(47, -1, -5)]) + "0"


def distance(one: Place, other: Place) -> float:
    """Return the distance in metres along the surface of a sphere."""
    return _distance((one.longitude, one.latitude), (other.longitude, other.latitude))


def _distance(one: _Point, other: _Point) -> float:
    half = math.sin((other[0] * _RADIAN - one[0] * _RADIAN) / 2)
    south, north = one[1] * _RADIAN, other[1] * _RADIAN
    if not half:
        return EARTH_RADIUS_M * abs(north - south)
    height = math.sin((north - south) / 2)
    share = height * height + math.cos(south) * math.cos(north) * half * half
    # Between opposite ends of the earth, rounding can make it greater than 1.
    return 2.0 * EARTH_RADIUS_M * math.asin(min(math.sqrt(share), 1.0))


def _bits_at(point: _Point, latitude_max: float) -> int:
    column, row = _column_and_row(point, _STEPS, latitude_max)
    return _interleaved(column, row)


def _column_and_row(point: _Point, steps: int, latitude_max: float) -> tuple[int, int]:
    """Return the column and the row of the cell that contains a place.

    Each side of the map has been halved `steps` times.
    """
    column = (point[0] + LONGITUDE_MAX) / (2 * LONGITUDE_MAX)
    row = (point[1] + latitude_max) / (2 * latitude_max)
    return int(column * (1 << steps)), int(row * (1 << steps))


def _interleaved(column: int, row: int) -> int:
    return _spread(column) << 1 | _spread(row)


def _spread(bits: int) -> int:
    """Move each bit of a column or a row to twice its position."""
    bits = (bits | bits << 16) & 0x00_FFFF_0000_FFFF
    bits = (bits | bits << 8) & 0xFF_00FF_00FF_00FF
    bits = (bits | bits << 4) & 0x0F_0F0F_0F0F_0F0F
    bits = (bits | bits << 2) & 0x33_3333_3333_3333
    return (bits | bits << 1) & _ROW_BITS


def _squeezed(bits: int) -> int:
    """Undo `_spread`. The bits at odd positions are ignored."""
    bits &= _ROW_BITS
    bits = (bits | bits >> 1) & 0x33_3333_3333_3333
    bits = (bits | bits >> 2) & 0x0F_0F0F_0F0F_0F0F
    bits = (bits | bits >> 4) & 0xFF_00FF_00FF_00FF
    bits = (bits | bits >> 8) & 0x00_FFFF_0000_FFFF
    return (bits | bits >> 16) & 0xFFFF_FFFF


def _borders(column: int, row: int, steps: int) -> tuple[float, float, float, float]:
    """Return the western, southern, eastern and northern border of a cell."""
    count, width, height = 1 << steps, 2 * LONGITUDE_MAX, 2 * LATITUDE_MAX
    return (
        -LONGITUDE_MAX + column / count * width,
        -LATITUDE_MAX + row / count * height,
        -LONGITUDE_MAX + (column + 1) / count * width,
        -LATITUDE_MAX + (row + 1) / count * height,
    )


class Window:
    """The first and last columns and rows of a part of the map, each with its bits where a score has them.

    Spreading the bits of numbers keeps their order, so a score can be compared without decoding it.
    """

    def __init__(self, *, west: int, south: int, east: int, north: int) -> None:
        self._west, self._south, self._east, self._north = west, south, east, north

    def select(self, members: list[tuple[float, bytes]]) -> list[tuple[float, bytes]]:
        """Return the scores and names that are inside. The scores must be from the ranges of `Area.scores`."""
        PULSE.announce(len(members))
        west, south, east, north = self._west, self._south, self._east, self._north
        return [
            member
            for member in members
            if west <= (bits := int(member[0])) & _COLUMN_BITS <= east and south <= bits & _ROW_BITS <= north
        ]


class Area:
    """A circle or a box around a position. For a circle, both half sizes are the radius."""

    def __init__(self, center: Place, half_width_m: float, half_height_m: float, *, is_box: bool) -> None:
        self.center, self.is_box = center, is_box
        self.half_width_m, self.half_height_m = half_width_m, half_height_m
        self._point: _Point = (center.longitude, center.latitude)

    def reach_m(self) -> float:
        """Return how far the area reaches from its center."""
        return math.hypot(self.half_width_m, self.half_height_m) if self.is_box else self.half_width_m

    def circle(self, radius_m: float) -> Area:
        return Area(self.center, radius_m, radius_m, is_box=False)

    def distance_to(self, place: Place) -> float | None:
        """Return how far a place is from the center, or None if it is outside."""
        return self._distance_to((place.longitude, place.latitude))

    def _distance_to(self, point: _Point) -> float | None:
        center = self._point
        if self.is_box:
            latitude_m = EARTH_RADIUS_M * abs(center[1] * _RADIAN - point[1] * _RADIAN)
            if latitude_m > self.half_height_m or _distance(point, (center[0], point[1])) > self.half_width_m:
                return None
            return _distance(center, point)
        found = _distance(center, point)
        return found if found <= self.half_width_m else None

    def select(self, members: list[tuple[float, bytes]]) -> list[Found]:
        """Return those of some scores and names that are inside."""
        found: list[Found] = []
        for score, name in members:
            PULSE.step()
            distance_m = self._distance_to(_middle_of(score))
            if distance_m is not None:
                found.append((distance_m, score, name))
        return found

    def scores(self) -> list[tuple[int, int]]:
        """Return the score ranges [start, end) that cover the area: the ranges of one cell and of its neighbours."""
        west, south, east, north = self._bounds()
        steps = self._steps()
        column, row = _column_and_row(self._point, steps, LATITUDE_MAX)
        count = 1 << steps
        is_covered = (
            _borders(column, (row + 1) % count, steps)[3] >= north
            and _borders(column, (row - 1) % count, steps)[1] <= south
            and _borders((column + 1) % count, row, steps)[2] >= east
            and _borders((column - 1) % count, row, steps)[0] <= west
        )
        if steps > 1 and not is_covered:
            steps -= 1
            column, row = _column_and_row(self._point, steps, LATITUDE_MAX)
            count = 1 << steps
        borders = _borders(column, row, steps)
        found: list[int] = []
        for x, y in _NEIGHBOURS:
            is_aside = (x < 0 and borders[0] < west) or (x > 0 and borders[2] > east)
            if steps == 1 or not (is_aside or (y < 0 and borders[1] < south) or (y > 0 and borders[3] > north)):
                found.append(_interleaved((column + x) % count if x else column, (row + y) % count if y else row))
        shift = 2 * (_STEPS - steps)
        # On the largest cells, the neighbours on both sides are the same.
        return [(cell << shift, cell + 1 << shift) for cell in dict.fromkeys(found)]

    def quarters(self, low: int, high: int) -> list[tuple[int, int]]:
        """Divide the range of a cell into its quarters, and return those that touch the area."""
        width, height = self._half_sizes()
        size = (high - low) >> 2
        steps = _STEPS - (size.bit_length() >> 1)
        found: list[tuple[int, int]] = []
        for cell in range(low // size, high // size):
            west, south, east, north = _borders(_squeezed(cell >> 1), _squeezed(cell), steps)
            # The shortest way to the middle of the cell may cross the antimeridian.
            aside = abs((west + east) / 2 - self.center.longitude)
            above = abs((south + north) / 2 - self.center.latitude)
            if (
                min(aside, 360 - aside) <= width + (east - west) / 2 + _MARGIN
                and above <= height + (north - south) / 2 + _MARGIN
            ):
                found.append((cell * size, (cell + 1) * size))
        return found

    def window(self) -> Window:
        """Return a range of columns and rows that contains the area."""
        width, height = self._half_sizes()
        longitude, latitude = self._point
        west, east = longitude - width - _MARGIN, longitude + width + _MARGIN
        south, north = latitude - height - _MARGIN, latitude + height + _MARGIN
        low = _bits_at((max(west, -LONGITUDE_MAX), max(south, -LATITUDE_MAX)), LATITUDE_MAX)
        high = _bits_at((min(east, LONGITUDE_MAX), min(north, LATITUDE_MAX)), LATITUDE_MAX)
        # The area may continue beyond the antimeridian, and scores beyond the edges of the map count as on them.
        is_around = west <= -LONGITUDE_MAX or east >= LONGITUDE_MAX
        return Window(
            west=0 if is_around else low & _COLUMN_BITS,
            south=low & _ROW_BITS,
            east=_COLUMN_BITS if is_around else high & _COLUMN_BITS,
            north=_ROW_BITS if north >= LATITUDE_MAX else high & _ROW_BITS,
        )

    def _half_sizes(self) -> tuple[float, float]:
        """Return by how many degrees of longitude and of latitude a place in the area can differ from the center."""
        height = self.half_height_m / EARTH_RADIUS_M / _RADIAN
        farthest = abs(self.center.latitude) + height
        half_width = min(self.half_width_m / EARTH_RADIUS_M / 2, math.pi / 2)
        share = math.sin(half_width) / math.cos(farthest * _RADIAN) if farthest < POLE else 1.0
        return 2 * math.asin(min(share, 1.0)) / _RADIAN, height

    def _steps(self) -> int:
        """Return how often to halve the map, so that a cell and its neighbours should cover the area."""
        reach_m = self.reach_m()
        if not reach_m:
            return _STEPS
        steps = -1
        while reach_m < _EARTH_HALF_M:
            reach_m *= 2
            steps += 1
        # Cells are narrower near the poles.
        steps -= (abs(self.center.latitude) > 66) + (abs(self.center.latitude) > 80)
        return max(1, min(steps, _STEPS))

    def _bounds(self) -> tuple[float, float, float, float]:
        """Return the western, southern, eastern and northern end of the area."""
        longitude, latitude = self._point
        height = self.half_height_m / EARTH_RADIUS_M / _RADIAN
        # The side that is nearer to the pole spans more degrees.
        widest = latitude - height if latitude < 0 else latitude + height
        width = self.half_width_m / EARTH_RADIUS_M / math.cos(widest * _RADIAN) / _RADIAN
        return longitude - width, latitude - height, longitude + width, latitude + height
