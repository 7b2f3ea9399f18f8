"""`tools/benchmark.py --size` and `--moves` work at a tiny size, and notice what they are meant to notice."""

from __future__ import annotations

import pytest
import redis
from xxhash import xxh64_digest

from tests.support.client_programs import PATIENT
from tools.benchmarks.size import backlog, scenes
from tools.benchmarks.size.growth import Growth, Quantity
from tools.benchmarks.size.jobs import KINDS, Jobs, misdelivered
from tools.benchmarks.size.keys import CheckedRequests, Keys, name_of
from tools.benchmarks.size.processes import Setup
from tools.benchmarks.size.scenes import Look, progress_gap
from tools.benchmarks.size.table import size_table
from tools.cluster.harness import running_cluster

TINY = Setup(keys=10_000, maxmemory_mb=1, directives=PATIENT)


def promises_in(figures) -> list[bool]:
    """Return the verdicts on memory and data. Those on time depend on the machine."""
    return [figure.is_met for figure in figures if "peak of resident memory" in figure.name or figure.goal == "none"]


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.release
@pytest.mark.parametrize(
    ("names", "compared"), [("read flush", 6), ("delete", 3), ("stop kill", 7), ("2kb", 4), ("expiry", 3), ("move", 3)]
)
def test_row_compares_two_sizes_and_keeps_the_promises(names, compared, tmp_path):
    # A tombstone stays for at least twice `request-timeout`.
    setup = TINY._replace(directives=["--request-timeout", "4000"]) if names == "delete" else TINY
    table = size_table(setup, names.split())
    (row,) = table.rows.values()
    figures = list(row(tmp_path))
    assert {1 + len(figure.measured) for figure in figures} == {len(table.heads)}
    assert sum("than its job" in figure.measured[-1] for figure in figures) == compared
    assert set(promises_in(figures)) == {True}, figures


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.release
@pytest.mark.parametrize("names", [("join", "leave"), ("lost-disk", "absence"), ("killed-join", "read-all")])
def test_scenes_end_with_all_keys(names, tmp_path):
    setup = TINY._replace(keys=5000, directives=[*PATIENT, "--max-hints-size", "10kb", "--handoff-rate-min", "64mb"])
    figures = list(scenes.play_all(setup, names, tmp_path, usual_s=0.5))
    # There are two for the writing, and two for each scene.
    assert promises_in(figures) == [True] * 6, figures


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.release
def test_a_queue_of_several_times_maxmemory_survives_all_scenes(tmp_path, monkeypatch):
    monkeypatch.setattr(backlog, "MEMORY_RATIO", 4)
    setup = TINY._replace(elements=4000, directives=["--request-timeout", "20000", "--ring-size", "16"])
    verdicts = {figure.name: figure.is_met for figure in backlog.play(setup, "queue", tmp_path) if figure.goal}
    assert (len(verdicts), set(verdicts.values())) == (15, {True}), verdicts


def test_presorted_jobs_follow_the_order_of_their_hashes_and_keep_their_numbers():
    jobs = Jobs(KINDS["presorted"], job_bytes=40, expected_count=50)
    made = [jobs._job(number) for number in range(60)]
    assert made[:50] == sorted(made[:50], key=xxh64_digest) != sorted(made[:50])
    assert [jobs._number(job) for job in made] == list(range(60))


def test_lost_and_repeated_jobs_are_counted():
    assert not misdelivered([range(5, 10), range(5)], added_count=10)
    taken = [range(1, 5), range(3, 6), range(8, 9)]
    assert misdelivered(taken, added_count=12) == {"a lost job": 6, "a job that came twice": 2}


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.release
def test_clients_notice_missing_keys_and_wrong_values(tmp_path):
    with running_cluster(tmp_path, count=1) as cluster, cluster[0].client() as client:
        keys = Keys(cluster[0])
        keys.grow(2500)
        client.delete(name_of(7))
        client.set(name_of(2499), "other")
        keys.check(keys.numbers)
        keys.check([7, 8], are_gone=True)
        assert keys.take_problems() == {"a missing key": 1, "a wrong value": 1, "a deleted key exists": 1}
        with pytest.raises(redis.DataError, match="a missing key"):
            CheckedRequests(range(7, 8))(client, 2)
        request = CheckedRequests(keys.numbers)
        request(client, 0)
        request(client, CheckedRequests.OWN_KEYS)
        client.set(CheckedRequests.own_names()[0], "older")
        with pytest.raises(redis.DataError, match="a wrong value"):
            request(client, CheckedRequests.OWN_KEYS)


@pytest.mark.parametrize(
    ("is_linear", "values", "is_met"),
    [
        (False, (1, 2), True),
        (False, (1, 3), False),
        (True, (1, 20), True),
        (True, (1, 30), False),
        (False, (0, 0.2), True),
    ],
)
def test_figure_may_grow_twice_as_much_as_its_job(is_linear, values, is_met):
    growth, quantity = Growth(), Quantity("time", "s", is_linear=is_linear)
    assert growth.figure(quantity, 100, values[:1]).is_met is None
    assert growth.figure(quantity, 1000, values[1:]).is_met is is_met


def test_progress_is_compared_with_the_keys_that_have_arrived():
    seen = [(None, {"new": 100}), (30, {"new": 150}), (99, {}), (99, {"new": 200}), (None, {"new": 300})]
    looks = [Look(percent, held, is_settled=False) for percent, held in seen]
    assert progress_gap(looks, {"new": 100}) == 49
    assert progress_gap(looks[-1:], {"new": 100}) is None
