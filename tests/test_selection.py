"""`tools/test PATH` finds the tests that guard a file, and `.ci/run` knows its stages."""

from __future__ import annotations

import pytest

from tools import checks, guards
from tools.selection import ROOT, measured_guards, patched_files, scenes, select


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "test"),
    [
        ("respkv/cluster/verdicts.py", "tests/cluster/test_verdicts.py"),
        ("respkv/engine/plans/own_copies.py", "tests/engine/test_confirmed_copies.py"),
        ("respkv/cli/ready.py", "tests/processes/test_ready.py"),
        ("respkv/commands/keys/scan.py", "tests/commands/test_small_scans.py"),
        ("respkv/commands/server/revoking.py", "tests/node/test_edits.py"),
        ("respkv/moments", "tests/moments/test_taking.py"),
        ("respkv/leader/executor.py", "tests/cluster/test_failover.py"),
        ("respkv/node/upkeep/change_collector.py", "tests/simulation/test_change_streams.py"),
        ("respkv/node/clients/order.py", "tests/node/test_pipeline_order.py"),
        ("respkv/node/clients/session.py", "tests/node/test_pipeline_order.py"),
        ("respkv/node/clients/session.py", "tests/node/test_mixes.py"),
        ("respkv/node/clients/session.py", "tests/node/test_gaps.py"),
        ("respkv/node/clients/session.py", "tests/engine/test_ordering.py"),
        ("respkv/engine/plans/pops.py", "tests/engine/test_blocking.py"),
        ("respkv/linearizable/kept_replies.py", "tests/engine/test_retries.py"),
    ],
)
def test_a_source_selects_its_tests(source: str, test: str) -> None:
    tests, others = select([source, "-x"])
    assert test in tests
    assert "tests/node/test_failover.py" not in tests
    assert others == ["-x"]


def test_the_value_of_an_option_is_no_path() -> None:
    options = ["-k", "tools", "--ignore", "tests/cli", "-n", "0"]
    assert select([*options, "tests/cluster"]) == (["tests/cluster"], options)


@pytest.mark.slow
def test_all_scenes_are_found_and_all_named_files_exist() -> None:
    assert [bug for bug, tests in scenes().items() if not tests or not any(patched_files().get(bug, ()))] == []
    gone = [source for source, tests in measured_guards().items() if not (ROOT / source).is_file() or not tests]
    assert gone == [], "rename or delete their lines in tools/guards.txt"


def test_the_only_file_that_runs_a_line_is_chosen_before_cheaper_ones() -> None:
    lines = {f"common{number}": {1, 2, 3} for number in range(30)} | {"special": {1, 4}}
    chosen = guards.choose(lines, dict.fromkeys(lines, 1.0) | {"special": 100.0})
    assert ("special" in chosen, len(chosen)) == (True, guards.FILES_MAX)


@pytest.mark.slow
def test_a_file_without_tests_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert checks.main(["LICENSE"]) == checks.EXIT_USAGE
    assert "no tests found for LICENSE" in capsys.readouterr().err


def test_an_unknown_stage_is_refused_with_the_choices(capsys: pytest.CaptureFixture[str]) -> None:
    assert checks.main(["--stage=units"]) == checks.EXIT_USAGE
    assert capsys.readouterr().err == "unknown stage 'units': choose one of static, unit, real-nodes, scenes, release\n"


def test_ci_offers_the_same_stages() -> None:
    assert f"\n{' | '.join([checks.STATIC, *checks.TEST_STAGES])}) stage=" in (ROOT / ".ci/run").read_text()
