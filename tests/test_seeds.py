"""`tools/seeds.py` shares seeds among all kinds, resumes, pauses, and says how to repeat a failure."""

from __future__ import annotations

import json
import signal
import subprocess
import sys

import pytest

from tools.cluster.harness import ROOT, wait_until

pytestmark = pytest.mark.slow

PROGRAM = """
import os, sys, types
from tools import seeds, simulate

def play_seed(seed, options):
    if seed == 103:
        os.kill(os.getpid(), 9)
    return types.SimpleNamespace(violations=["a write was lost"] * (seed == 111)), 1.0

simulate.play_seed = play_seed
seeds.is_measurement_running = lambda: os.path.exists(sys.argv[2] + "/measuring")
sys.exit(seeds.main(sys.argv[1:]))
"""
"""Its seeds take no time. One crashes, and one fails."""


def command(folder, *arguments):
    return [sys.executable, "-c", PROGRAM, "--dir", folder, *arguments]


def run(folder, *arguments):
    return subprocess.run(command(folder, *arguments), cwd=ROOT, capture_output=True, text=True, check=False)


def seeds_in(folder):
    (journal,) = folder.glob("*.jsonl")
    return sorted(json.loads(line)["seed"] for line in journal.read_text().splitlines())


def test_a_resumed_run_plays_each_seed_once_and_reports_all_failures(tmp_path):
    assert run(tmp_path, "5", "--first", "100").returncode == 1
    with next(tmp_path.glob("*.jsonl")).open("a") as journal:
        journal.write('{"place":5,"se')
    done = run(tmp_path, "36")
    assert (done.returncode, seeds_in(tmp_path)) == (1, list(range(100, 136)))
    table, failures = done.stdout.split("\n\n")
    assert [line.split()[-3] for line in table.splitlines()[1:]] == ["2"] * 18 + ["36"]
    assert failures.splitlines()[1:] == [
        ".venv/bin/python tools/simulate.py --gray --seed 103 -v",
        "    its process has ended: Killed",
        ".venv/bin/python tools/simulate.py --mixed --with 'change streams' --seed 111 -v",
        "    a write was lost",
    ]
    assert "its first seed is 100" in run(tmp_path, "28", "--first", "7").stderr


def test_a_run_pauses_for_a_measurement_and_is_no_success_until_its_time_is_up(tmp_path):
    (tmp_path / "measuring").touch()
    with subprocess.Popen(command(tmp_path, "1h", "--processes=1"), cwd=ROOT, stderr=subprocess.PIPE) as process:
        try:
            assert any(line.startswith(b"paused") for line in process.stderr)
            assert "another run uses" in run(tmp_path, "1").stderr
            assert len(seeds_in(tmp_path)) <= 1
            (tmp_path / "measuring").unlink()
            wait_until("it goes on", lambda: len(seeds_in(tmp_path)) > 1)
        finally:
            process.send_signal(signal.SIGTERM)
        assert process.wait() == 130
    assert run(tmp_path, "1s").returncode == 0


def test_every_kind_of_the_simulator_has_a_share_and_only_measurements_pause_the_run():
    # Importing the tool would load compiled code into this process.
    program = r"""
from tools.seeds import KINDS, MEASUREMENT, simulate
(kinds,) = simulate.build_parser()._mutually_exclusive_groups
assert {action.option_strings[0] for action in kinds._group_actions} <= set(KINDS)
lines = ["/v/python3.14 tools/benchmark.py --loads ", "python -m tools.chaos ", "vi soak.py ", "python test_soak.py "]
assert [line for line in lines if MEASUREMENT.match(line.replace(" ", "\0").encode())] == lines[:2]
"""
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)
