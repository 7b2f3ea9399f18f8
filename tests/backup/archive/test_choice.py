"""In random archives, the choice of what to restore is the wanted moment or a refusal. Healthy ones are not refused.

RESPKV_TEST_ARCHIVES sets the number of seeds.
"""

from __future__ import annotations

import os
import random
from collections import Counter

import pytest

from respkv.backup.archive.choice import Choice, Reason, Refusal, Request, Target, choose
from respkv.backup.archive.times import LAG_MS, coverage_at, spans_at
from respkv.backup.coverage import Coverage
from tests.backup.archive.histories import START_MS, TICK_MS, History, World

SEEDS = range(int(os.environ.get("RESPKV_TEST_ARCHIVES", "150")))
PRODUCTION = "production"
HOUR_MS = 3_600_000
PRECISION_MS = 2 * TICK_MS


def some_of(world, history):
    return world.rng.sample(history.nodes, world.rng.randint(1, len(history.nodes)))


def absence(world, history, nodes=None):
    nodes = nodes or some_of(world, history)
    history.stop(*nodes, is_orderly=world.rng.random() < 0.5)
    world.wait(1, 15)
    history.start(*nodes)


def death(world, history):
    history.stop(world.rng.choice(history.nodes), is_orderly=False)


def new_chain(world, history):
    for node in some_of(world, history):
        history.begin_chain(node)


def wrong_clocks(world, history, *, nodes=None, wrong_ms=None):
    """Some clocks are wrong for a while, from a boot on or by a step. The range of 20 to 40 s makes times repeat."""
    rng = world.rng
    nodes = nodes or some_of(world, history)
    if rng.random() < 0.5:
        absence(world, history, nodes)
    wrong_ms = wrong_ms or rng.choice([-1, 1]) * rng.choice([rng.randrange(20_000, 40_000), 2 * HOUR_MS])
    for node in nodes:
        node.wrong_ms = wrong_ms
    world.wait(4, 15)
    for node in nodes:
        node.wrong_ms = 0


def trial(world, history):
    """Copies of all directories run beside the originals, as release 0.6.0 lets them.

    Of each pair, the original or the copy continues the chain, or both do.
    """
    history.stop()
    copies = world.add(history.copied("trial"))
    for pair in zip(history.nodes, copies.nodes, strict=True):
        if (loser := world.rng.choice([*pair, None])) is not None:
            history.begin_chain(loser)
    history.start()
    copies.start()
    world.wait(8, 15)
    if world.rng.random() < 0.5:
        copies.stop()


def late_trial(world, history):
    """Old copies are started after the originals were lost."""
    history.stop()
    copies = world.add(history.copied("trial"))
    history.start()
    world.wait(8, 15)
    history.stop()
    world.wait(1, 15)
    for node in copies.nodes:
        copies.begin_chain(node)
    copies.start()
    world.wait(8, 15)


def staging(world, _):
    world.add(History(world, "staging", count=1))


def troubled_world(rng):
    world = World(rng)
    if rng.random() < 0.1:
        staging(world, None)
        world.wait(10)
        world.histories[0].stop()
        world.wait(1)
    history = world.add(History(world, PRODUCTION, count=rng.choice([1, 2, 3, 3, 5]), cache_quorum=rng.choice([0, 1])))
    world.wait(5, 15)
    troubles = [absence, death, new_chain, wrong_clocks, wrong_clocks, wrong_clocks, trial, staging]
    for trouble in rng.sample(troubles, rng.randint(1, 3)):
        trouble(world, history)
        world.wait(5, 20)
    if rng.random() < 0.1:
        late_trial(world, history)
    for _ in range(rng.choice([0, 0, 1, 3])):
        world.lose_pieces(rng.choice(world.stored))
    if rng.random() < 0.3:
        world.apply_retention(rng.randrange(START_MS, START_MS + 20_000))
    return world, history


