"""Play seeds of the simulator: random clients and faults on a whole cluster, then healing, then checks.

python tools/simulate.py --seeds 1:200                    # seeds 1 to 199
python tools/simulate.py --seed 81273 -v                  # one seed, with its last events
python tools/simulate.py --seeds 1:200 --with operators   # every seed with a rare feature
python tools/simulate.py --seeds 1:200 --linearizable     # short seeds with a linearizable database
python tools/simulate.py --seeds 1:200 --regions          # short seeds with two or three regions
python tools/simulate.py --seeds 1:200 --mixed            # seeds that draw all features, and how often pairs met
python tools/simulate.py --seeds 1:200 --mixed --paged    # seeds of any kind, with mostly large collections
python tools/simulate.py --seeds 1:200 --mixed --reads    # seeds of any kind, with mostly reads of collections
python tools/simulate.py --seeds 1:200 --operator         # seeds in which an operator changes files and nodes
python tools/simulate.py --seeds 1:200 --gray             # seeds with one gray failure, and checks while it lasts
python tools/simulate.py --seeds 1:3 --gray --nodes 24    # the same on a large cluster (see also large_cluster.py)
python tools/simulate.py --seeds 1:200 --waking           # short seeds in which clients give up on a paused node
python tools/simulate.py --seeds 1:200 --pipelines        # short seeds that check the order of pipelines
python tools/simulate.py --seeds 1:200 --overload         # short seeds in which clients flood the cluster
python tools/simulate.py --coverage                       # check that all features, faults and their pairs happen
python tools/simulate.py --planted                        # check that planted bugs are found
python tools/simulate.py --planted --regions              # show how soon seeds find those that concern regions
python tools/simulate.py --planted --mixed                # the same for those that need two features
"""

from __future__ import annotations

import argparse
import gc
import itertools
import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import replace
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from respkv.compilation import load_compiled

if "--planted" not in sys.argv:
    # Planted bugs replace functions, which compiled files do not notice.
    load_compiled()

from respkv.simulation.features import PAIRS, Encounter, Feature, Pair
from respkv.simulation.floods import draw_flood
from respkv.simulation.gray.gray_scenario import PROMISES, draw_gray
from respkv.simulation.gray.waking_scenario import draw_waking
from respkv.simulation.linearizable.linearizable_scenario import draw_linearizable
from respkv.simulation.mixed.mixed_scenario import draw_mixed
from respkv.simulation.operator.operator_scenario import draw_operator
from respkv.simulation.paging.paging_scenario import mostly_collections
from respkv.simulation.pipelines import draw_pipelines
from respkv.simulation.regions.region_scenario import draw_regions
from respkv.simulation.scenario import Scenario
from respkv.simulation.seeds import RARE, draw, mostly_reads
from respkv.simulation.verdict import Verdict, play
from tools.seed_coverage import SEARCHES

if "--planted" in sys.argv:
    # The only import of tests outside that folder. It needs pytest, which seeds do not.
    from tests.simulation.bug import BUGS
    from tests.simulation.planted import (
        GRAY_BUGS,
        MIXED_BUGS,
        REGION_BUGS,
        SCENES,
        STOCK_BUGS,
        expose,
        fails_its_scene,
        is_found_by_the_stock,
        mixed_seeds_for,
    )

VIOLATION_CHARACTERS_MAX = 5000
TRACE_LINES = 150
NODES_MAX = 64
SMALL_NODES_MAX = 9
"""Up to this `--nodes`, a seed keeps its ring, and features that need another number of nodes get it."""
PLANTED_SEEDS_MAX = 120
RARE_SEEDS_MAX = 1000
"""For bugs that need two features and have no scene. The rarest show in less than one of a hundred seeds."""
FORK = multiprocessing.get_context("fork")
"""Workers share what has been imported."""

# Collect garbage rarely, and never look at what has been imported.
gc.freeze()
gc.set_threshold(50_000, 20, 100)


def seed_range(text: str) -> range:
    """Parse `A:B`, which means A to B - 1, or a single seed."""
    first, colon, last = text.partition(":")
    return range(int(first), int(last) if colon else int(first) + 1)


