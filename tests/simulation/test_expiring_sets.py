"""Scenes for the rules that keep the deadlines of members right when a set has two leaders, or a new one."""

from __future__ import annotations

import pytest

from respkv.datatypes.elements import sections
from respkv.simulation.mixed.expiring_sets import EARLY_MS, LATE_MS
from tests.simulation.scene import Scene, both_ways
from tests.support.leaders import Peer


def play_across_a_cut(scene: Scene, first: str, second: str) -> list[object]:
    """Send one command to each of two regions while they are cut off, and return the replies after the merge."""
    scene.cut(*scene.around("us"))
    replies = scene.ask(0, first)
    scene.run(0.2)
    replies += scene.ask(1, second)
    scene.mend(*scene.around("us"))
    scene.run(2)
    scene.wait_for_rest()
    return replies


@pytest.mark.slow_cases
@pytest.mark.parametrize("hash_at", [0, 1])
def test_a_set_that_hides_a_hash_keeps_its_deadline(hash_at: int) -> None:
    scene = Scene(regions="eu us")
    lines = [f"SADDEX k PXAT {EARLY_MS} MEMBERS 1 name"]
    lines.insert(hash_at, f"HSETEX k PXAT {LATE_MS} FIELDS 1 name 1")
    assert play_across_a_cut(scene, *lines) == [1, 1]
    assert [scene.ask(index, "SPEXPIRETIME k MEMBERS 1 name") for index in (0, 1)] == [[[EARLY_MS]]] * 2


@pytest.mark.slow
def test_adding_a_member_again_does_not_undo_its_extension() -> None:
    scene = Scene(regions="eu us")
    scene.ask(0, f"SADDEX k PXAT {EARLY_MS} MEMBERS 1 m")
    scene.run(2)
    assert play_across_a_cut(scene, f"SPEXPIREAT k {LATE_MS} MEMBERS 1 m", "SADD k m") == [[1], 0]
    assert [scene.ask(index, "SPEXPIRETIME k MEMBERS 1 m") for index in (0, 1)] == [[[LATE_MS]]] * 2


@pytest.mark.slow
def test_a_replica_counts_rightly_after_a_large_removal() -> None:
    scene = Scene(nodes=3)
    key, count = scene.key_of(primary=0), sections.CELLS_MAX + 1
    names = " ".join(f"m{number}" for number in range(count))
    scene.ask(0, f"SADD {key} plain", f"SADDEX {key} EX 5 MEMBERS {count + 1} brief {names}")
    scene.run(0.5)
    assert scene.ask(0, f"SREM {key} {names}") == [count]
    scene.run(0.5)
    scene.process(0).kill()
    scene.run(6)
    assert scene.ask(1, f"SCARD {key}", f"SMEMBERS {key}") == [1, [b"plain"]]
    assert scene.world.trace.problems == []


@pytest.mark.slow
def test_a_member_expires_although_its_deadline_reaches_the_leader_first() -> None:
    """The leader has missed the member, and the fallback that holds its hint is down when the deadline passes."""
    scene = Scene(nodes=5, directives={"read-quorum": "one", "write-quorum": "all", "anti-entropy-interval": "0"})
    leader, second, _ = scene.world.primaries(b"k")
    scene.ask(0, "SADD k kept")
    leader.kill()
    scene.run(4)
    assert scene.ask(second.index, "SADD k m") == [1]
    (fallback,) = [process for process, node in scene.world.nodes() if node.hints.rows]
    fallback.kill()
    scene.run(4)
    assert scene.ask(second.index, "SPEXPIRE k 6000 MEMBERS 1 m") == [[1]]
    leader.start()
    scene.run(10)
    fallback.start()
    scene.run(5)
    scene.wait_for_rest()
    assert scene.ask(second.index, "SMEMBERS k") == [[b"kept"]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expire", "persist"),
    [("SPEXPIRE k 12000 MEMBERS 1 m", "SPERSIST k MEMBERS 1 m"), ("PEXPIRE k 12000", "PERSIST k")],
)
@pytest.mark.parametrize("count", [1, 3000])
def test_a_leader_that_has_missed_a_persist_removes_nothing_while_the_hint_is_down(expire, persist, count) -> None:
    scene = Scene(nodes=5, directives={"read-quorum": "one", "write-quorum": "all", "anti-entropy-interval": "0"})
    leader, second, _ = scene.world.primaries(b"k")
    scene.ask(0, "SADD k m " + " ".join(map(str, range(count))), expire)
    leader.kill()
    scene.run(4)
    assert scene.ask(second.index, persist) in ([1], [[1]])
    (fallback,) = [process for process, node in scene.world.nodes() if node.hints.rows]
    fallback.kill()
    leader.start()
    scene.run(12)
    fallback.start()
    scene.run(5)
    scene.wait_for_rest()
    assert scene.ask(second.index, "SCARD k") == [1 + count]


