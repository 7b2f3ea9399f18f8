"""The simulator accepts what the manual allows, and still reports the same result where nothing excuses it."""

from __future__ import annotations

import random
from dataclasses import replace
from types import SimpleNamespace

import hiredis
import pytest

from respkv.background.local_node import LocalNode
from respkv.config import baseline
from respkv.databases import DISTRIBUTED, stored
from respkv.datatypes.collection import open_record
from respkv.datatypes.comparison import REMOVER_PREFIX
from respkv.node import turns
from respkv.simulation import short_run, verdict
from respkv.simulation.backups.backups import Backups
from respkv.simulation.backups.chains import Chains, _Link
from respkv.simulation.checks import promises
from respkv.simulation.checks.copies import check_startup_scans, comparable
from respkv.simulation.checks.elements import check_elements
from respkv.simulation.disk import ProcessDied
from respkv.simulation.faults import Faults
from respkv.simulation.history import Request
from respkv.simulation.mixed.edits import Edits, _Change
from respkv.simulation.mixed.range_removals import RangeRemovals, _Round
from respkv.simulation.mixed.subscribers import Subscribers
from respkv.simulation.mixed.unique_keys import UniqueKeys
from respkv.simulation.operator.operator_desk import Desk, Host
from respkv.simulation.process import MAIL_PER_TURN_MAX
from respkv.simulation.regions.region_promises import Comparisons, check_local_service
from respkv.simulation.scenario import Paging, Scenario
from respkv.simulation.short_run import HINTS_S, check_hints_arrive
from respkv.simulation.world import World
from respkv.versions import records
from tests.simulation.scene import Scene

HALF_HOUR_MS = 1_800_000


def set_history(world: World, *requests: tuple[float, float, str, object]) -> None:
    """Replace the history with requests from separate connections: when sent, when answered, the command, its reply."""
    history = world.history
    history.requests.clear()
    for number, (invoked, replied, line, reply) in enumerate(requests):
        words = line.encode().split()
        request = history.begin(connection=number, order=0, node=0, words=words, now=invoked, prefix=DISTRIBUTED)
        request.answer(reply, replied)


@pytest.mark.parametrize("line", ["RESPKV REBUILD", "RESPKV CANCEL"])
def test_commands_that_wait_for_a_slow_disk_or_for_votes_may_take_longer(line: str) -> None:
    world = World(Scenario(seed=1, faults=("slow-disk",)))
    late = 100 + promises.patience_s(world) + 0.5
    set_history(world, (100, late, line, b"OK"), (100, late, "GET r", None))
    (violation,) = promises.check_patience(world)
    assert "GET r" in violation


@pytest.mark.slow
@pytest.mark.parametrize(("took_s", "violations_count"), [(0.01, 1), (0.5, 0)])
def test_only_a_slow_write_may_lose_to_an_earlier_one_by_clock_skew(took_s: float, violations_count: int) -> None:
    world = Scene(directives={"sloppy-quorum": "no"}).world
    world.scenario = replace(world.scenario, skew_ms=HALF_HOUR_MS)
    set_history(
        world,
        (1, 1.01, "SET r old", b"OK"),
        (5, 5 + took_s, "SET r new", b"OK"),
        (7, 7.01, "GET r", b"old"),
        (9, 9.01, "DEL r", 1),
    )
    assert len([each for each in promises.check_registers(world) if "GET r" in each]) == violations_count


@pytest.mark.slow
@pytest.mark.parametrize("overwrites", [(), ((2, 2.01, "SET r new", b"OK"),)], ids=["only sibling", "older sibling"])
def test_a_sibling_that_a_deletion_cannot_have_read_may_stay(overwrites) -> None:
    scene = Scene()
    assert scene.ask(0, "SET r old") == [b"OK"]
    world = scene.world
    set_history(world, (1, 1.01, "SET r old", b"OK"), *overwrites, (3, 3.01, "DEL r", 1))
    directives = {"read-quorum": "one", "write-quorum": "one"}
    world.scenario = replace(world.scenario, directives=directives)
    (violation,) = promises.check_registers(world)
    assert "an acknowledged write is lost" in violation
    world.scenario = replace(world.scenario, directives={**directives, "conflict-resolution": "siblings"})
    assert list(promises.check_registers(world)) == []