def enlarged(scenario: Scenario, nodes: int) -> Scenario:
    """Return a scenario with this many nodes, even if its features have drawn another number.

    The ring gets at least two partitions for each node. The first region gets the additional nodes.
    """
    added = nodes - scenario.nodes
    return replace(
        scenario,
        nodes=nodes,
        ring_size=max(scenario.ring_size, 1 << (2 * nodes - 1).bit_length()),
        regions=scenario.regions[:1] * added + scenario.regions,
    )


def play_seed(seed: int, options: argparse.Namespace, *, keep_trace: bool = False) -> tuple[Verdict, float]:
    """Play one seed. Return the verdict and the processor time in seconds."""
    started = time.process_time()
    if options.linearizable:
        scenario = draw_linearizable(seed, nodes=options.nodes, has_shards=Feature.SHARDS in options.forced)
    elif options.regions:
        scenario = draw_regions(seed)
    elif options.gray:
        scenario = draw_gray(seed, nodes=options.nodes, fault=options.forced[-1] if options.forced else "")
    elif options.waking:
        scenario = draw_waking(seed, nodes=options.nodes)
    elif options.pipelines:
        scenario = draw_pipelines(seed, nodes=options.nodes)
    elif options.overload:
        scenario = draw_flood(seed, nodes=options.nodes)
    elif options.operator:
        scenario = draw_operator(seed)
    elif options.mixed:
        scenario = draw_mixed(seed, forced=[Feature(name) for name in options.forced])
    else:
        scenario = draw(seed, nodes=options.nodes, forced=options.forced)
    scenario = enlarged(scenario, options.nodes) if (options.nodes or 0) > SMALL_NODES_MAX else scenario
    scenario = mostly_collections(scenario) if options.paged else scenario
    scenario = mostly_reads(scenario) if options.reads else scenario
    scenario = replace(scenario, machines=()) if options.no_machines else scenario
    verdict = play(scenario.without_backups() if options.no_backups else scenario, keep_trace=keep_trace)
    return verdict, time.process_time() - started


def show(verdict: Verdict, seconds: float) -> None:
    """Print the result of a seed in one line, and its violations if there are any."""
    word = "ok    " if verdict.passed else "FAILED"
    figures = f"{verdict.virtual_s:5.1f} virtual s in {seconds:4.1f} s, {verdict.requests:5d} requests"
    figures += f", digest {verdict.digest:08x}"
    print(f"seed {verdict.scenario.seed:<7d} {word} {figures}  {verdict.scenario.title()}", flush=True)
    for violation in verdict.violations:
        print("   ", violation[-VIOLATION_CHARACTERS_MAX:].replace("\n", "\n    "), flush=True)


def show_pairs(pairs: Counter[Pair]) -> None:
    """Print in how many seeds each pair of features has met."""
    features = list(Feature)
    print(f"{'seeds in which features met':<28}" + "".join(f"{number:6d}" for number in range(1, len(features))))
    for place, feature in enumerate(features):
        print(f"{place + 1:2d} {feature:<25}" + "".join(f"{pairs[other, feature]:6d}" for other in features[:place]))
    rarest = min(PAIRS, key=lambda pair: pairs[pair])
    print(f"{len(pairs)} of {len(PAIRS)} pairs met. The rarest is {' with '.join(rarest)}, in {pairs[rarest]} seeds")


def run_seeds(options: argparse.Namespace) -> int:
    """Play seeds and print a summary. The exit code is 1 if any of them failed."""
    started = time.perf_counter()
    failed = reaped = reaping_seeds = cuts = 0
    pairs: Counter[Pair] = Counter()
    encounters: Counter[Encounter] = Counter()
    with ProcessPoolExecutor(options.processes, FORK) as pool:
        for verdict, seconds in pool.map(partial(play_seed, options=options), options.seeds, chunksize=2):
            failed += not verdict.passed
            pairs.update(verdict.pairs)
            encounters.update(verdict.encounters)
            reaped += verdict.reaped
            cuts += verdict.cuts
            reaping_seeds += verdict.reaped > 0
            if options.verbose or not verdict.passed or sys.stdout.isatty():
                show(verdict, seconds)
    if options.mixed:
        show_pairs(pairs)
    for encounter in Encounter if options.mixed else sorted(encounters):
        print(f"{encounters[encounter]:6d} seeds had {encounter}")
    print(f"{reaped} copies of tombstones were reaped, in {reaping_seeds} seeds")
    print(f"{cuts} backups and restores were checked")
    print(f"{len(options.seeds)} seeds in {time.perf_counter() - started:.0f} s, {failed} failed")
    return int(failed > 0)