def check_history(world, choice):
    """All notes up to the moment, in the pieces that would be read, are those of production."""
    for span, *_ in spans_at(choice.chains, choice.clocks.stamp).values():
        notes = [note for name in span.pieces(choice.clocks.stamp) for note in world.notes_in(span.chain, name)]
        assert {note.history for note in notes if note.clocks.stamp <= choice.clocks.stamp} <= {PRODUCTION}


def is_moment_of(world, moment, wall_ms):
    writes = [note for note in world.notes if note.history == PRODUCTION and note.has_write]
    return all(
        (note.clocks.stamp <= moment) == (note.true_ms <= wall_ms)
        for note in writes
        if abs(note.true_ms - wall_ms) > PRECISION_MS
    )


def is_unknowable(world, choice, wall_ms):
    """Most clocks in the archive wrongly showed the time at the chosen moment, and most never showed it rightly."""
    notes = [note for note in world.archived_notes(choice.chains) if note.history == PRODUCTION]

    def are_most_right(true_ms):
        errors_ms = [abs(note.clocks.wall_ms - true_ms) for note in notes if note.true_ms == true_ms]
        return 2 * sum(each < PRECISION_MS for each in errors_ms) > len(errors_ms)

    chosen_ms = max(note.true_ms for note in notes if note.clocks.stamp <= choice.clocks.stamp)
    tick_ms = wall_ms - wall_ms % TICK_MS
    is_shown = all(are_most_right(tick_ms + step * TICK_MS) for step in (-1, 0, 1, 2))
    return not is_shown and not (are_most_right(chosen_ms) and are_most_right(chosen_ms + TICK_MS))


def check_latest(world, choice):
    moment, notes = choice.clocks.stamp, world.archived_notes(choice.chains)
    assert coverage_at(choice.chains, moment) == Coverage.WHOLE
    chosen_ms = max(note.true_ms for note in notes if note.clocks.stamp <= moment)
    left_out = [note.true_ms - chosen_ms for note in notes if note.has_write and note.clocks.stamp > moment]
    assert max(left_out, default=0) <= LAG_MS + PRECISION_MS
    assert choice.is_ragged or not left_out


def chains_of_production(world, history):
    return [
        stored.path.rpartition("/")[2]
        for stored in world.stored
        if {note.history for notes in stored.pieces.values() for note in notes} == {PRODUCTION}
    ] or [history.nodes[0].id]


def outcomes_of(seed):
    """Production was flushed, and its operator wants its data back."""
    rng = random.Random(seed)
    world, history = troubled_world(rng)
    history.flush()
    archive, target = world.listing(), Target(history.cluster, is_empty=True, now_ms=world.now_ms)
    for wall_ms in [None, *(rng.randrange(START_MS - 5000, world.now_ms + 30_000) for _ in range(8))]:
        request = Request(wall_ms, target=rng.choice([target, None]))
        result = choose(archive, request, world.notes_of)
        for reason, answer in (
            (Reason.WHICH_CLUSTER, {"cluster": history.cluster[:8]}),
            (Reason.WHICH_CHAINS, {"chains": chains_of_production(world, history)}),
        ):
            if isinstance(result, Refusal) and result.reason is reason:
                yield reason
                result = choose(archive, request := request._replace(**answer), world.notes_of)
        if isinstance(result, Refusal):
            yield result.reason
            continue
        assert result.cluster == history.cluster
        check_history(world, result)
        if wall_ms is None:
            check_latest(world, result)
            yield "latest"
        elif is_moment_of(world, result.clocks.stamp, wall_ms):
            yield "right"
        else:
            assert is_unknowable(world, result, wall_ms)
            yield "unknowable"


@pytest.mark.slow
def test_the_choice_is_the_wanted_moment_or_a_refusal():
    outcomes = Counter()
    for seed in SEEDS:
        try:
            outcomes.update(outcomes_of(seed))
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error
    assert outcomes.keys() >= {*Reason, "latest", "right"} - {Reason.UNKNOWN_CHAIN}, outcomes
    assert outcomes["unknowable"] < outcomes["right"] / 8, outcomes


