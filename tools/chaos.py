"""Harm respkv, Redis with Sentinel, and a Redis Cluster in the same ways, and count what becomes of the writes.

python tools/chaos.py                                 # all scenes with respkv
python tools/chaos.py --scene one-dies --against all  # one scene with all systems
python tools/chaos.py --histories                     # are locks and transfers linearizable, under each fault?
python tools/chaos.py --matrix runs.jsonl --against all  # how long do clients wait under each gray failure?
"""

from __future__ import annotations

import argparse
import math
import os
import sys
import tempfile
from collections.abc import Sequence
from itertools import product
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))
os.environ.setdefault("RESPKV_COMPILED", "no")

import tools.faults.bad_clients  # noqa: F401
from tools.faults import matrix
from tools.faults.contenders import CONTENDERS
from tools.faults.gray import FAULTS
from tools.faults.ledger import TAGS, Ledger, Writer
from tools.faults.probes import Pause, longest_pause, probing
from tools.faults.scenes import NODES_AT_FIRST, SCENES
from tools.faults.systems import DATABASE, NODES, SHARDED_NODES, SHARDS, SYSTEMS, running
from tools.faults.workloads import ANOMALIES, recording

WRITERS = 8
PAUSE_S = 0.01
COLUMNS = ("acknowledged", "refused", "unknown", "lost", "doubled", "revived")
EXAMPLES = 10
LINEARIZABLE = "linearizable"
PROMISING = (LINEARIZABLE, SHARDS)
"""The systems whose histories must be accepted. They exist only with --histories."""
CUTS = ("network-is-cut", "one-link-is-cut", "one-is-not-heard")
HISTORY_SCENES = ("one-dies", "one-hangs", *CUTS, "disk-is-wiped", "clock-jumps", "three-five-three")
HISTORY_COLUMNS = ("succeeded", "refused", "unknown", *ANOMALIES, "history")
CLOCK_ERROR_S = 0.1


def play(scene: str, against: str, seconds: float, folder: Path, *, directives: Sequence[str]) -> tuple[Ledger, Pause]:
    """Play a scene on a new system under load, and compare the data with the replies afterwards."""
    ledger = Ledger()
    with running(against, folder, directives, count=NODES_AT_FIRST.get(scene, NODES)) as system:
        writers = [Writer(f"w{index}", system.client(index), ledger, pause_s=PAUSE_S) for index in range(WRITERS)]
        # Writers wait for their replies, so their pauses would show their timeouts. Probes do not wait. They run on the
        # last machine, which only the scenes that harm all machines touch.
        targets = [system.counter(f"probe{tag}", system.machines[-1]) for tag in {*TAGS, system.tag_led_by_first()}]
        for writer in writers:
            writer.start()
        try:
            with probing(targets) as prober:
                SCENES[scene](system, seconds)
        finally:
            for writer in writers:
                writer.end()
            for writer in writers:
                writer.join()
        failures = [writer.failure for writer in writers if writer.failure]
        if failures:
            raise failures[0]
        system.wait_healed()
        system.wait_equal(key for _, key in ledger.fates)
        ledger.check(system.client(0))
    return ledger, max(longest_pause(each, ended_s=prober.ended_s) for each in prober.probes.values())


def count_elements(scene: str, against: str, folder: Path, options: argparse.Namespace) -> bool:
    """Play a scene, and print its line of the table. Returns False if respkv has wrong elements."""
    ledger, pause = play(scene, against, options.seconds, folder, directives=options.directives.split())
    counts = ledger.outcomes + ledger.wrong
    print_row(scene, against, *(f"{counts[name]:,}" for name in COLUMNS), f"{pause} s")
    if options.v:
        print("\n".join([*map(str, ledger.errors.most_common()), *ledger.examples[:EXAMPLES]]), flush=True)
    return against != "respkv" or not ledger.wrong.total()


