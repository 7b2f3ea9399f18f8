"""Tests of the ring: all nodes compute the same one, it survives encoding, and invalid ones are refused."""

from __future__ import annotations

import random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.errors import ConfigurationError
from respkv.placement import next_ring
from respkv.placement.decoding import decode_ring, format_of_file
from respkv.placement.next_ring import first_ring, unfounded_ring
from respkv.placement.ring import BOTH, COPY, Member, Ring
from tests.support.addresses import node_id_at

MEMBERS = [Member(node_id_at("127.0.0.1", 17001 + number), f"zone-{number % 2}") for number in range(5)]


def test_format_2_has_the_nine_fields_that_earlier_releases_read_and_a_mark_stays_in_the_file() -> None:
    ring = first_ring(MEMBERS, ring_size=16)
    following = next_ring.with_format(ring, 3)
    files = [ring.marked(2), ring.marked(3), following.marked(3)]
    assert [(len(msgspec.msgpack.decode(data)), format_of_file(data)) for data in files] == [(9, 2), (11, 3), (10, 3)]
    assert [decode_ring(data).encoded for data in files] == [ring.encoded, ring.encoded, following.encoded]
    assert next_ring.without(decode_ring(following.encoded), [MEMBERS[0].node]).format == 3
    with pytest.raises(msgspec.DecodeError, match="ring of format 99"):
        decode_ring(next_ring.with_format(ring, 99).encoded)


def test_only_equal_rings_have_the_same_digest() -> None:
    ring = first_ring(MEMBERS, ring_size=256)
    shuffled = random.Random(5).sample(MEMBERS, k=5)
    assert first_ring(shuffled, ring_size=256) == ring
    others = [
        first_ring(MEMBERS[:4], ring_size=256),
        first_ring(MEMBERS, ring_size=512),
        first_ring([Member(member.node) for member in MEMBERS], ring_size=256),
        msgspec.structs.replace(ring, epoch=2),
        msgspec.structs.replace(ring, sets=ring.sets[::-1]),
    ]
    assert len({other.encoded for other in (ring, *others)}) == 6


def test_the_log_says_what_is_different_in_a_new_ring() -> None:
    first = first_ring(MEMBERS[:4], ring_size=16)
    names = [member.node[:8] for member in MEMBERS]
    grown = next_ring.with_members(first, [*first.members, MEMBERS[4]])
    assert grown.news(first) == f"{names[4]} joins"
    leaving = next_ring.with_weights(grown, {MEMBERS[4].node: 0})
    assert leaving.news(grown) == f"{names[4]} is to leave"
    assert grown.news(leaving) == f"{names[4]} is to stay"
    assert first.news(leaving) == f"{names[4]} is forgotten"
    moved = next_ring.with_members(first, [*first.members[:3], msgspec.structs.replace(first.members[3], zone="else")])
    assert moved.news(first) == f"{first.members[3].node[:8]} is in another zone (see respkv rebalance)"
    moving = next_ring.moving_to(first, [replicas[:2] for replicas in first.sets])
    assert moving.news(first) == "data is copied"
    assert next_ring.at_stage(moving, BOTH).news(moving) == "new copies are compared"
    assert next_ring.at_stage(moving, BOTH + 1).news(moving) == "no data moves any more"


def test_invalid_founding_members_are_refused() -> None:
    with pytest.raises(ConfigurationError, match="same id"):
        first_ring([*MEMBERS, Member(MEMBERS[0].node, "elsewhere")], ring_size=256)
    with pytest.raises(ConfigurationError, match="ring-size 16 is smaller"):
        first_ring([Member(node_id_at("127.0.0.1", number)) for number in range(17)], ring_size=16)


@pytest.mark.slow
def test_a_preference_list_has_the_replicas_and_then_the_owners_of_the_next_partitions() -> None:
    ring = first_ring(MEMBERS, ring_size=256)
    for partition in range(256):
        preference = ring.preference_list(partition)
        owners = [ring.names(ring.sets[(partition + step) % 256])[0] for step in range(1, 256)]
        assert preference == tuple(dict.fromkeys([*ring.placements[partition].stored, *owners]))
        assert len(preference) == 5


def test_a_partition_moves_in_stages() -> None:
    a, b, c, d = (member.node for member in sorted(MEMBERS)[:4])
    members = [Member(node) for node in (a, b, c, d)]
    steady = Ring(1, bytes(16), tuple(members), ((0, 1, 2),) * 16)
    moving = next_ring.moving_to(steady, [(0, 1, 3)] + [(0, 1, 2)] * 15)
    assert moving.placements[1] == steady.placements[1] == ((a, b, c), (a, b, c), (a, b, c), (3,), ())
    assert moving.placements[0] == ((a, b, c), (a, b, c), (a, b, c, d), (3,), ())
    both = next_ring.at_stage(moving, 2)
    assert both.placements[0] == ((a, b, c), (a, b, c, d), (a, b, c, d), (3, 3), (c,))
    done = next_ring.at_stage(both, 3)
    assert done.placements[0] == ((a, b, d), (a, b, d), (a, b, d), (3,), ())
    assert [ring.epoch for ring in (moving, both, done)] == [2, 3, 4]
    # The new node votes once it holds something for good.
    assert [d in ring.voters for ring in (moving, both, done)] == [False, False, True]