def test_a_key_has_no_values_while_the_format_has_no_databases() -> None:
    """A node that is in no cluster yet accepts SELECT, so its refused writes can name such a key."""
    world = Scene(nodes=1, first_format=3).world
    key = stored(world.scenario.prefix(1), b"s")
    assert world.primaries(key) == []
    assert promises.final_values(world, key) == set()


def test_a_removed_element_may_return_if_the_copy_with_the_removal_expired_during_a_network_partition() -> None:
    scene = Scene(nodes=1)
    assert scene.ask(0, "SADD t e") == [1]
    world = scene.world
    removed = [(1, 1.01, "SADD t e", 1), (2, 2.01, "SREM t e", 1)]
    for faults, expiries, violations_count in [(("cut",), 1, 0), (("cut",), 0, 1), ((), 1, 1)]:
        world.scenario = replace(world.scenario, faults=faults)
        set_history(world, *removed, *[(2.1, 2.11, "EXPIRE t 1", 1)] * expiries)
        assert len([each for each in check_elements(world) if "is back" in each]) == violations_count


@pytest.mark.slow
def test_scan_may_return_a_key_that_has_expired_only_by_the_fastest_clock() -> None:
    scene = Scene(nodes=3)
    assert scene.ask(0, "SET k v EX 60") == [b"OK"]
    scene.skew(2, HALF_HOUR_MS)
    assert list(check_startup_scans(scene.world)) == []


def test_a_copy_with_an_expired_value_equals_one_that_has_dropped_it() -> None:
    world = Scene(nodes=1, reaps=True, directives={"anti-entropy-interval": "0"}).world
    now_ms = world.furthest_wall_ms()
    record = records.string(b"v", stamp=1, actor=b"an actor")
    expired = records.with_expiry(record, stamp=1, expire_at_ms=now_ms - HALF_HOUR_MS)
    dropped = records.without_expired_value(expired, now_ms)
    assert dropped != expired
    assert comparable(expired, world) == comparable(dropped, world) != comparable(record, world)


def test_without_anti_entropy_replicas_may_differ_after_the_kills_of_returning_nodes() -> None:
    """A coordinator can be killed before it has written a hint."""
    scenario = Scenario(seed=1, nodes=5, faults=("returns",), directives={"anti-entropy-interval": "0"})
    assert scenario.may_differ
    assert not replace(scenario, faults=()).may_differ
    assert not replace(scenario, directives={}).may_differ


def test_the_only_voter_keeps_its_disk() -> None:
    """Otherwise the cluster would need `respkv recover`."""
    world = Scene(nodes=1).world
    Faults(world, random.Random(1)).wipe()
    assert world.nodes() == []
    assert not world.wipes()


@pytest.mark.slow
def test_a_cluster_is_not_at_rest_while_a_node_refuses_writes_because_of_its_clock() -> None:
    scene = Scene(nodes=3, directives={"max-clock-skew": "200"})
    scene.process(0).kill()
    scene.skew(0, 800)
    scene.process(0).start()
    scene.run(10.0)
    assert "clock" in str(scene.ask(0, "SET k v")[0])
    assert scene.world.unrest() == "n0 holds n0 for unfit"


@pytest.mark.slow
def test_a_cluster_is_not_at_rest_while_partitions_are_about_to_move() -> None:
    scene = Scene(nodes=4)
    assert scene.ask(0, f"RESPKV LEAVE {scene.process(3).me}") == [b"OK"]
    assert "expects partitions to move" in scene.world.unrest()


@pytest.mark.slow
def test_the_checks_wait_for_new_comparisons_of_hash_trees_after_clocks_were_set_back() -> None:
    scene = Scene(nodes=2, directives={"anti-entropy-interval": "5"})
    completed = [node.anti_entropy.completed_at_ms for _, node in scene.world.nodes()]
    scene.wait_until(lambda: all(completed))
    for times in completed:
        times.update({peer: at_ms + HALF_HOUR_MS for peer, at_ms in times.items()})
    before = [dict(times) for times in completed]
    assert verdict._wait_for_exchanges(scene.world) == ""
    assert all(times != former for times, former in zip(completed, before, strict=True))


