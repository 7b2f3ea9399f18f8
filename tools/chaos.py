"""Harm respkv, Redis with Sentinel, and a Redis Cluster in the same ways, and count what becomes of the writes.

python tools/chaos.py                                 # all scenes with respkv
python tools/chaos.py --scene one-dies --against all  # one scene with all systems
python tools/chaos.py --histories                     # are locks and transfers linearizable, under each fault?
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
from tools.faults.ledger import Ledger, Writer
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
HISTORY_COLUMNS = ("succeeded", "refused", "unknown", *ANOMALIES, "history", "longest pause")
CLOCK_ERROR_S = 0.1


def play(scene: str, against: str, seconds: float, folder: Path, *, directives: Sequence[str]) -> Ledger:
    """Play a scene on a new system under load, and compare the data with the replies afterwards."""
    ledger = Ledger()
    with running(against, folder, directives, count=NODES_AT_FIRST.get(scene, NODES)) as system:
        writers = [Writer(f"w{index}", system.client(index), ledger, pause_s=PAUSE_S) for index in range(WRITERS)]
        for writer in writers:
            writer.start()
        try:
            SCENES[scene](system, seconds)
        finally:
            for writer in writers:
                writer.end()
            for writer in writers:
                writer.join()
        ledger.close()
        failures = [writer.failure for writer in writers if writer.failure]
        if failures:
            raise failures[0]
        system.wait_healed()
        system.wait_equal(key for _, key in ledger.fates)
        ledger.check(system.client(0))
    return ledger


def count_elements(scene: str, against: str, folder: Path, options: argparse.Namespace) -> bool:
    """Play a scene, and print its line of the table. Returns False if respkv has wrong elements."""
    ledger = play(scene, against, options.seconds, folder, directives=options.directives.split())
    counts = ledger.outcomes + ledger.wrong
    print_row(scene, against, *(f"{counts[name]:,}" for name in COLUMNS), f"{ledger.longest_gap[0]:.1f} s")
    if options.v:
        told = [f"longest gap: {ledger.longest_gap}", *map(str, ledger.errors.most_common())]
        print("\n".join([*told, *ledger.examples[:EXAMPLES]]), flush=True)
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
    print_row(scene, against, *(f"{each:,}" for each in counts), verdict, f"{history.pause_s:.1f} s")
    (folder / "history.txt").write_text("".join(f"{each}\n" for each in operations))
    if options.v or against in PROMISING:
        print("".join(f"{each.text}\n" for each in findings[:EXAMPLES]), end="", flush=True)
    if against in PROMISING:
        return not findings and not any(anomalies.values())
    return is_rejected or against != "respkv" or scene not in CUTS


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def main(arguments: list[str]) -> int:
    """Play the scenes, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--histories", action="store_true", help="check locks, names, transfers and a queue")
    parser.add_argument("--scene", choices=SCENES, action="append", help="play only this one; can be repeated")
    parser.add_argument("--against", choices=[*PROMISING, *SYSTEMS, "all"], action="append", help="can be repeated")
    parser.add_argument("--seconds", type=float, default=20.0, help="how long the clients write in each scene")
    parser.add_argument("--directives", default="", metavar="'--NAME VALUE ...'", help="change settings of respkv")
    parser.add_argument("--keep", type=Path, help="keep data and logs in this new directory")
    parser.add_argument("-v", action="store_true", help="show errors, and what is wrong")
    options = parser.parse_args(arguments)
    known = [*PROMISING, *SYSTEMS] if options.histories else [*SYSTEMS]
    systems = known if "all" in (options.against or ()) else options.against or known[:1]
    if unknown := [each for each in systems if each not in known]:
        parser.error(f"--against {unknown[0]} needs --histories")
    columns = ("scene", "system", *(HISTORY_COLUMNS if options.histories else (*COLUMNS, "longest gap")))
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
