"""The few members that are left in a large set are found without passing all that have expired."""

from __future__ import annotations

import pytest

from respkv.datatypes.types.deadlines import Deadlines
from respkv.keyspace import expiring
from respkv.versions.records import SET
from tests.support.beside_redis import decoded
from tests.support.keyspace_alone import Leader

EXPIRED_COUNT = 4000
LEFT = {b"stays", b"remains", b"later"}


def mostly_expired() -> Leader:
    leader = Leader()
    leader("SADD", "s", "stays", "remains")
    leader("SADDEX", "s", "EX", 99, "MEMBERS", 1, "later")
    leader("SADDEX", "s", "PX", 5, "MEMBERS", EXPIRED_COUNT, *range(EXPIRED_COUNT))
    leader.at(leader.turn.wall_ms + 10)
    return leader


@pytest.mark.slow
def test_few_members_are_found_without_looking_at_the_expired_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    leader, time_of, looked_at = mostly_expired(), Deadlines.time_of, []

    def noting(deadlines: Deadlines, name: bytes) -> int:
        looked_at.append(name)
        return time_of(deadlines, name)

    monkeypatch.setattr(Deadlines, "time_of", noting)
    assert {decoded(leader("SRANDMEMBER", "s")) for _ in range(25)} == LEFT
    for words in (("SMEMBERS", "s"), ("SINTER", "s", "s"), ("SRANDMEMBER", "s", 9)):
        assert leader(*words).count(b"$") == len(LEFT)
    assert {decoded(leader("SPOP", "s")) for _ in LEFT} == LEFT
    assert len(looked_at) < EXPIRED_COUNT // 4


@pytest.mark.slow
def test_members_are_found_if_deadlines_mislead_the_search() -> None:
    leader = mostly_expired()
    expiring.write_expiring(leader.db, b"s", SET).persist(b"stays", is_merged=True)
    leader.db.end()
    assert {decoded(leader("SRANDMEMBER", "s")) for _ in range(5)} <= LEFT
    assert set(leader("SMEMBERS", "s").split()[2::2]) == LEFT
    assert {decoded(leader("SPOP", "s")) for _ in LEFT} == LEFT