@pytest.mark.parametrize(("region", "invoked", "may_lose"), [("us", 4.0, True), ("us", 6.0, False), ("eu", 4.0, False)])
def test_the_checks_allow_that_earlier_writes_die_with_the_only_machine_of_their_region(region, invoked, may_lose):
    world = World(Scenario(seed=1, nodes=5, regions=("eu", "eu", "eu", "us", "us"), newcomers=1, replaced=3))
    world.schedule.run_until(5.0)
    world.processes[3].lose()
    write = Request(0, 0, 0, 0, [b"SET", b"k", b"v"], invoked, region=region)
    assert promises.may_be_lost(world, write) == may_lose


@pytest.mark.parametrize(("sent_s", "expected"), [(3, {"200", "202"}), (1, {"200"})])
def test_a_command_may_outlast_a_rollout_only_if_it_came_after_its_start(sent_s, expected):
    edits = Edits(World(Scenario(seed=1, nodes=3, directives={"edit-quorum": "majority"})), random.Random(1))
    edits._changes["max-siblings"] = [
        _Change("202", began=sent_s, ended=sent_s + 0.1),
        _Change("200", began=2, ended=7, readers_count=3, saved="202"),
    ]
    assert edits._possible_values("max-siblings") == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_partitioned", [True, False])
def test_a_backup_may_lack_a_flush_only_if_its_nodes_did_not_have_to_confirm_it(is_partitioned):
    scene = Scene(nodes=3, directives={"sloppy-quorum": "no"})
    world, pairs = scene.world, [(one, other) for one in range(3) for other in range(3) if one != other]
    keys = UniqueKeys(world, random.Random(1), Subscribers(world, random.Random(1)))
    keys._join([keys._write(0, b"U1", [[b"SET", b"U1", b"1"]])], lambda: None)
    scene.run(1.0)
    earlier = Backups(world).back_up(scene.process(0))
    scene.cut(*pairs * is_partitioned)
    scene.run(10.0)
    keys._join([keys._flush(0, [b"U1"])], lambda: None)
    scene.run(1.0)
    ((flush, _),) = keys._flushed.values()
    scene.process(flush.node).kill()
    scene.mend(*pairs * is_partitioned)
    scene.run(10.0)
    snapshot = Backups(world).back_up(scene.process((flush.node + 1) % 3))
    assert (len(snapshot.cut.missing), (0, b"U1") in snapshot.values) == (1, is_partitioned)
    snapshot.values = earlier.values
    assert len(list(keys.check_cut(snapshot))) == (not is_partitioned)


@pytest.mark.slow
@pytest.mark.parametrize(("stall_ratio", "waited_s"), [(0.3, 2 * HINTS_S), (0.0, HINTS_S)])
def test_hints_may_take_longer_only_while_a_full_node_waits_for_a_stalled_disk(monkeypatch, stall_ratio, waited_s):
    scene = Scene(nodes=3)
    scene.process(2).kill()
    scene.ask(0, "SET k 1")
    scene.wait_until(lambda: scene.node(0).hints.rows)
    scene.process(1).disk.stall_ratio, began = stall_ratio, scene.world.schedule.now
    monkeypatch.setattr(LocalNode, "has_room", lambda _: scene.world.schedule.now > began + HINTS_S)
    assert check_hints_arrive(scene.world).endswith("n0 still had hints")
    assert scene.world.schedule.now - began == pytest.approx(waited_s, abs=0.3)


@pytest.mark.slow
@pytest.mark.parametrize(("is_small", "is_paged", "round_trips"), [(True, False, 1), (True, True, 4), (False, True, 0)])
def test_hints_get_round_trips_only_if_the_seed_has_shrunk_their_batches(monkeypatch, is_small, is_paged, round_trips):
    scene = Scene(regions="eu us")
    scene.world.scenario = replace(scene.world.scenario, paging=Paging() if is_paged else None)
    scene.process(1).kill()
    scene.ask(0, *[f"SET k{number} 1" for number in range(50)])
    scene.wait_until(lambda: sum(map(len, scene.node(0).hints.rows.values())) == 50)
    monkeypatch.setattr(short_run, "has_small_reads", lambda _: is_small)
    began = scene.world.schedule.now
    assert check_hints_arrive(scene.world).endswith("n0 still had hints")
    assert scene.world.schedule.now - began == pytest.approx(HINTS_S + round_trips * 50 * 0.08, abs=0.3)


