"""Sending long values takes time, so their replicas do not count as slow until that time has passed."""

from __future__ import annotations

import pytest

from respkv.transport.bounds import LONG_BYTES_PER_S
from tests.coordinator.lab import Lab, node_id, wire_key

SIZE = LONG_BYTES_PER_S // 4


class LongLab(Lab):
    """A lab for long values. It shows only the beginning of each line."""

    def happened(self, line: str) -> list[str]:
        self.run(line)
        out, self.out = [text[:40].partition("=x")[0] for text in self.out], []
        return out

    def late(self) -> list[str]:
        """Return a list that gets the replicas that are reported as slow."""
        told: list[str] = []
        self.coordinator.deadlines.on_late = lambda peer: told.append(peer[0])
        return told


def test_fallbacks_of_a_long_write_are_asked_later() -> None:
    lab = LongLab(w="3")
    late = lab.late()
    assert lab.happened(f"c1 set k {'x' * SIZE}") == ["log writes k", "-> bc #1 write k"]
    assert lab.happened("wait 100") == []
    assert lab.happened("b ack 1") == []
    due = lab.coordinator.next_due()
    assert lab.turn.now < due < lab.turn.now + 0.25
    assert not late
    assert lab.happened("wait 250") == ["-> d #2 fallback for c k"]
    assert late == ["c"]


def test_a_long_write_does_not_delay_the_fallbacks_of_a_short_one() -> None:
    lab = LongLab(w="3")
    lab.happened(f"c1 set k {'x' * SIZE}")
    lab.happened("c2 set k5 v")
    assert lab.happened("wait 60") != []
    assert lab.happened("b ack 1 ; c ack 1") == ["c1 +OK"]
    lab.happened("wait 300")
    assert lab.coordinator.statistics.speculative_writes_total == 2


def test_a_second_replica_is_asked_later_for_a_long_value() -> None:
    lab = LongLab()
    lab.happened(f"hold k {'x' * SIZE}@5")
    assert lab.happened("c1 get k") == ["-> b #1 compare k"]
    assert lab.happened("wait 100") == []
    assert lab.happened("wait 250") == ["-> c #1 compare k"]


def test_hint_delivery_is_told_of_long_writes_that_may_still_arrive() -> None:
    lab = LongLab(w="3", sloppy="no")
    told = []
    lab.coordinator.writes.on_long_hinted = lambda peer, sequence, pairs: told.append((peer[0], sequence, pairs[0]))
    lab.happened(f"c1 set k {'x' * SIZE}")
    lab.happened("b ack 1")
    lab.happened("wait 1000")
    assert told == [("c", 1, wire_key("k"))]
    lab.happened("c1 set k v")
    lab.happened("wait 1000")
    assert len(told) == 1


def test_an_async_repair_of_a_long_value_is_not_sent_into_a_long_queue() -> None:
    lab = LongLab()
    lab.happened("read-repair async")
    lab.happened(f"hold k {'x' * SIZE}@5")
    lab.turn.backlog[node_id("b")] = SIZE
    assert lab.happened("c1 get k") == ["-> b #1 compare k"]
    assert not [line for line in lab.happened("b records 1 v@4") if "repair" in line]
    del lab.turn.backlog[node_id("b")]
    lab.happened("c1 get k")
    assert "-> c #0 repair k" in lab.happened("c records 2 v@4")


def test_a_blocking_repair_of_a_long_value_may_take_longer() -> None:
    lab = LongLab()
    late = lab.late()
    lab.happened(f"hold k {'x' * SIZE}@5")
    lab.happened("c1 get k")
    assert lab.happened("b records 1 v@4") == ["-> b #2 repair k"]
    assert lab.happened("wait 100") == []
    assert not late
    assert lab.happened("wait 250") == ["-> c #2 repair k"]


@pytest.mark.parametrize(
    "lines",
    [("c1 get k2", "c records 1 v@5", "d records 1 u@4", "d ack 2"), ("hold k u@4", "c1 get k", "b records 1 v@5")],
)
def test_clients_keep_nothing_of_a_value_that_was_repaired(lines: tuple[str, ...]) -> None:
    """Each connection remembers its last read. After a repair it kept the value with it."""
    lab = Lab("abcde", sloppy="no")
    for line in lines:
        lab.run(line)
    assert "c1 $1 v" in lab.out
    batch = lab.connections["c1"].last
    assert (batch.carried_bytes(), batch.repair.readers, batch.repair.mine) == (0, [], [])


def test_clients_keep_nothing_of_a_value_that_a_fallback_took() -> None:
    """Each connection remembers its last write."""
    lab = LongLab()
    lab.happened(f"c1 set k {'x' * SIZE}")
    assert lab.happened("c closes") == ["-> d #2 fallback for c k"]
    lab.happened("b ack 1 ; d ack 2")
    (taken,) = lab.connections["c1"].last.diverted.values()
    assert sum(len(word) for words in taken.keys.values() for word in words) < SIZE