@pytest.mark.slow
def test_clients_do_not_wait_for_the_third_replica_that_an_expiry_asks() -> None:
    scene = Scene(nodes=5)
    leader, _, silent = replicas = scene.world.primaries(b"{k}")
    next(each for each in scene.world.processes if each not in replicas).kill()
    scene.run(15)
    for number in range(30):
        scene.ask(leader.index, f"SADD {{k}}{number} m", f"PEXPIRE {{k}}{number} {1000 + 50 * number}")
    scene.run(1)
    scene.cut(*both_ways(silent.index, *[index for index in range(5) if index != silent.index]))
    for number in range(1, 50):
        replies, took_s = scene.timed(leader.index, "INCR {k}n")
        assert (replies, took_s < 0.25) == ([number], True)
        scene.run(0.02)


@pytest.mark.slow
def test_a_deadline_that_waits_for_its_member_does_not_keep_later_members_between_regions() -> None:
    scene, lost = Scene(regions="eu us"), Peer(9)
    lost.at(scene.node(0).cluster.turn.wall_ms)
    lost.clock.last = scene.node(0).clock.last
    lost.do("SADD k missed")
    lost.do("SPEXPIRE k 100 MEMBERS 1 missed")
    scene.ask(0, "SADD k kept")
    for _, node in scene.world.nodes():
        node.store.merge_pairs(list(lost.sent[-1]))
    scene.run(3)
    scene.ask(0, "SADDEX k PX 3000 MEMBERS 1 later")
    scene.wait_until(lambda: scene.node(0).executor.keyspace.statistics.expired_fields_total == 1, within_s=15)


@pytest.mark.slow
def test_a_moved_member_stays_in_both_sets_if_the_next_leader_of_the_source_lacks_it() -> None:
    lax = {"read-quorum": "one", "write-quorum": "one", "anti-entropy-interval": "0", "max-hints-size": "1"}
    scene = Scene(nodes=3, directives=lax)
    source, target = scene.key_of(primary=0), scene.key_of(primary=1)
    for index in 1, 2:
        scene.process(index).kill()
    scene.run(4)
    assert scene.ask(0, f"SADDEX {source} PXAT {EARLY_MS} MEMBERS 1 m") == [1]
    for index in 1, 2:
        scene.process(index).start()
    scene.run(30)
    scene.cut((2, 1))  # The move has found the member, and waits for the leader of the target.
    mover = scene.send(2, f"SMOVE {source} {target} m")
    scene.run(0.05)
    scene.process(0).kill()
    scene.run(0.1)
    scene.mend((2, 1))
    scene.run(4)
    assert mover.replies == [1]
    scene.process(0).start()
    scene.run(30)
    reads = [f"SPEXPIRETIME {key} MEMBERS 1 m" for key in (source, target)]
    assert scene.ask(0, "RESPKV QUORUM R all", *reads) == [b"OK", [EARLY_MS], [EARLY_MS]]
