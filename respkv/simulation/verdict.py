"""One run of a seed: play the load and the faults, heal the cluster, wait until it is at rest, check it."""

from __future__ import annotations

import random
import traceback
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace

import msgspec

from respkv.databases import SHARDED, database_of, shown
from respkv.ids import NodeId
from respkv.placement.layout import Layout
from respkv.simulation.backups import cut_promises
from respkv.simulation.backups.backups import Backups
from respkv.simulation.checks import caches, copies, elements, field_deadlines, groups, promises
from respkv.simulation.checks.sections_at_rest import check_sections
from respkv.simulation.clients import Client, Reader, unanswered
from respkv.simulation.disk import ProcessDied
from respkv.simulation.faults import Faults
from respkv.simulation.features import Encounter, Pair
from respkv.simulation.floods import play_flood
from respkv.simulation.forgetting import Forgetting
from respkv.simulation.gray.gray_run import GrayRun
from respkv.simulation.gray.waking import play_waking
from respkv.simulation.linearizable.linearizable_load import LinearizableLoad
from respkv.simulation.mixed.encounters import Encounters
from respkv.simulation.mixed.expiring_sets import ExpiringSets
from respkv.simulation.mortal_keys import MortalKeys
from respkv.simulation.operator.operator_run import OperatorRun
from respkv.simulation.pipelines import play_pipelines
from respkv.simulation.scenario import Scenario
from respkv.simulation.short_run import ShortRun
from respkv.simulation.small_steps import drawn_sizes
from respkv.simulation.workload import Workload
from respkv.simulation.world import STEP_S, World

START_S = 1.2
"""When the load begins. Most nodes can serve clients by then."""
ROUTES_S = 1.2
"""How long it takes until the routes of every node follow what it has heard."""
DRAIN_S = 25.0
REST_S = 300.0
"""At the lowest `handoff-rate-max`, delivering the hints of a burst of writes can take three minutes."""
READ_S = 1.0
FORGETTING_S = 20.0
"""About how long it takes until a forgotten node has returned."""
EXCHANGES_INTERVALS = 3
EXCHANGES_S = 15.0
"""Extra time for pairs of nodes of which one was busy or briefly out of reach."""
DERIVING_SEEDS = 5
"""In one of this many seeds of any kind, `maxmemory` becomes a limit that is derived from a cgroup."""
VIOLATIONS_MAX = 12
CHECKS = (
    copies.check_replicas,
    copies.check_copies,
    copies.check_trees,
    promises.check_registers,
    promises.check_counters,
    cut_promises.check_counters,
    promises.check_scores,
    promises.check_transfers,
    elements.check_elements,
    field_deadlines.check_field_deadlines,
    promises.check_appends,
    promises.check_beginnings,
    promises.check_siblings,
    promises.check_patience,
    caches.check_evictions,
    caches.check_limit,
    copies.check_idle,
    copies.check_startup_scans,
)
"""The checks of a healed cluster at rest that write nothing. Each one returns the violations that it found."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of a run."""

    scenario: Scenario
    violations: list[str]
    virtual_s: float
    requests: int
    reaped: int
    """Copies of tombstones that nodes have deleted."""
    cuts: int
    """Backups and restores that were checked."""
    pairs: frozenset[Pair]
    """The features that have met."""
    encounters: frozenset[Encounter]
    digest: int
    trace: list[str]

    @property
    def passed(self) -> bool:
        return not self.violations


def play(scenario: Scenario, *, keep_trace: bool = False) -> Verdict:
    if scenario.seed % DERIVING_SEEDS == DERIVING_SEEDS - 1 and not scenario.actions:
        scenario = replace(scenario, derives_limit=True)
    with drawn_sizes(scenario):
        return _judge(scenario, keep_trace=keep_trace)


def _judge(scenario: Scenario, *, keep_trace: bool) -> Verdict:
    world = World(scenario, keep_trace=keep_trace)
    has_own_load = bool(scenario.gray or scenario.gap or scenario.flood)
    load = None if scenario.linearizable is None or has_own_load else LinearizableLoad(world, scenario.linearizable)
    backups, encounters, mortal = Backups(world), Encounters(world), MortalKeys(world)
    try:
        if scenario.actions:
            found = list(OperatorRun(world, mortal).play())
        elif scenario.has_pipelines:
            found = list(play_pipelines(world))
        elif scenario.flood:
            found = list(play_flood(world))
        elif scenario.gap:
            found = list(play_waking(world, mortal))
        elif scenario.gray:
            found = list(GrayRun(world).play(mortal))
        elif scenario.regions or scenario.features:
            found = _play_short(world, ShortRun(world, load, backups, encounters, mortal=mortal), backups)
        elif scenario.clients or load is None:
            found = _play(world, load, backups, mortal)
        else:
            found = list(_play_alone(world, load, backups, mortal))
        encounters.note_sections()
        found += load.check_history(backups.snapshots) if load else ()
        found += encounters.check_loading([*world.history.requests, *(load.history.requests if load else ())])
        found += () if found else mortal.check_at_end()
    except Exception, ProcessDied:  # A node also dies when a check reads a row that it lacks.
        found = [traceback.format_exc()]
    found += world.trace.problems
    if len(found) > VIOLATIONS_MAX:
        found[VIOLATIONS_MAX:] = [f"... and {len(found) - VIOLATIONS_MAX} more"]
    return Verdict(
        scenario=scenario,
        violations=[_with_database_names(violation, scenario) for violation in found],
        virtual_s=world.schedule.now,
        requests=len(world.history.requests) + (len(load.history.requests) if load else 0),
        reaped=sum(process.reaped_count for process in world.processes),
        cuts=len(backups.snapshots),
        pairs=world.effects.pairs(),
        encounters=frozenset(world.effects.encounters),
        digest=world.trace.digest,
        trace=[f"{when:10.4f}  {text}" for when, text in world.trace.lines],
    )