def run_one(options: argparse.Namespace) -> int:
    """Play one seed twice, and check that both runs are equal.

    The exit code is 1 if the seed failed or the runs differ.
    """
    verdict, seconds = play_seed(options.seed, options, keep_trace=True)
    if options.verbose:
        print("\n".join(verdict.trace[-TRACE_LINES:]))
    show(verdict, seconds)
    again, _ = play_seed(options.seed, options)
    if (again.digest, again.violations) != (verdict.digest, verdict.violations):
        print("the second run was different: something depends on more than the seed")
        return 1
    return int(not verdict.passed)


def run_coverage(options: argparse.Namespace) -> int:
    """Print what each search has missed. The exit code is 1 if anything never happened, or a seed failed."""
    failed = 0
    with ProcessPoolExecutor(options.processes, FORK) as pool:
        names = {pool.submit(search): name for name, search in SEARCHES.items()}
        for searched in as_completed(names):
            problems = searched.result()
            failed += bool(problems)
            print(f"{'FAILED' if problems else 'ok    '} {names[searched]}", *problems, sep="\n    ", flush=True)
    return int(failed > 0)


def run_planted(options: argparse.Namespace) -> int:
    """Print which seed or scene finds each planted bug, and after how much processor time.

    The exit code is 1 if a bug was not found.
    """
    missed, total_s = 0, 0.0
    print(f"{'planted bug':<44}{'found by':<15}{'after':<9}first violation")
    with ProcessPoolExecutor(options.processes, FORK) as pool:
        hunter = hunt_in_regions if options.regions else hunt_in_mixed if options.mixed else hunt
        bugs = options.planted or (REGION_BUGS if options.regions else MIXED_BUGS if options.mixed else list(BUGS))
        if options.gray:
            hunter, bugs = hunt_in_gray, options.planted or GRAY_BUGS
        names = {pool.submit(hunter, name): name for name in bugs}
        for hunted in as_completed(names):
            finder, seconds, violation = hunted.result()
            missed += not finder
            total_s += seconds
            print(f"{names[hunted]:<44}{finder or 'nothing':<15}{seconds:5.1f} s  {violation[:100]}", flush=True)
    print(f"{len(bugs) - missed} of {len(bugs)} planted bugs found after {total_s:.0f} s of processor time")
    return int(missed > 0)


def hunt(name: str) -> tuple[str, float, str]:
    """Play the scene of a planted bug, or seeds until one finds it.

    Return which, the processor time and the first violation.
    """
    started = time.process_time()
    if name in SCENES:
        try:
            SCENES[name]()
        except AssertionError:
            return "", time.process_time() - started, "its scene fails even without the bug"
        is_found = fails_its_scene(name) and (name not in STOCK_BUGS or is_found_by_the_stock(name))
        return "its scene" * is_found, time.process_time() - started, ""
    return hunt_with_seeds(name, mixed_seeds_for(name) if name in MIXED_BUGS else map(draw, itertools.count(1)))


def hunt_in_regions(name: str) -> tuple[str, float, str]:
    """Play seeds with regions until one finds a planted bug. If none does, play its scene."""
    found = hunt_with_seeds(name, map(draw_regions, itertools.count(1)))
    return found if found[0] else hunt(name)


def hunt_in_gray(name: str) -> tuple[str, float, str]:
    """Play seeds with a gray failure until one finds a planted bug. If none does, play its scene."""
    found = hunt_with_seeds(name, map(draw_gray, itertools.count(1)))
    return found if found[0] else hunt(name)


def hunt_in_mixed(name: str) -> tuple[str, float, str]:
    """Play mixed seeds until one finds a planted bug. If none does, play its scene, if it has one."""
    found = hunt_with_seeds(name, mixed_seeds_for(name))
    return hunt(name) if name in SCENES and not found[0] else found


def hunt_with_seeds(name: str, scenarios: Iterable[Scenario]) -> tuple[str, float, str]:
    started = time.process_time()
    is_rare = name in MIXED_BUGS and name not in SCENES
    for scenario in itertools.islice(scenarios, RARE_SEEDS_MAX if is_rare else PLANTED_SEEDS_MAX):
        if verdict := expose(scenario, name):
            violation = verdict.violations[0].strip().splitlines()[-1]
            return f"seed {scenario.seed}", time.process_time() - started, violation
    return "", time.process_time() - started, ""


