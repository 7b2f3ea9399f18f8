"""The longest common subsequence, compared with a table of all pairs of characters."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.datatypes.types.subsequences import common_length, common_matches

text = st.text("abcd", max_size=15).map(str.encode)


@given(left=text, right=text)
def test_the_matches_are_those_of_the_table(left: bytes, right: bytes) -> None:
    table = [[0] * (len(right) + 1) for _ in range(len(left) + 1)]
    for row, one in enumerate(left):
        for column, other in enumerate(right):
            table[row + 1][column + 1] = (
                table[row][column] + 1 if one == other else max(table[row][column + 1], table[row + 1][column])
            )
    pairs = []
    row, column = len(left), len(right)
    while row and column:
        if left[row - 1] == right[column - 1]:
            row, column = row - 1, column - 1
            pairs.append((row, column))
        elif table[row - 1][column] > table[row][column - 1]:
            row -= 1
        else:
            column -= 1
    found = [
        (match.left + place, match.right + place)
        for match in common_matches(left, right)
        for place in reversed(range(match.length))
    ]
    assert found == pairs
    assert common_length(left, right) == table[-1][-1]