def _with_database_names(text: str, scenario: Scenario) -> str:
    """Show the prefixes of stored keys as `db3/`."""
    text = text.replace(repr(SHARDED)[2:-1], "db0/")
    for database in scenario.databases:
        if prefix := scenario.prefix(database):
            text = text.replace(repr(prefix)[2:-1], f"db{database}/")
    return text


def _play_short(world: World, run: ShortRun, backups: Backups) -> list[str]:
    if obstacle := run.play():
        return [obstacle]
    return [*_check_at_rest(world, backups), *run.check(), *check_sections(world), *run.check_expiries()]


def _check_at_rest(world: World, backups: Backups) -> Iterator[str]:
    world.end_slow_reads()
    yield from backups.check_cuts()
    for check in CHECKS:
        yield from check(world)
    yield from backups.compare_at_rest()
    yield from groups.check_groups(world)
    yield from elements.check_order_of_copies(world)


def _play_alone(world: World, load: LinearizableLoad, backups: Backups, mortal: MortalKeys) -> Iterator[str]:
    """Play a scenario that has only a linearizable database. Few of its checks need a cluster at rest."""
    scenario, schedule = world.scenario, world.schedule
    world.start()
    world.wait(lambda: "" if world.is_bootstrapped() else "starting", DRAIN_S)
    load.start()
    faults = Faults(world, random.Random(world.rng.random()))
    faults.start()
    backups.start(scenario.load_s)
    mortal.start(scenario.load_s)
    world.grow()
    schedule.run_until(schedule.now + scenario.load_s)
    world.trace.note("healing")
    faults.end()
    yield from load.finish()
    backups.wait_for_logs()
    yield from backups.check_cuts()
    if (scenario.cuts_link or scenario.reaps or scenario.strands_shard) and (
        unrest := world.wait(world.unrest, REST_S)
    ):
        yield f"not at rest {REST_S} s after everything was healed: {unrest}"
    elif scenario.cuts_link:
        yield from load.check_cut_link()
    elif scenario.strands_shard:
        yield from load.check_stranded_shard()
    elif scenario.reaps:
        yield from load.check_reaping()
    if scenario.paging and not world.wait(world.unrest, REST_S):
        yield from check_sections(world)


def _play(world: World, load: LinearizableLoad | None, backups: Backups, mortal: MortalKeys) -> list[str]:
    scenario, schedule = world.scenario, world.schedule
    world.start()
    schedule.run_until(START_S)
    workload = Workload(random.Random(world.rng.random()), scenario)
    clients = [
        Client(world, workload, random.Random(world.rng.random()), number=number) for number in range(scenario.clients)
    ]
    for client in clients:
        client.start()
    if load:
        load.start()
    faults = Faults(world, random.Random(world.rng.random()))
    faults.start()
    backups.start(scenario.load_s + FORGETTING_S * scenario.forgets)
    sets = ExpiringSets(world)
    for programs in sets, mortal:
        programs.start(scenario.load_s)
    world.grow()
    forgetting = Forgetting(world, random.Random(f"forgetting {scenario.seed}"))
    if scenario.forgets:
        forgetting.play()
    schedule.run_until(schedule.now + scenario.load_s)
    world.trace.note("healing")
    faults.end()
    world.trace.problems += load.finish() if load else ()
    schedule.run_until(schedule.now + 1.0)
    for client in clients:
        client.stop()
    world.trace.note("the load ends")
    beside = backups, sets, mortal
    world.wait(lambda: "waiting" * bool(unanswered(clients) or any(each.unanswered() for each in beside)), DRAIN_S)
    if unrest := world.wait(world.unrest, REST_S):
        return [f"not at rest {REST_S} s after everything was healed: {unrest}"]
    schedule.run_until(schedule.now + ROUTES_S)
    if scenario.compares_trees and (missing := _wait_for_exchanges(world)):
        return [missing]
    if scenario.operates:
        _repair_everything(world)
    elif scenario.may_differ:
        _read_from_all_replicas(world, copies.all_keys(world))
    elif not scenario.compares_trees:
        # A replica that discards its expired copy for a delta lacks the rest of the key until it is repaired.
        discarded = {key for process in world.processes for key in process.discarded_keys}
        _read_from_all_replicas(world, sorted(discarded.union(mortal.stored_keys())))
    schedule.run_until(schedule.now + copies.last_expiry_s(world))
    # Wait again: a tombstone that is removed right now is still on some of the replicas.
    if unrest := world.wait(world.unrest, REST_S):
        return [f"not at rest {REST_S} s after the last value expired: {unrest}"]
    found = [*unanswered(clients), *sets.unanswered(), *_check_at_rest(world, backups)]
    return [*found, *forgetting.check(), *sets.check(), *check_sections(world)]


