"""The verdict of `tools/soak.py` on growth, its measurements of processes and folders, and its options."""

from __future__ import annotations

import subprocess
import sys
import time
from random import Random

import pytest

from tools import soak
from tools.soaking.failovers import Fault, describe_failovers, find_failovers
from tools.soaking.growth import QUARTERS, judge_growth
from tools.soaking.usage import ProcessUse, descendants, folder_use, process_use
from tools.soaking.watch import ARCHIVE_TOLERANCES, TOLERANCES

HOUR_S, SAMPLE_S = 3600, 5


def quarters_of(value_at):
    """Return the samples of a run of an hour."""
    length_s = HOUR_S // QUARTERS
    return [[value_at(s) for s in range(start, start + length_s, SAMPLE_S)] for start in range(0, HOUR_S, length_s)]


def has_grown(figure, value_at):
    return judge_growth(quarters_of(value_at), TOLERANCES[figure]).has_grown


def sawtooth(seconds, *, period_s):
    return seconds % period_s / period_s


@pytest.mark.parametrize("period_s", [37, 300, 640, 900])
def test_sawtooth_passes_in_any_phase_and_fails_with_a_slow_leak_below_it(period_s):
    for shift_s in range(0, period_s, period_s // 7):

        def level(seconds, shift_s=shift_s):
            return 100 + 40 * sawtooth(seconds + shift_s, period_s=period_s)

        assert not has_grown("memory MB", level)
        # A third of a MB in a minute is far less than a tooth.
        assert has_grown("memory MB", lambda seconds, level=level: level(seconds) + seconds / 180)


def test_warm_up_noise_and_a_single_stall_pass():
    random = Random(1)
    assert not has_grown("memory MB", lambda seconds: min(50 + seconds / 10, 120) + random.uniform(-3, 3))
    assert not has_grown("memory MB", lambda seconds: 400 if 3000 <= seconds < 3020 else 120)


def test_leak_that_begins_in_the_second_half_fails():
    assert has_grown("memory MB", lambda seconds: 100 + max(seconds - 1800, 0) / 100)
    assert has_grown("memory MB", lambda seconds: 100 + max(seconds - 3000, 0) / 10)


def test_teeth_that_get_higher_fail():
    assert has_grown("memory MB", lambda seconds: 100 + seconds / 30 * sawtooth(seconds, period_s=300))


@pytest.mark.parametrize(("figure", "level"), [("threads", 12), ("open files", 37), ("children", 1)])
def test_one_handle_that_is_lost_in_each_round_fails(figure, level):
    assert not has_grown(figure, lambda seconds: level + seconds // 20 % 3)
    assert has_grown(figure, lambda seconds: level + seconds // 20 % 3 + seconds // 300)


def test_archive_may_grow_as_much_as_the_rate_of_writes():
    quarters, tolerance = [[400], [400], [600], [800]], ARCHIVE_TOLERANCES["disk MB"]
    assert judge_growth(quarters, tolerance.scaled(1)).has_grown
    assert not judge_growth(quarters, tolerance.scaled(2)).has_grown


def test_quarter_without_samples_gets_no_verdict():
    with pytest.raises(ValueError, match="no samples"):
        judge_growth([[1], [1], [1], []], TOLERANCES["threads"])


CHILD = """
import sys, threading
peak = b"x" * (64 << 20)
del peak
kept = b"x" * (16 << 20)
files = [open(sys.executable, "rb") for _ in range(20)]
threading.Thread(target=threading.Event().wait, daemon=True).start()
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_child_process_is_found_and_measured():
    command = [sys.executable, "-c", f"import subprocess, sys; subprocess.run([sys.executable, '-c', {CHILD!r}])"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdout.readline()
        (child,) = descendants(parent.pid)
        use = process_use(child)
    assert (use.threads, use.open_files) == (2, 23)
    assert 16 << 20 < use.allocated_bytes < 64 << 20 < use.peak_bytes
    assert process_use(child) == ProcessUse()


def test_hard_links_count_once(tmp_path):
    (tmp_path / "table").write_bytes(bytes(1000))
    (tmp_path / "held").hardlink_to(tmp_path / "table")
    (tmp_path / "log").write_bytes(bytes(10))
    assert folder_use(tmp_path) == (2, 1010)


@pytest.mark.parametrize(
    ("arguments", "is_expiry", "rate"),
    [("", False, 1000), ("--expiry", True, 10_000), ("--down --rate 4000", True, 4000), ("--evict 4mb", True, 10_000)],
)
def test_options_choose_the_run(arguments, is_expiry, rate):
    options = soak.parse(arguments.split())
    assert (options.expiry, options.rate) == (is_expiry, rate)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--counters 50", "--counters needs --expiry"),
        ("--down --maxmemory 8mb", "--maxmemory does not go with --expiry"),
        ("--nodes 2", "at least 3 nodes"),
        ("--rate 0", "at least 1"),
    ],
)
def test_option_that_cannot_apply_is_refused(arguments, message, capsys):
    with pytest.raises(SystemExit):
        soak.parse(arguments.split())
    assert message in capsys.readouterr().err


def test_a_failover_counts_once_and_is_false_unless_its_own_node_was_harmed_then():
    def line(second, node, state):
        stamp = time.strftime("%d %b %Y %H:%M:%S", time.localtime(1e9 + second))
        return f"7:M {stamp}.250 * node {node * 8} is {state} to lead"

    first = [line(10, "a", "unfit"), line(11, "b", "unfit"), line(20, "a", "fit"), line(30, "a", "unfit")]
    logs = {"n1": "\n".join(first), "n2": line(11, "a", "unfit")}
    failovers = find_failovers(logs, [Fault("a" * 8, "SIGKILL", 1e9 + 10, 1e9 + 10.1)])
    assert describe_failovers(failovers).splitlines() == [
        "failovers: 2 false, 1 after SIGKILL",
        f"FALSE FAILOVER n1: {first[1]}",
        f"FALSE FAILOVER n1: {first[3]}",
    ]
