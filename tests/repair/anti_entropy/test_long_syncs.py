"""Syncs of a large collection that take much longer than a request may."""

from __future__ import annotations

import pytest

from respkv.cluster.fitness import CLOCK
from respkv.datatypes.collection import open_record
from respkv.datatypes.comparison import Comparison
from respkv.datatypes.elements import sections
from respkv.repair.anti_entropy import collection_sync
from respkv.repair.anti_entropy.spilled_runs import SpilledRuns
from respkv.repair.hints import handoff
from respkv.simulation.checks.copies import held_record
from respkv.storage import open_collections
from respkv.transport.steps import Steps
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

COUNT = 1000
QUIET = {"anti-entropy-interval": "0"}


@pytest.fixture(autouse=True)
def _slow_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collection_sync, "RANGES_PER_RPC", 1)
    monkeypatch.setattr(collection_sync, "CELLS_LISTED_TO_EMPTY", 16)
    monkeypatch.setattr(collection_sync, "HELD_BYTES_MAX", 20_000)


def lengths(scene: Scene, key: str) -> list[int]:
    return [open_record(held_record(process, key.encode())).count() for process in scene.world.primaries(key.encode())]


def push(scene: Scene, index: int, key: str, numbers: range) -> None:
    for start in range(0, len(numbers), 500):
        assert isinstance(scene.ask(index, f"RPUSH {key} {' '.join(map(str, numbers[start : start + 500]))}")[0], int)


def filled(**directives: str) -> tuple[Scene, str]:
    scene = Scene(nodes=3, directives=QUIET | directives, delay_s=(0.02, 0.02))
    key = scene.key_of(primary=0)
    push(scene, 0, key, range(COUNT))
    scene.wait_for_rest()
    return scene, key


def bring_back_leader(scene: Scene) -> None:
    scene.process(0).start()
    scene.wait_until(scene.world.is_connected, step_s=0.01)
    scene.run(1.2)


def serve_until_equal(scene: Scene, key: str, *, first: int) -> int:
    """Pop jobs, which have to come in order and in time, until the copies are equal. Returns how many that were."""
    count = 0
    while len(set(lengths(scene, key))) > 1 or scene.differences():
        replies, took_s = scene.timed(count % 3, f"LPOP {key}")
        assert (replies, took_s < 0.9) == ([b"%d" % (first + count)], True)
        count += 1
        scene.run(0.3)
        assert count < 300
    return count