def test_of_two_nodes_only_the_older_one_votes() -> None:
    ring = first_ring(MEMBERS[:1], ring_size=16)
    both = next_ring.at_stage(
        next_ring.moving_to(next_ring.with_members(ring, [*ring.members, MEMBERS[1]]), [(0, 1)] * 16), 3
    )
    assert both.voters == {MEMBERS[0].node}


def test_members_can_leave_the_list() -> None:
    ring = first_ring(MEMBERS, ring_size=64, replica_count=1)
    gone = ring.members[1]
    emptied = next_ring.at_stage(
        next_ring.moving_to(ring, [tuple(place if place != 1 else 0 for place in replicas) for replicas in ring.sets]),
        3,
    )
    left = next_ring.with_members(emptied, [member for member in ring.members if member != gone], is_due=False)
    assert left.placements == emptied.placements


def test_nodes_that_were_told_to_leave_stay_if_all_others_are_lost() -> None:
    ring = first_ring(MEMBERS, ring_size=16)
    leaving = next_ring.with_members(
        ring, [*ring.members[:3], *(Member(member.node, weight=0) for member in ring.members[3:])]
    )
    recovered = next_ring.without(leaving, [member.node for member in ring.members[:3]])
    assert [member.weight for member in recovered.members] == [0, 0, 0, 1, 1]
    assert decode_ring(recovered.encoded) == recovered


@pytest.mark.slow
@given(st.integers(1, 12), st.sampled_from([16, 64, 1024]), st.integers(1, 2**32 - 1), st.data())
def test_a_ring_survives_encoding_but_not_truncation(
    count: int, ring_size: int, epoch: int, data: st.DataObject
) -> None:
    members = [Member(node_id_at("10.0.0.1", number), f"z{number % 3}") for number in range(count)]
    ring = msgspec.structs.replace(first_ring(members, ring_size=ring_size), epoch=epoch)
    encoded = ring.encoded
    assert decode_ring(encoded) == ring
    with pytest.raises(msgspec.DecodeError):
        decode_ring(encoded[: data.draw(st.integers(0, len(encoded) - 1))])


RING = first_ring(MEMBERS, ring_size=16)
SETS = RING.sets
INVALID = {
    "an epoch that does not fit into a frame": msgspec.structs.replace(RING, epoch=2**32),
    "a founded ring without replicas": msgspec.structs.replace(unfounded_ring(MEMBERS[0], ring_size=16), epoch=1),
    "no partitions": msgspec.structs.replace(RING, sets=()),
    "a size that is no power of two": msgspec.structs.replace(RING, sets=SETS + SETS[:8]),
    "more partitions than slots": msgspec.structs.replace(RING, sets=SETS * 2048),
    "no members": msgspec.structs.replace(RING, members=()),
    "a replica on no member": msgspec.structs.replace(RING, sets=((0, 1, 5), *SETS[1:])),
    "two replicas on one member": msgspec.structs.replace(RING, sets=((0, 1, 1), *SETS[1:])),
    "a member twice": msgspec.structs.replace(RING, members=(RING.members[0], *RING.members)),
    "an invalid node id": msgspec.structs.replace(RING, members=(Member("0" * 39 + "G"), *RING.members)),
    "a change of nothing": msgspec.structs.replace(RING, stage=COPY),
    "a partition that moves twice": msgspec.structs.replace(RING, stage=COPY, moves=((1, (0, 1, 2)), (1, (0, 1, 3)))),
}


@pytest.mark.parametrize("title", INVALID)
def test_an_invalid_ring_is_refused(title: str) -> None:
    with pytest.raises(msgspec.ValidationError):
        decode_ring(INVALID[title].encoded)


@given(st.binary(max_size=200))
def test_random_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(msgspec.DecodeError):
        decode_ring(data)


def test_databases_that_are_placed_during_a_move_are_planned_again() -> None:
    """N fell to 1 while they got three replicas. With N=3 again, database 0 kept a single copy."""
    members = [Member(f"{number:x}" * 40) for number in range(1, 4)]
    ring = first_ring(members, ring_size=16, replica_count=3, format_in_use=3)
    moving = next_ring.moving_to(ring, tuple(replicas[:1] for replicas in ring.sets))
    ended = next_ring.at_stage(next_ring.with_format(moving, 4), BOTH + 1)
    assert ({len(replicas) for replicas in ended.sets}, ended.is_due) == ({1, 3}, True)