@pytest.mark.parametrize(
    ("faults", "line", "took_s", "is_late"),
    [
        (("cut",), "HKEYS f", 5.0, False),
        (("cut",), "HKEYS f", 6.0, True),
        (("cut",), "HDEL f a", 4.0, True),
        (("cut",), "GET r", 4.0, True),
        (("cut",), "GET c", 6.0, False),
        (("cut",), "MGET r c", 7.0, True),
        ((), "HKEYS f", 4.0, True),
    ],
)
def test_only_a_read_that_may_be_retried_has_time_for_two_attempts(faults, line, took_s, is_late):
    world = World(Scenario(seed=1, faults=faults))
    set_history(world, (100, 100 + took_s, line, None))
    assert len(list(promises.check_patience(world))) == is_late


@pytest.mark.parametrize(("when", "delay_s", "is_late"), [(102, 2.0, False), (102, 1.0, True), (99, 2.0, True)])
def test_the_time_in_a_queue_comes_before_the_timeouts_of_a_command(when, delay_s, is_late):
    world = World(Scenario(seed=1))
    world.processes[0].queue_delays.append((when, delay_s))
    set_history(world, (100, 105, "HDEL f a", None))
    assert len(list(promises.check_patience(world))) == is_late


@pytest.mark.slow
def test_a_fault_that_aims_at_a_replica_finds_none_while_all_nodes_are_down():
    scene = Scene(nodes=1)
    assert scene.world.primaries(b"k") == [scene.process(0)]
    scene.process(0).kill()
    assert scene.world.primaries(b"k") == []


@pytest.mark.slow
@pytest.mark.parametrize("was_known", [True, False])
def test_an_edit_may_be_cancelled_only_by_one_that_its_node_did_not_know(was_known):
    scene = Scene(nodes=3)
    scene.process(2).edits["max-siblings"] = "202"
    scene.process(2).terminate(restart_after_s=0.1)
    scene.wait_until(lambda: scene.node(0).settings.max_siblings == 202)
    stamp = baseline.stamp_of(scene.node(0).cluster.config, "max-siblings")
    edits = Edits(scene.world, random.Random(1))
    edits._changes["max-siblings"] = [
        _Change("202", began=1, ended=2, readers_count=1, saved="100"),
        _Change("205", began=3, ended=3.1),
        _Change(
            "206", began=4, ended=5, readers_count=1, saved="205", baseline_stamp=stamp if was_known else stamp - 1
        ),
    ]
    assert edits._possible_values("max-siblings") == ({"206"} if was_known else {"205", "206"})


@pytest.mark.slow
def test_the_operator_connects_again_when_a_node_closes_its_stale_clients():
    scene = Scene(nodes=3)
    process = scene.process(0)
    process.stop(4.0)
    assert Desk(scene.world).ask_all([Host(process, None, right=None, read=None)], "INCR n") == [1]


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_evicted", [True, False])
def test_a_backup_at_rest_may_lack_a_key_of_a_cache_only_if_that_is_evicted(*, is_evicted: bool) -> None:
    """The reads of the check have loaded a collection into a cache that was one byte below its limit."""
    scene = Scene(cache=0, backups=1)
    scene.ask(0, "SET key value")
    backups = Backups(scene.world)
    back_up = backups.back_up

    def back_up_without_key(process):
        if is_evicted:
            scene.ask(0, "CONFIG SET db0-maxmemory 1")
            scene.wait_until(lambda: scene.ask(0, "EXISTS key") == [0])
        snapshot = back_up(process)
        snapshot.values.pop((0, b"key"), None)
        return snapshot

    backups.back_up = back_up_without_key
    assert len(list(backups.compare_at_rest())) == (not is_evicted)


