"""Harm respkv, Redis with Sentinel, and a Redis Cluster in the same ways, and count what becomes of the writes.

python tools/chaos.py                                 # all scenes with respkv
python tools/chaos.py --scene one-dies --against all  # one scene with all systems
"""

from __future__ import annotations

import argparse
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
from tools.faults.scenes import SCENES
from tools.faults.systems import SYSTEMS, running

WRITERS = 8
PAUSE_S = 0.01
COLUMNS = ("acknowledged", "refused", "unknown", "lost", "doubled", "revived")
EXAMPLES = 10


def play(scene: str, against: str, seconds: float, folder: Path, *, directives: Sequence[str]) -> Ledger:
    """Play a scene on a new system under load, and compare the data with the replies afterwards."""
    ledger = Ledger()
    with running(against, folder, directives) as system:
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


def row(scene: str, against: str, ledger: Ledger) -> str:
    """Return the line of the table for one scene."""
    counts = ledger.outcomes + ledger.wrong
    return (
        f"| {scene} | {against} | "
        + " | ".join(f"{counts[name]:,}" for name in COLUMNS)
        + f" | {ledger.longest_gap[0]:.1f} s |"
    )


def main(arguments: list[str]) -> int:
    """Play the scenes, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scene", choices=SCENES, action="append", help="play only this one; can be repeated")
    parser.add_argument("--against", choices=[*SYSTEMS, "all"], default="respkv")
    parser.add_argument("--seconds", type=float, default=20.0, help="how long the clients write in each scene")
    parser.add_argument("--directives", default="", metavar="'--NAME VALUE ...'", help="change settings of respkv")
    parser.add_argument("--keep", type=Path, help="keep data and logs in this new directory")
    parser.add_argument("-v", action="store_true", help="show errors, and which elements are wrong")
    options = parser.parse_args(arguments)
    print(f"| scene | system | {' | '.join(COLUMNS)} | longest gap |\n|{'---|' * (len(COLUMNS) + 3)}", flush=True)
    is_fine = True
    for scene, against in product(options.scene or SCENES, SYSTEMS if options.against == "all" else [options.against]):
        with tempfile.TemporaryDirectory() as name:
            folder = (options.keep or Path(name)) / scene / against
            # A cluster with the data of an earlier run would have doubled elements.
            folder.mkdir(parents=True)
            ledger = play(scene, against, options.seconds, folder, directives=options.directives.split())
        print(row(scene, against, ledger), flush=True)
        if options.v:
            told = [
                f"longest gap: {ledger.longest_gap}",
                *map(str, ledger.errors.most_common()),
                *ledger.examples[:EXAMPLES],
            ]
            print("\n".join(told), flush=True)
        is_fine = is_fine and (against != "respkv" or not ledger.wrong.total())
    return 0 if is_fine else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
