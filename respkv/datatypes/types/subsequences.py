"""The longest common subsequence of two strings, breaking ties between equally long ones as Redis does.

The usual table would take one loop iteration for each pair of characters. Instead, one long integer holds a row of the
table: its bits mark where the length grows by one (Hyyrö, "Bit-parallel LCS-length computation revisited"). There is
one row for each character of the shorter string.
"""

from __future__ import annotations

from typing import NamedTuple


class Match(NamedTuple):
    """A common substring: its offset in each string, and its length."""

    left: int
    right: int
    length: int


def common_length(left: bytes, right: bytes) -> int:
    short, long = sorted((left, right), key=len)
    return _rows(short, _Places(long))[-1].bit_count()


def common_matches(left: bytes, right: bytes) -> list[Match]:
    """Return the longest common subsequence as matches, from the last to the first.

    The search backtracks from the ends of both strings. Where two characters differ, Redis drops the character of the
    left string if that keeps a longer subsequence, and otherwise the character of the right string.
    """
    is_left_short = len(left) <= len(right)
    short, long = (left, right) if is_left_short else (right, left)
    places = _Places(long)
    rows = _rows(short, places)
    matches: list[Match] = []
    row, end = len(short), len(long)
    while row and end:
        # The columns where dropping the short string's last character would shorten the subsequence.
        losing = (rows[row - 1] - rows[row]) & places.all
        # The columns of the long string at which backtracking drops a character of the short string.
        stops = rows[row] if is_left_short else places.all ^ losing
        end = ((stops | places[short[row - 1]]) & ((1 << end) - 1)).bit_length()
        row -= 1
        if end and long[end - 1] == short[row]:
            end -= 1
            _add(matches, Match(row, end, 1) if is_left_short else Match(end, row, 1))
    return matches


def _add(matches: list[Match], match: Match) -> None:
    """Record a one-character match. It extends the last match if it directly precedes that in both strings."""
    if matches and matches[-1][:2] == (match.left + 1, match.right + 1):
        match = Match(match.left, match.right, matches.pop().length + 1)
    matches.append(match)


def _rows(short: bytes, places: _Places) -> list[int]:
    """Return one row for each prefix of `short`. Its bits mark where in the long string the subsequence grows."""
    rows = [0]
    rest = places.all
    for character in short:
        common = rest & places[character]
        rest = ((rest + common) | (rest ^ common)) & places.all
        rows.append(rest ^ places.all)
    return rows


class _Places(dict[int, int]):
    """Maps each character to a bit mask of its positions in a string."""

    def __init__(self, text: bytes) -> None:
        self._reversed = text[::-1]
        self.all = (1 << len(text)) - 1

    def __missing__(self, character: int) -> int:
        table = bytearray(b"0" * 256)
        table[character] = ord("1")
        found = self[character] = int(self._reversed.translate(table) or b"0", 2)
        return found