@pytest.fixture
def _slow_comparisons(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each two cells that a node compares take 10 ms, as each thousand do on a busy node."""
    add, rest = Comparison.add, collection_sync.Rest

    def add_slowly(*arguments: object) -> object:
        for count in add(*arguments):
            yield from [collection_sync.CELLS_COMPARED_PER_STEP] * (count // 2)

    monkeypatch.setattr(Comparison, "add", add_slowly)
    monkeypatch.setattr(collection_sync, "Rest", lambda now: rest(now + 0.01))


@pytest.mark.usefixtures("_slow_comparisons")
def test_a_sync_outlasts_its_commands_and_the_time_for_which_the_peer_keeps_an_unused_copy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Removals are found without any RPC. The time limit of the commands held only for RPCs, and the peer released its
    # copy meanwhile, so that the sync failed.
    monkeypatch.setattr(collection_sync, "KEPT_S", 1.0)
    scene, key = filled()
    # Neither hints nor commands may start another sync.
    monkeypatch.setattr(collection_sync.CollectionSyncs, "repair", lambda *_: None)
    scene.process(0).kill()
    scene.run(3.0)
    assert scene.ask(1, f"LTRIM {key} {COUNT - 300} -1") == [b"OK"]
    bring_back_leader(scene)
    node, results = scene.node(0), []

    def take() -> Steps:
        until = node.coordinator.turn.now + 0.5
        is_taken = yield from node.collection_syncs.take(scene.process(1).me, key.encode(), until=until)
        results.append((is_taken, node.coordinator.turn.now - until))
        return b""

    node.operations.start(take())
    scene.wait_until(lambda: lengths(scene, key) == [300] * 3, within_s=20.0)
    assert results == [(False, pytest.approx(0.0, abs=0.05))]


@pytest.mark.parametrize("hints", ["1gb", "1"])
def test_a_leader_returns_far_behind_with_a_write_that_nobody_has_got(hints: str) -> None:
    # Its deputy had to take that write first, for which it compared all. Until then every command failed.
    scene, key = filled(**{"max-hints-size": hints, "appendfsync": "always"})
    scene.cut((0, 1), (0, 2))
    # This leaves the same behind as a crash between the log and the network.
    assert scene.ask(0, "RESPKV QUORUM R 1 W 1 PR 0 PW 0", f"LSET {key} -1 unacknowledged") == [b"OK", b"OK"]
    scene.process(0).kill()
    scene.mend((0, 1), (0, 2))
    scene.run(3.0)
    push(scene, 1, key, range(COUNT, 2 * COUNT))
    assert scene.ask(1, f"LTRIM {key} {COUNT - 100} -1") == [b"OK"]
    bring_back_leader(scene)
    assert serve_until_equal(scene, key, first=COUNT - 100) > 3
    scene.wait_for_rest()
    assert scene.ask(1, f"LINDEX {key} {-COUNT - 1}") == [b"unacknowledged"]


@pytest.mark.parametrize("writers", [[1], [2], [1, 2]], ids=str)
def test_commands_do_not_wait_for_a_diverged_leader_while_the_others_differ_a_little(
    writers: list[int],
) -> None:
    scene, key = filled(**{"max-hints-size": "1", "appendfsync": "always"})
    scene.cut((0, 1), (0, 2))
    assert scene.ask(0, "RESPKV QUORUM R 1 W 1 PR 0 PW 0", f"LSET {key} -1 unacknowledged") == [b"OK", b"OK"]
    scene.process(0).kill()
    scene.mend((0, 1), (0, 2))
    scene.run(3.0)
    push(scene, 1, key, range(COUNT, 2 * COUNT))
    assert scene.ask(1, f"LTRIM {key} {COUNT - 100} -1") == [b"OK"]
    scene.cut((1, 2))
    scene.run(5.0)
    for writer in writers:
        replies = scene.ask(writer, "RESPKV QUORUM R 1 W 1 PR 0 PW 0", f"LSET {key} -{writer} alone", "RESET")
        assert replies == [b"OK", b"OK", b"RESET"]
    scene.mend((1, 2))
    bring_back_leader(scene)
    # The first command waits for the short sync of the other two.
    assert scene.ask(0, f"LPOP {key}") == [b"%d" % (COUNT - 100)]
    assert serve_until_equal(scene, key, first=COUNT - 99) > 3
    scene.wait_for_rest()
    assert [scene.ask(0, f"LINDEX {key} -{writer}") for writer in writers] == [[b"alone"]] * len(writers)


def test_a_node_takes_a_large_collection_from_one_replica_and_shows_its_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    add, spilled = SpilledRuns.add, []

    def count_and_add(runs: SpilledRuns, entries: list[object]) -> object:
        spilled.append(len(entries))
        return add(runs, entries)

    monkeypatch.setattr(SpilledRuns, "add", count_and_add)
    scene, key = filled()
    scene.process(2).kill(emptied=True)
    scene.process(2).start()
    percents = set()

    def is_copied() -> bool:
        node = scene.node(2)
        for transfer in (node.rebuild._transfer, node.moving._transfer):
            percents.update([transfer.progress.percent()] if transfer else [])
        return node.store.size(node.store.partition(key.encode())) > 0 and not scene.world.unrest()

    scene.wait_until(is_copied, step_s=0.02)
    assert lengths(scene, key) == [COUNT] * 3
    assert COUNT // 2 < sum(spilled) <= COUNT
    assert len(percents) > 10


@pytest.mark.parametrize("unreachable", [0, 1], ids=["leader", "replica"])
def test_workers_take_more_jobs_than_a_returned_node_can_remember(
    monkeypatch: pytest.MonkeyPatch, unreachable: int
) -> None:
    monkeypatch.setattr(open_collections, "REMOVALS_MIN", 20)
    monkeypatch.setattr(open_collections, "REMOVAL_BYTES", 1 << 30)
    scene = Scene(nodes=3, directives=QUIET | {"maxmemory": "1mb"}, delay_s=(0.02, 0.02))
    key = scene.key_of(primary=0)
    scene.process(unreachable).kill()
    scene.run(3.0)
    push(scene, 2, key, range(COUNT))
    scene.process(unreachable).start()
    scene.wait_until(scene.world.is_connected, step_s=0.01)
    scene.run(1.2)
    has_refused = False
    for first in range(0, 600, 15):
        push(scene, 2, key, range(COUNT + first, COUNT + first + 15))
        assert scene.ask(2, f"LPOP {key} 15") == [[b"%d" % number for number in range(first, first + 15)]]
        has_refused = has_refused or bool(scene.node(unreachable).store.elements.lagging)
    assert (has_refused, scene.node(unreachable).store.elements.lagging) == (True, {})
    scene.wait_for_rest()
    assert (lengths(scene, key), scene.differences()) == ([COUNT] * 3, [])


def test_hints_for_many_large_collections_are_delivered_quickly_by_a_limited_number_of_syncs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # A batch of only large collections never grew, and each such batch was followed by a rest of a second.
    monkeypatch.setattr(handoff, "BATCH_KEYS_FIRST", 1)
    monkeypatch.setattr(handoff, "SYNCS_MAX", 8)
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    scene = Scene(nodes=3, directives=QUIET)
    scene.process(2).kill()
    scene.run(3.0)
    keys = [f"{{{scene.key_of(primary=0)}}}{number}" for number in range(60)]
    assert scene.ask(0, *[f"SADD {key} a b c d e f g h i" for key in keys]) == [9] * len(keys)
    scene.run(2.0)
    scene.process(2).start()
    counts = []

    def is_delivered() -> bool:
        counts.append(len(scene.node(0).collection_syncs._repairing))
        return not scene.node(0).hints.rows

    scene.wait_until(is_delivered, within_s=5.0, step_s=0.001)
    assert (max(counts), scene.differences()) == (8, [])


@pytest.mark.slow
def test_the_reply_of_a_deputy_fails_if_its_leader_has_become_unfit() -> None:
    """The next leader may have popped the same element."""
    scene, key = filled(**{"max-hints-size": "1"})
    scene.process(0).kill()
    scene.run(3.0)
    push(scene, 1, key, range(COUNT, 3 * COUNT))
    bring_back_leader(scene)
    leader = scene.node(0)
    client = scene.send(0, f"LPOP {key}")
    scene.wait_until(leader.operations.rpc.awaits_replies, within_s=2.0, step_s=0.002)
    leader.membership.fitness.set_fault(CLOCK, "its clock is wrong")
    leader.membership.review(leader.coordinator.turn.now)
    leader.topology.follow_fitness()
    scene.wait_until(lambda: not client.waiting, step_s=0.01)
    assert str(client.replies[0]).startswith("TIMEOUT the key's leader")


def test_a_fallback_that_has_never_held_a_partition_delivers_a_large_collection():
    """The seed 248943898 with expiring fields found this."""
    scene = Scene(nodes=4, newcomers=1, directives={"anti-entropy-interval": "3"})
    scene.process(2).kill()
    scene.process(3).start()
    scene.run(8)
    push(scene, 0, "key", range(COUNT))
    assert scene.ask(0, f"RESPKV LEAVE {scene.process(3).me}") == [b"OK"]
    assert scene.node(3).hints.rows
    scene.process(2).start()
    scene.wait_for_rest()
    assert scene.node(0).cluster.ring.is_outsider(scene.process(3).me)
    # A node that leaves gives its hints to the live replicas, and anti-entropy repairs the third.
    scene.wait_until(lambda: lengths(scene, "key") == [COUNT] * 3)