def test_a_process_that_a_failed_read_has_ended_reads_no_more_rows():
    scene = Scene(nodes=1, paging=Paging(failure_ratio=1.0))
    scene.process(0).section_faults.is_armed = True
    cache = scene.node(0).store.elements.cache
    with pytest.raises(ProcessDied):
        cache.row(0, b"k")
    scene.process(0).section_faults.is_armed = False
    with pytest.raises(ProcessDied):
        cache.row(0, b"k")


@pytest.mark.slow
@pytest.mark.parametrize(("interval", "is_equal"), [("0", True), ("3", False)])
def test_only_anti_entropy_has_to_spread_an_actor_that_a_sync_has_made_up(interval, is_equal):
    scene = Scene(nodes=1, directives={"anti-entropy-interval": interval})
    scene.ask(0, "RPUSH l a b")
    record = scene.node(0).store.get_whole(b"l")
    marked = open_record(record)
    stamp = records.stamp_at(record, 0)
    marked.context.intervals[REMOVER_PREFIX + bytes(6)] = [stamp, stamp + 1]
    assert (comparable(marked.pack(), scene.world) == comparable(record, scene.world)) == is_equal


def test_a_result_of_the_disk_does_not_wait_behind_unread_sockets():
    scene = Scene(nodes=1)
    process, data = scene.process(0), [(turns.CLIENT_DATA, 1, b"")] * (MAIL_PER_TURN_MAX + 1)
    process._mail = [*data, turns.LogDurable(1)]
    assert process._take_mail(process.node) == [*data[1:], turns.LogDurable(1)]
    assert process._mail == data[:1]


@pytest.mark.parametrize(("database", "refused_at", "is_wrong"), [(1, 103, False), (1, 101, True), (0, 103, True)])
def test_a_cut_may_have_a_linearizable_write_that_is_refused_only_later(database, refused_at, is_wrong):
    world = World(Scenario(seed=1, linearizable=1))
    set_history(world, (100, refused_at, "SET k 1", hiredis.ReplyError("NOQUORUM too few replicas; nothing was done")))
    chains = Chains(world, random.Random(1))
    chains._chains = [[_Link(database, [b"k"], world.history.requests[0])]]
    assert len(list(chains.check(SimpleNamespace(values={(database, b"k"): b"1"}, ended=102)))) == is_wrong


@pytest.mark.parametrize(
    ("may_expire", "region", "is_wrong"), [(True, "us", False), (True, "eu", True), (False, "us", True)]
)
def test_a_write_of_another_region_after_the_expiry_undoes_the_removal_of_a_range(may_expire, region, is_wrong):
    world = World(Scenario(seed=1, regions=("eu", "eu", "us")))
    set_history(
        world, (100, 101, "ZADD k 0 a 1 b", 2), (102, 103, "ZREMRANGEBYRANK k 0 1", 2), (104, 105, "ZADD k 0 c", 1)
    )
    fill, removal, write = world.history.requests
    fill.region, removal.region, write.region = "eu", "eu", region
    played = _Round(0, b"k", "eu", [b"a", b"b"], 0, 2, fill, removal, writes=[(b"c", write)], may_expire=may_expire)
    assert len(list(RangeRemovals(world)._left(played, [b"b", b"c"]))) == is_wrong


@pytest.mark.slow
def test_a_key_may_expire_while_its_database_is_scanned():
    scene = Scene()
    scene.ask(0, *(f"SET key{number} value PX {1000 + number}" for number in range(200)))
    scene.run(1)
    assert scene.ask(0, "EXISTS key199") == [1]
    assert list(check_startup_scans(scene.world)) == []


@pytest.mark.parametrize("is_prolonged", [True, False])
def test_only_a_long_script_may_lack_the_memory_for_a_copy_in_a_healthy_region(*, is_prolonged: bool) -> None:
    world = World(Scenario(seed=1))
    error = "ERR the script was ended because it took long, and a copy of its collections does not fit in maxmemory"
    set_history(world, (100, 100.001, "HSET h f 1", hiredis.ReplyError(error)))
    world.history.requests[0].is_prolonged = is_prolonged
    assert len(list(check_local_service(world, Comparisons(world)))) == (not is_prolonged)