def main(arguments: list[str]) -> int:
    """Parse the arguments and play."""
    options = parse(arguments)
    if options.planted is not None:
        return run_planted(options)
    if options.coverage:
        return run_coverage(options)
    return run_seeds(options) if options.seed is None else run_one(options)


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description="Play seeds of the simulator.", allow_abbrev=False)
    parser.add_argument(
        "--seeds", type=seed_range, default=range(1, 41), metavar="A:B", help="play seeds A to B - 1 (default: 1:41)"
    )
    parser.add_argument("--seed", type=int, metavar="N", help="play one seed twice and compare the runs")
    parser.add_argument(
        "--nodes",
        type=int,
        choices=range(1, NODES_MAX + 1),
        metavar="N",
        help=f"use this many nodes, up to {NODES_MAX}",
    )
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--linearizable", action="store_true", help="play short seeds with a linearizable database")
    kinds.add_argument("--regions", action="store_true", help="play short seeds with two or three regions")
    kinds.add_argument("--mixed", action="store_true", help="play seeds that draw each feature independently")
    kinds.add_argument("--gray", action="store_true", help="play short seeds with one gray failure of one node")
    kinds.add_argument("--waking", action="store_true", help="play short seeds in which a node is paused or cut off")
    kinds.add_argument("--pipelines", action="store_true", help="play short seeds that check the order of pipelines")
    kinds.add_argument("--overload", action="store_true", help="play short seeds in which clients flood the cluster")
    kinds.add_argument("--operator", action="store_true", help="play an operator's right and wrong actions on files")
    parser.add_argument(
        "--with",
        dest="forced",
        action="append",
        default=[],
        metavar="FEATURE",
        help=f"add a feature to every seed: {', '.join(RARE)}. With --mixed: {', '.join(Feature)}. "
        f"With --gray, its fault: {', '.join(PROMISES)}",
    )
    parser.add_argument(
        "--processes", type=int, default=2, metavar="N", help="play this many seeds at the same time (default: 2)"
    )
    parser.add_argument(
        "--paged", action="store_true", help="let clients use mostly large collections, whose sections leave memory"
    )
    parser.add_argument("--reads", action="store_true", help="let clients mostly read collections, from any replica")
    parser.add_argument("--no-backups", action="store_true", help="take no backups, whatever the seed says")
    parser.add_argument("--no-machines", action="store_true", help="name no machines, whatever the seed says")
    parser.add_argument(
        "--coverage", action="store_true", help="search for seeds in which each fault and each pair of features happens"
    )
    parser.add_argument("--planted", nargs="*", metavar="BUG", help="check that planted bugs are found: these, or all")
    parser.add_argument(
        "-v", "--verbose", action="store_true", help="print every seed, and with --seed its last events"
    )
    return parser


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = build_parser()
    options = parser.parse_args(arguments)
    if (options.regions or options.mixed) and options.nodes:
        parser.error("--nodes cannot be used with --regions or --mixed: the seed decides the size of each region")
    if options.operator and (options.nodes or options.forced or options.paged):
        parser.error("--nodes, --with and --paged cannot be used with --operator: these seeds have no load")
    if (options.pipelines or options.waking or options.overload) and (options.forced or options.paged):
        parser.error("--with and --paged cannot be used with --pipelines, --waking or --overload")
    has_own_load = options.pipelines or options.waking or options.overload or options.gray or options.operator
    if options.reads and (has_own_load or options.linearizable):
        parser.error("--reads can only be used alone, or with --mixed, --regions or --paged")
    if options.forced and options.regions:
        parser.error("--with cannot be used with --regions")
    if options.gray and (options.paged or (options.nodes or 3) < 3):
        parser.error("--gray needs three nodes or more, and cannot be used with --paged")
    known = list(Feature if options.mixed else [Feature.SHARDS] if options.linearizable else RARE)
    known = list(PROMISES) if options.gray else known
    if unknown := [name for name in options.forced if name not in known]:
        parser.error(f"these seeds have no feature {unknown[0]!r}. Choose from: {', '.join(known)}")
    if unknown := [name for name in options.planted or () if name not in BUGS]:
        parser.error(f"there is no planted bug {unknown[0]!r}")
    return options


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
