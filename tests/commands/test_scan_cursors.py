"""Scan cursors survive Lua's `tostring`, and those of earlier releases keep their meaning."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from respkv.commands.shared.cursors import cursor_of, parse_position
from respkv.datatypes.elements.names import CURSOR_BITS
from respkv.formats import SHORT_CURSORS, FixedFeatures
from tests.support.harness import World

BEFORE, AFTER = FixedFeatures(SHORT_CURSORS.format - 1), FixedFeatures(SHORT_CURSORS.format)
positions = st.integers(1, (1 << CURSOR_BITS) - 1) | st.integers(1, 1 << 46)
SCRIPT = """local cursor, found = 0, 0
repeat
    local page = KEYS[1] and redis.call('SSCAN', KEYS[1], tostring(cursor)) or redis.call('SCAN', tostring(cursor))
    cursor, found = tonumber(page[1]), found + #page[2]
until cursor == 0
return found"""


@given(positions)
@example(0x100B)
def test_a_scan_skips_nothing_while_nodes_differ_in_release_or_format(position: int) -> None:
    assert parse_position(b"%d" % position, BEFORE) == position
    long, short = cursor_of(position, BEFORE, start=0), cursor_of(position, AFTER, start=0)
    assert parse_position(b"%d" % long, AFTER) == long
    assert position - 1 <= long <= position
    assert 0 < short < 10**14
    assert parse_position(b"%d" % short, BEFORE) <= position
    assert position - 2048 < parse_position(b"%d" % short, AFTER) <= position


@given(positions, st.integers(2, 5000))
def test_a_scan_advances_among_close_positions(start: int, step: int) -> None:
    start = max(start - step, 0)
    assert start < parse_position(b"%d" % cursor_of(start + step, AFTER, start=start), AFTER) <= start + step


def test_a_script_can_keep_cursors_as_numbers() -> None:
    client, names = World(1).connect(), [f"user:{number}" for number in range(200)]
    client("SELECT", 1)
    client("SADD", "members", *names)
    client("MSET", *[word for name in names for word in (name, 1)])
    assert (client("EVAL", SCRIPT, 1, "members"), client("EVAL", SCRIPT, 0)) == (200, 201)
    cursor, first = client("SCAN", 0, "COUNT", 150)
    assert 1 < len(cursor) <= 14
    assert sorted(first + client("SCAN", cursor, "COUNT", 1000)[1]) == sorted(client("KEYS", "*"))