def healthy_world(rng):
    """Nothing happens that the manual does not promise to bear. Returns the times at which all clocks were right."""
    world = World(rng)
    history = world.add(History(world, PRODUCTION, count=rng.choice([1, 3, 3, 5])))
    world.wait(5)
    times_ms, wrong_since_ms = [], []
    for _ in range(3):
        node, first_ms, event = rng.choice(history.nodes), world.now_ms, rng.randrange(5)
        if event == 0:
            absence(world, history, rng.choice([[node], history.nodes]))
        elif event == 1:
            nodes = rng.choice([[node], history.nodes])
            wrong_clocks(world, history, nodes=nodes, wrong_ms=rng.choice([2 * HOUR_MS, -START_MS // 2]))
            wrong_since_ms.append(first_ms)
            first_ms = world.now_ms + PRECISION_MS
        elif event == 2 and len(history.nodes) > 1:
            history.begin_chain(node)
        elif event == 3 and len(history.nodes) > 1:
            # The node is set back to a snapshot of its disk, while the others run.
            history.stop(node)
            node.position //= 2
            world.wait(1, 5)
            history.begin_chain(node)
            history.start(node)
        world.wait(8, 15)
        times_ms += [rng.randrange(first_ms, world.now_ms - PRECISION_MS) for _ in range(2)]
    world.wait(5)
    if rng.random() < 0.5:
        history.has_clients = False
        for node in history.nodes:
            history.stop(node)
            world.wait(0, 15)
    # An archive that begins while the clocks are ahead looks like one whose clocks are now behind.
    world.apply_retention(min(times_ms + wrong_since_ms) - PRECISION_MS)
    if wrong_since_ms:
        # For a time at which all nodes were down, jumps of clocks before or after it are a reason to ask.
        running_ms = {note.true_ms // TICK_MS for note in world.notes}
        times_ms = [each for each in times_ms if running_ms >= {each // TICK_MS + step for step in range(-1, 3)}]
    return world, times_ms


@pytest.mark.slow
def test_a_healthy_archive_is_not_refused():
    for seed in SEEDS:
        world, times_ms = healthy_world(random.Random(seed))
        archive = world.listing()
        for wall_ms in [None, *times_ms]:
            choice = choose(archive, Request(wall_ms), world.notes_of)
            assert isinstance(choice, Choice), (seed, wall_ms, choice.reason)
            if wall_ms is None:
                check_latest(world, choice)
            else:
                assert is_moment_of(world, choice.clocks.stamp, wall_ms), (seed, wall_ms)


@pytest.mark.parametrize(
    ("doubt", "is_chosen"),
    [("", True), ("has keys", False), ("was flushed", False), ("is old", False), ("the other runs", False)],
)
def test_a_new_cluster_gets_the_data_of_the_one_that_it_replaces_only_if_nothing_else_can_be_meant(doubt, is_chosen):
    world = World(random.Random(0))
    lost = world.add(History(world, PRODUCTION, count=1))
    world.wait(10)
    if doubt != "the other runs":
        lost.stop()
    world.wait(1)
    new = world.add(History(world, "new", count=1))
    world.wait(10)
    if doubt == "was flushed":
        new.flush()
    target = Target(new.cluster, doubt != "has keys", now_ms=world.now_ms + 25 * HOUR_MS * (doubt == "is old"))
    for wall_ms in (None, START_MS + 5000):
        result = choose(world.listing(), Request(wall_ms, target=target), world.notes_of)
        assert result.cluster == lost.cluster if is_chosen else result == Refusal(Reason.WHICH_CLUSTER)


def test_a_cache_with_a_write_quorum_of_one_does_not_hide_the_writes_after_the_death_of_a_node():
    world = World(random.Random(0))
    history = world.add(History(world, PRODUCTION, count=3, cache_quorum=1))
    world.wait(10)
    history.stop(history.nodes[0])
    world.wait(20)
    refusal = choose(world.listing(), Request(), world.notes_of)
    assert refusal.reason is Reason.LATER_WRITES
    assert [round((clocks.wall_ms - START_MS) / 10_000) for clocks in refusal.moments] == [1, 3]
