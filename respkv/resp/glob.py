r"""Matches Redis's patterns: ``*`` ``?`` ``[a-z]`` ``[^a-z]`` and ``\x``.

A pattern is split at its stars into segments of fixed length. The first and the last segment must match at the ends of
the text. Each segment in between takes the first place where it matches, because a later place is never better. One
pass over the text finds it, with `bytes.find` or with the shift-and algorithm. So no pattern takes exponential time, as
regular expressions can.
"""

from __future__ import annotations

from functools import lru_cache

from respkv.errors import ClientError
from respkv.pulse import BYTES_PER_STEP, PULSE

PATTERN_BYTES_MAX = 4096
PATTERNS_KEPT = 1000
"""How many patterns are kept in the form in which they match. A message is compared with all patterns that have
subscribers."""

_ANY = frozenset(range(256))
_SINGLE = tuple(frozenset((byte,)) for byte in range(256))


class _Classes:
    """A segment that allows several bytes at some places."""

    __slots__ = ("_goal", "_masks", "_places")

    def __init__(self, places: list[frozenset[int]]) -> None:
        """For each byte value, compute a bit mask of the places in the pattern that accept it."""
        self._places = places
        self._goal = 1 << len(places) - 1
        masks = [0] * 256
        usual = 0
        for place, allowed in enumerate(places):
            # Go through the allowed bytes or through the others, whichever are fewer.
            few = allowed
            if len(allowed) > 128:
                few = _ANY - allowed
                usual |= 1 << place
            for byte in few:
                masks[byte] |= 1 << place
        self._masks = [mask ^ usual for mask in masks]

    def __len__(self) -> int:
        return len(self._places)

    def fits(self, text: bytes, position: int) -> bool:
        """Return whether the segment matches at this place. The text must be long enough."""
        return all(text[place] in allowed for place, allowed in enumerate(self._places, position))

    def find(self, text: bytes, position: int, *, end: int) -> int:
        """Return the first place between `position` and `end` where the segment matches, or -1."""
        masks, goal = self._masks, self._goal
        # Bit i is set if the last i + 1 bytes match the first i + 1 places.
        state = 0
        for place in range(position, end):
            PULSE.step()
            state = (state << 1 | 1) & masks[text[place]]
            if state & goal:
                return place + 1 - len(self._places)
        return -1


Segment = bytes | _Classes


def matches(pattern: bytes, text: bytes) -> bool:
    """Return whether the pattern matches the whole text. Raises ClientError if the pattern is too long."""
    PULSE.announce_bytes(len(pattern) + len(text) + BYTES_PER_STEP)
    if pattern == b"*":
        return True
    if len(pattern) > PATTERN_BYTES_MAX:
        raise ClientError(f"pattern is longer than {PATTERN_BYTES_MAX} bytes")
    if not text:
        # Like in Redis, `*` matches the empty string, but `**` does not.
        return not pattern
    segments = _segments(pattern)
    first, last = segments[0], segments[-1]
    if len(segments) == 1:
        return len(text) == len(first) and _fits(first, text, 0)
    position, end = len(first), len(text) - len(last)
    if position > end or not _fits(first, text, 0) or not _fits(last, text, end):
        return False
    for segment in segments[1:-1]:
        found = (
            text.find(segment, position, end) if isinstance(segment, bytes) else segment.find(text, position, end=end)
        )
        if found < 0:
            return False
        position = found + len(segment)
    return True


def matches_all_behind(pattern: bytes, prefix: bytes) -> bool:
    """Return whether the pattern ends with a star, and so matches every text that begins with a prefix it matches."""
    segments = _segments(pattern)
    return len(segments) > 1 and not len(segments[-1]) and matches(pattern, prefix)


def longest_literal(pattern: bytes) -> bytes:
    """Return bytes that each matching text contains. Looking for them is faster than `matches`."""
    longest = b""
    for segment in _segments(pattern):
        if isinstance(segment, bytes) and len(segment) > len(longest):
            longest = segment
    return longest


def literal_ending(pattern: bytes) -> bytes:
    """Return bytes with which each matching text ends."""
    last = _segments(pattern)[-1]
    return last if isinstance(last, bytes) else b""


def _fits(segment: Segment, text: bytes, position: int) -> bool:
    """Return whether the segment matches at this place. The text must be long enough."""
    return text.startswith(segment, position) if isinstance(segment, bytes) else segment.fits(text, position)


@lru_cache(maxsize=PATTERNS_KEPT)
def _segments(pattern: bytes) -> tuple[Segment, ...]:
    """Split the pattern at its stars. The result has one segment more than there are stars."""
    segments: list[Segment] = []
    places: list[frozenset[int]] = []
    position = 0
    while position < len(pattern):
        byte = pattern[position]
        if byte == ord("*"):
            segments.append(_segment(places))
            places = []
        elif byte == ord("?"):
            places.append(_ANY)
        elif byte == ord("["):
            allowed, position = _read_class(pattern, position + 1)
            places.append(allowed)
        else:
            if byte == ord("\\") and position + 1 < len(pattern):
                position += 1
            places.append(_SINGLE[pattern[position]])
        position += 1
    segments.append(_segment(places))
    return tuple(segments)


def _segment(places: list[frozenset[int]]) -> Segment:
    """Return plain bytes if each place allows only one."""
    if all(len(allowed) == 1 for allowed in places):
        return bytes(byte for allowed in places for byte in allowed)
    return _Classes(places)


def _read_class(pattern: bytes, position: int) -> tuple[frozenset[int], int]:
    """Return the bytes that a class allows, and the position of its `]`, which the end of the pattern may lack.

    Like in Redis, `[]` allows nothing, `[^]` allows everything, and `[z-a]` is `[a-z]`.
    """
    inverted = pattern[position : position + 1] == b"^"
    if inverted:
        position += 1
    allowed: set[int] = set()
    while position < len(pattern) and pattern[position] != ord("]"):
        left = right = pattern[position]
        if left == ord("\\") and position + 1 < len(pattern):
            position += 1
            left = right = pattern[position]
        elif position + 2 < len(pattern) and pattern[position + 1] == ord("-"):
            position += 2
            right = pattern[position]
        allowed.update(range(min(left, right), max(left, right) + 1))
        position += 1
    return _ANY - allowed if inverted else frozenset(allowed), position