def check_history(scene: str, against: str, folder: Path, options: argparse.Namespace) -> bool:
    """Play a scene, and print its line of the table. Returns False if the verdict on respkv is not the expected one."""
    name, directives = against, options.directives.split()
    if against == LINEARIZABLE:
        name, directives = "respkv", [f"--db{DATABASE}-consistency", LINEARIZABLE, *directives]
    count = SHARDED_NODES if against == SHARDS else NODES_AT_FIRST.get(scene, NODES)
    with running(name, folder, directives, count=count) as system, recording(system) as history:
        SCENES[scene](system, options.seconds)
    findings = history.findings(clock_error_s=math.inf if scene == "clock-jumps" else CLOCK_ERROR_S)
    is_rejected, anomalies = any(each.is_violation for each in findings), history.anomalies()
    operations, succeeded = sorted(history.operations, key=lambda each: each.invoked_s), history.successes_count()
    unknown = sum(each.is_unknown for each in operations)
    counts = (succeeded, len(operations) - succeeded - unknown, unknown, *anomalies.values())
    verdict = "rejected" if is_rejected else "undecided" if findings else "accepted"
    print_row(scene, against, *(f"{each:,}" for each in counts), verdict)
    (folder / "history.txt").write_text("".join(f"{each}\n" for each in operations))
    if options.v or against in PROMISING:
        print("".join(f"{each.text}\n" for each in findings[:EXAMPLES]), end="", flush=True)
    if against in PROMISING:
        return not findings and not any(anomalies.values())
    return is_rejected or against != "respkv" or scene not in CUTS


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def parse(arguments: list[str]) -> argparse.Namespace:
    """Return the options, with the defaults of the chosen mode."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--histories", action="store_true", help="check locks, names, transfers and a queue")
    mode.add_argument("--matrix", type=Path, metavar="FILE", help="measure gray failures, and add the runs to FILE")
    parser.add_argument("--scene", choices=SCENES, action="append", help="play only this one; can be repeated")
    parser.add_argument("--fault", choices=FAULTS, action="append", help="like --scene, for --matrix")
    names = dict.fromkeys([*PROMISING, *SYSTEMS, *CONTENDERS, "all"])
    parser.add_argument("--against", choices=names, action="append", help="can be repeated")
    parser.add_argument("--seconds", type=float, help="the length of a scene (20), or of a fault of --matrix (10)")
    parser.add_argument("--runs", type=int, default=5, help="how many runs each cell of --matrix has")
    parser.add_argument("--jobs", type=int, default=1, help="how many runs of --matrix go side by side")
    parser.add_argument("--directives", default="", metavar="'--NAME VALUE ...'", help="change settings of respkv")
    parser.add_argument("--keep", type=Path, help="keep data and logs in this new directory")
    parser.add_argument("-v", action="store_true", help="show errors, and what is wrong")
    options = parser.parse_args(arguments)
    known = [*CONTENDERS] if options.matrix else [*PROMISING, *SYSTEMS] if options.histories else [*SYSTEMS]
    options.against = known if "all" in (options.against or ()) else options.against or known[:1]
    if unknown := [each for each in options.against if each not in known]:
        parser.error(f"--against {unknown[0]} needs {'--histories' if unknown[0] in PROMISING else '--matrix'}")
    if options.scene if options.matrix else options.fault:
        parser.error("--matrix takes --fault, and the other modes take --scene")
    if options.seconds is None:
        options.seconds = 10.0 if options.matrix else 20.0
    if min(options.seconds, options.runs, options.jobs) <= 0:
        parser.error("--seconds, --runs and --jobs must be positive")
    return options


def main(arguments: list[str]) -> int:
    """Play the scenes, and print a table."""
    options = parse(arguments)
    systems = options.against
    if options.matrix:
        settings = matrix.Settings(options.seconds, options.directives, os.environ["RESPKV_COMPILED"])
        cells = matrix.Matrix(options.matrix, settings, faults=options.fault or [*FAULTS], systems=systems)
        is_complete = cells.measure(runs=options.runs, jobs=options.jobs, keep=options.keep)
        print(cells.tables())
        return 0 if is_complete else 1
    columns = ("scene", "system", *(HISTORY_COLUMNS if options.histories else (*COLUMNS, "longest pause")))
    print_row(*columns)
    print("|" + "---|" * len(columns), flush=True)
    is_fine = True
    for scene, against in product(options.scene or (HISTORY_SCENES if options.histories else SCENES), systems):
        with tempfile.TemporaryDirectory() as name:
            folder = (options.keep or Path(name)) / scene / against
            # A cluster with the data of an earlier run would have doubled elements.
            folder.mkdir(parents=True)
            is_fine &= (check_history if options.histories else count_elements)(scene, against, folder, options)
    return 0 if is_fine else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