def _wait_for_exchanges(world: World) -> str:
    """Wait until every pair of replicas has compared its hash trees. Return who has not done so in time."""
    # Earlier comparisons may have later times, because clocks were set back.
    before = {process.me: dict(node.anti_entropy.completed_at_ms) for process, node in world.nodes()}
    within_s = EXCHANGES_INTERVALS * world.settings.anti_entropy_interval + EXCHANGES_S
    if missing := world.wait(lambda: _unmet(world, before), within_s):
        return missing
    # Only then do the first replicas, which compare with other regions, have all that their regions have.
    counts = {process.me: node.regions.comparisons.completed_counts.copy() for process, node in world.nodes()}
    return world.wait(lambda: _unmet_regions(world, counts), 2 * within_s)


def _unmet_regions(world: World, before: dict[NodeId, Counter[str]]) -> str:
    """The first comparison that ends may have begun too early."""
    for process, node in world.nodes():
        counts = node.regions.comparisons.completed_counts - before.get(process.me, Counter())
        for region in sorted(node.coordinator.table.far_regions):
            if counts[region] < 2:
                return f"n{process.index} has not compared its trees with region {region}"
    return ""


def _unmet(world: World, before: dict[NodeId, dict[NodeId, int]]) -> str:
    scenario, layout = world.scenario, Layout(world.scenario.ring_size)
    placed = {partition for _, node in world.nodes() for partition in node.cluster.ring.partitions}
    used = {
        layout.home(each) for number in scenario.databases for each in layout.partitions_behind(scenario.prefix(number))
    }
    for process, node in world.nodes():
        met = node.anti_entropy.completed_at_ms
        lists = [node.coordinator.table.stored(partition) for partition in used & placed]
        others = {other for primaries in lists if process.me in primaries for other in primaries} - {process.me}
        missing = [
            f"n{world.index_of[other]}"
            for other in sorted(others)
            if met.get(other) == before.get(process.me, {}).get(other)
        ]
        if missing:
            return f"n{process.index} has not compared its trees with {', '.join(missing)}"
    return ""


def _read_from_all_replicas(world: World, stored_keys: list[bytes]) -> None:
    """Read some keys, so that read repair copies records that have one copy and no hint."""
    keys: dict[tuple[int, int], list[bytes]] = {}
    for key in stored_keys:
        keys.setdefault((world.primaries(key)[0].index, database_of(key)), []).append(shown(key))
    for (index, database), owned in keys.items():
        reader = Reader(world, world.processes[index])
        reader.select(database)
        reader.ask([b"RESPKV", b"QUORUM", b"R", b"all", b"PR", b"0"])
        # GET repairs strings only. LLEN compares everything, and may then find that this is no list.
        for key, reply in zip(
            owned * 2, reader.ask(*([name, key] for name in (b"GET", b"LLEN") for key in owned)), strict=True
        ):
            if isinstance(reply, Exception) and not str(reply).startswith("WRONGTYPE"):
                world.trace.problems.append(f"n{index} at rest: GET {key!r} {reply!r}")
        reader.close()
    world.schedule.run_until(world.schedule.now + READ_S)


def _repair_everything(world: World) -> None:
    """Run RESPKV REPAIR, as an operator would, and check that it completes."""
    reader = Reader(world, world.rng.choice(world.processes))
    end = world.schedule.now + EXCHANGES_S
    (reply,) = reader.ask([b"RESPKV", b"REPAIR"])
    while isinstance(reply, bytes) and not msgspec.json.decode(reply)["is_done"] and world.schedule.now < end:
        world.schedule.run_until(world.schedule.now + STEP_S)
        (reply,) = reader.ask([b"RESPKV", b"REPAIR", b"STATUS"])
    told = msgspec.json.decode(reply) if isinstance(reply, bytes) else {}
    reader.close()
    is_whole = told.get("is_done") and not told["unreached"] and not told["total"]["failures"]
    if not is_whole:
        world.trace.problems.append(f"a repair at rest is not done {EXCHANGES_S} s later: {reply!r}")
