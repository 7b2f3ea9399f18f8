"""A seed always means the same run. Nothing depends on the order of sets, which differs between Python processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from respkv.simulation.features import Feature
from respkv.simulation.mixed.mixed_scenario import draw_mixed
from respkv.simulation.seeds import draw
from respkv.simulation.verdict import play

ROOT = Path(__file__).parent.parent.parent
SEEDS = {12: (), 55: ("outages",)}
"""Seeds, and the rare features that they are played with."""
PROGRAM = """
from respkv.simulation.seeds import draw
from respkv.simulation.verdict import play
print(*(play(draw(seed, forced=forced)).digest for seed, forced in {seeds}.items()))
"""


@pytest.mark.slow
def test_a_seed_gives_the_same_run_in_every_process() -> None:
    digests = [str(play(draw(seed, forced=forced), keep_trace=True).digest) for seed, forced in SEEDS.items()]
    environment = {**os.environ, "PYTHONHASHSEED": "77", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM.format(seeds=SEEDS)], env=environment, capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == digests


@pytest.mark.slow
def test_a_seed_with_indexes_gives_the_same_run_in_every_process() -> None:
    program = """
from respkv.simulation.mixed.mixed_scenario import draw_mixed
from respkv.simulation.verdict import play
print(play(draw_mixed(323)).digest)
"""
    scenario = draw_mixed(323)
    assert Feature.INDEXES in scenario.features
    environment = {**os.environ, "PYTHONHASHSEED": "77", "PYTHONPATH": str(ROOT)}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.strip() == str(play(scenario).digest)
