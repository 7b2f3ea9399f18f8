"""`tools/benchmark.py` refuses `--baseline` for a measurement that would ignore it."""

from __future__ import annotations

import pytest

from tools import benchmark


def parsed(monkeypatch, options):
    monkeypatch.setattr("sys.argv", ["benchmark.py", *options, "--baseline", str(benchmark.TOP)])
    return benchmark._arguments()


@pytest.mark.parametrize("options", [[], ["--types"], ["--sweep"], ["--cache"], ["--shards"], ["--flush"]])
def test_a_baseline_that_would_be_ignored_is_refused(monkeypatch, capsys, options):
    with pytest.raises(SystemExit, match="2"):
        parsed(monkeypatch, options)
    assert "--baseline needs one of --loads, " in capsys.readouterr().err


@pytest.mark.parametrize(
    "option", ["--loads", "--overload", "--regions", "--backups", "--documents", "--size", "--moves"]
)
def test_a_baseline_is_accepted_where_it_is_compared(monkeypatch, option):
    assert parsed(monkeypatch, [option]).baseline == benchmark.TOP
