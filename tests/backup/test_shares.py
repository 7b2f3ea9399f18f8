"""The file of a share."""

from __future__ import annotations

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from respkv.backup import shares
from respkv.backup.cut import summary_of
from respkv.backup.large_rows import LargeRows
from respkv.backup.replay import Place
from respkv.backup.rows import unpack_block
from respkv.config import shared_config
from respkv.errors import DamageError
from respkv.moments.notes import NodeState
from respkv.storage.row_keys import row_key
from tests.simulation.scene import Scene

ROWS = st.dictionaries(st.tuples(st.integers(0, 3), st.binary(max_size=2)), st.binary(min_size=1, max_size=20))


@pytest.fixture(scope="module")
def state():
    cluster = Scene(nodes=1).node(0).cluster
    return NodeState(ring=cluster.ring.encoded, config=shared_config.encode(cluster.config), libraries=[])


def written(state, rows, *, size=100):
    file, named = io.BytesIO(), sorted((row_key(*place), record) for place, record in rows.items())
    blocks = (tuple(map(list, zip(*named[at : at + size], strict=True))) for at in range(0, len(named), size))
    shares.write_share(file, Place(0, state, 7), blocks, LargeRows(io.BytesIO()))
    return file.getvalue()


def read(data):
    """Return the summary of a share, and its rows."""
    summary = summary_of("node", size=len(data), read=lambda pieces: [data[at:][:size] for _, at, size in pieces])
    rows = {}
    for number, partition in summary.partitions.items():
        for offset, size in partition.blocks:
            names, records = unpack_block(data[offset : offset + size])
            rows |= {(number, name[10:]): record for name, record in zip(names, records, strict=True)}
    return summary, rows


@given(ROWS, ROWS, st.integers(1, 5))
@pytest.mark.sources
def test_rows_come_back_and_digests_tell_equal_partitions_however_they_were_divided(state, rows, changes, size):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shares, "SHARE_BLOCK_BYTES", 30)
        one, found = read(written(state, rows, size=size))
    other, changed = read(written(state, rows | changes))
    assert (one.state, one.wall_ms, found, changed) == (state, 7, rows, rows | changes)
    for number, partition in one.partitions.items():
        is_equal = all(rows.get(place) == record for place, record in changes.items() if place[0] == number)
        assert (partition.digest == other.partitions[number].digest) == is_equal


def test_no_damage_gives_other_rows(state):
    rows = {(1, b"key"): b"record" * 50, (2, b"other"): b"record"}
    data = written(state, rows)
    whole = read(data)
    for at in [*range(150), *range(len(data) - 100, len(data))]:
        for damaged in (data[:at], *(data[:at] + bytes((data[at] ^ bit,)) + data[at + 1 :] for bit in (1, 0x80, 0xC0))):
            try:
                assert read(damaged) == whole
            except DamageError:
                continue


def test_a_share_with_a_ring_that_this_release_cannot_read_is_named(state):
    with pytest.raises(DamageError, match="the ring or the config"):
        read(written(replace(state, ring=b"\xc1"), {}))
