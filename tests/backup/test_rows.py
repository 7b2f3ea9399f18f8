"""The merge of sorted runs, against a dictionary."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.backup.rows import merge_records, merge_runs, pack_block, unpack_block
from respkv.versions import records

DROPPED = 0
STAMPS_BY_NAME = st.dictionaries(st.binary(min_size=1, max_size=1), st.integers(DROPPED, 4))


def record_of(stamp):
    return b"" if stamp == DROPPED else records.string(b"%d" % stamp, stamp=stamp, actor=bytes(8), expire_at_ms=None)


def blocks_of(stamps, size):
    for start in range(0, len(stamps), size):
        names = sorted(stamps)[start : start + size]
        yield unpack_block(pack_block((names, [record_of(stamps[name]) for name in names])))


@given(st.lists(st.tuples(STAMPS_BY_NAME, st.integers(1, 4)), max_size=4))
def test_the_newest_record_since_the_last_drop_wins_however_the_runs_are_divided(runs):
    expected = {}
    for stamps, _ in runs:
        expected |= {name: stamp and max(stamp, expected.get(name, DROPPED)) for name, stamp in stamps.items()}
    blocks = merge_runs([blocks_of(*run) for run in runs], merge_records)
    merged = [row for block in blocks for row in zip(*block, strict=True)]
    assert merged == [(name, record_of(stamp)) for name, stamp in sorted(expected.items()) if stamp != DROPPED]
