"""What nodes write about collections is accepted, and what is damaged on its way does no harm."""

from __future__ import annotations

import random
from itertools import product

import msgspec
import pytest

from respkv.datatypes import validity
from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import read_body, take_body
from respkv.datatypes.packed import incremented, is_counter
from respkv.datatypes.types.consumer_groups import groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID
from respkv.datatypes.types.lists import List, between
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.datatypes.types.streams import Stream
from respkv.datatypes.validity import is_answer, is_well_formed
from respkv.versions.records import SET, identity, pack_stamp
from tests.support.histories import History

pytestmark = pytest.mark.usefixtures("small_sections")


def use(record: bytes) -> None:
    """Do with a record what a node does."""
    copy = Collection(CausalContext())
    copy.merge(open_record(record))
    for part in copy.parts.values():
        if isinstance(part, SortedSet):
            part.ranking()
        elif isinstance(part, List):
            part.slice(0, len(part.cells))
        elif isinstance(part, Stream):
            part.entries(FIRST_ID, LAST_ID)
            for group in groups_of(part):
                group.lag()
                assert None not in [*group.pending(), *group.consumers()]
        else:
            assert None not in map(part.get, part.cells)
    copy.collapse(frozenset())
    merge(copy.pack(), record)


def damaged(record: bytes, rng: random.Random) -> bytes:
    place = rng.randrange(17, len(record))
    match rng.randrange(3):
        case 0:
            return record[:place] + bytes([rng.randrange(256)]) + record[place + 1 :]
        case 1:
            return record[:place] + record[place + rng.choice((1, 8, 16)) :]
        case _:
            return record[:place] + rng.choice((b"\0", b"\x90", b"\xff" * 8, record[:16])) + record[place:]


def test_place_without_a_gap_before_it_does_not_stop_a_node() -> None:
    assert between(b"", bytes(8))
    assert between(b"place", b"place" + bytes(8))


def test_delta_that_ends_before_it_begins_is_refused() -> None:
    made = incremented(b"", b"", pack_stamp(1 << 40) + b"actor--1", amount=1, result=1)
    assert made is not None
    assert is_well_formed(made)
    assert not is_answer(identity(made[:76] + made[84:92] + made[84:]))


def test_both_ways_to_merge_agree_on_every_list_of_overwritten_versions_that_is_accepted() -> None:
    """Damaging single bytes never gave a second list, or a list behind another removal."""
    leader = Collection(CausalContext())
    versions = [pack_stamp((1 << 40) + number) + b"actor--1" for number in range(4)]
    deltas: list[bytes] = []
    for first in (0, 2):
        leader.part(SET, versions[first]).put(b"a", b"")
        leader.part(SET, versions[first + 1]).put(b"b", b"")
        deltas += leader.take_deltas()
    before, delta = deltas
    cells, gone = read_body(delta)
    assert gone == [(-SET, b"", versions[0] + versions[1])]
    short = [
        (-SET, b"", listed)
        for listed in (*versions[:2], bytes(8) + b"actor--1", bytes(16) + versions[1], versions[0] * 3)
    ]
    accepted = 0
    for removals in product([*gone, *short, (SET, b"a", versions[2]), (SET, b"b", versions[1])], repeat=2):
        record = identity(delta) + msgspec.msgpack.encode((cells, removals))
        if is_well_formed(record):
            accepted += 1
            quick, general = open_record(before), open_record(before)
            quick.merge_record(record)
            general.merge(open_record(record))
            assert dict(quick.parts[SET].cells.items()) == dict(general.parts[SET].cells.items()), removals
    assert accepted == 14


@pytest.mark.slow
def test_quick_check_of_counters_accepts_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, record = random.Random(1), b""
    accepted: list[bytes] = []
    for number in range(1, 4000):
        made = incremented(
            record,
            record[92:],
            pack_stamp((1 << 40) + number) + b"actor--1",
            amount=rng.choice((1, -1, 25)),
            result=number,
        )
        assert made is not None
        record = made
        assert is_counter(record)
        accepted += filter(is_counter, [damaged(record, rng), *(record[:length] for length in range(95, 145))])
    assert len(accepted) > 500
    monkeypatch.setattr(validity, "is_counter", lambda _: False)
    assert [record for record in accepted if not is_well_formed(record)] == []


@pytest.mark.slow
def test_records_of_nodes_are_accepted_and_damaged_ones_do_no_harm() -> None:
    refused = 0
    for seed in range(100):
        history = History(random.Random(seed))
        history.play()
        for record in filter(None, history.copies + history.messages):
            assert is_well_formed(record), (seed, record)
            assert is_answer(identity(record)), (seed, record)
            harmed = damaged(record, history.rng)
            if is_well_formed(harmed):
                use(harmed)
            else:
                refused += 1
    assert refused > 500


def test_a_body_that_was_checked_is_handed_out_once() -> None:
    """Whoever opens the record again would otherwise share the cells with the first one, who changes them."""
    one, other = (
        incremented(b"", b"", bytes(7) + bytes((stamp,)) + bytes(8), amount=1, result=stamp) or b"" for stamp in (5, 6)
    )
    read_body(one)
    expected = read_body(other)
    first, second = take_body(other), take_body(other)
    assert first[0] is expected[0]
    assert second == first != take_body(one)
    assert second[0] is not first[0]
