"""A fixed round of seeds of each kind. They run in `tools/simulate.py`, so that CI plays them with compiled code."""

from __future__ import annotations

import subprocess
import sys
from itertools import pairwise

import pytest

from tools.cluster.harness import ROOT

ROUNDS = {
    "": 40,
    "--mixed": 50,
    "--mixed --paged": 10,
    "--mixed --with overload": 5,
    "--reads": 12,
    "--mixed --reads": 5,
    "--regions --reads": 3,
    "--regions": 30,
    "--gray": 20,
    "--waking": 20,
    "--pipelines": 5,
    "--overload": 8,
}
"""The options of each kind, and how many of its seeds are played. `test_linearizable_seeds.py` has those seeds."""
SEEDS_IN_CI, SEEDS_IN_A_TEST = 3, 6
"""CI plays the first seeds of each kind, and the stage `release` the rest. Starting the tool costs one seed's time."""
FIRST_SEED = 201
"""Other tests play the lower ones."""


def play_seeds(options):
    """Check that the seeds pass, and return the line that each has printed."""
    command = [sys.executable, "tools/simulate.py", "--processes", "1", "--verbose", *options.split()]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    lines = [line for line in done.stdout.splitlines() if line.startswith("seed ")]
    print(*lines, sep="\n")  # noqa: T201 - `-rP` shows the digests
    return lines


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "first", "end"),
    [
        pytest.param(kind, FIRST_SEED + start, FIRST_SEED + stop, marks=[pytest.mark.release] if start else [])
        for kind, count in ROUNDS.items()
        for start, stop in pairwise([0, *range(SEEDS_IN_CI, count, SEEDS_IN_A_TEST), count])
    ],
)
def test_seeds(kind, first, end):
    assert len(play_seeds(f"--seeds {first}:{end} {kind}")) == end - first


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "seed"),
    [
        ("hang", 202),
        pytest.param("crash", 202, marks=pytest.mark.release),
        pytest.param("dead-link-in", 204, marks=pytest.mark.release),
    ],
)
def test_gray_failures_on_24_nodes(fault, seed):
    (line,) = play_seeds(f"--seeds {seed} --gray --with {fault} --nodes 24")
    assert f" 24 nodes, {fault}," in line
