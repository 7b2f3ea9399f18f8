"""The tables of `respkv hot` and `respkv large`."""

from __future__ import annotations

import pytest

from respkv.cli.output import print_parts
from respkv.cli.top_keys import gap_parts, hot_parts, large_parts
from respkv.commands.cluster.top_reports import Gap, Hot, HotKey, Large, LargeKey

ADDRESSES = {"a": "127.0.0.1:7001", "b": "127.0.0.1:7002"}
GAPS = [Gap("b", "it is down")]


def lines_of(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]


def test_hot_keys_are_plain_text_and_a_partial_answer_says_so(capsys: pytest.CaptureFixture[str]) -> None:
    keys = [
        HotKey(key=name, is_cut=False, database=1, nodes=["b", "a"], reads_per_s=20.0, writes_per_s=5.0)
        for name in ("[red]\x1b", "k" * 500, "")
    ]
    report = Hot(is_partial=True, gaps=GAPS, addresses=ADDRESSES, seconds=2, total_per_s=100.0, keys=keys)
    print_parts(*hot_parts(report), *gap_parts(report))
    *rows, last = lines_of(capsys)[2:]
    assert [row.partition(" 1 20.0 5.0 25")[0] for row in rows] == ["[red]\\x1b", "k" * 100 + "...", '""']
    assert rows[0].endswith("127.0.0.1:7002 127.0.0.1:7001")
    assert last == "[WARN] The answer is partial. Node 127.0.0.1:7002: it is down."


def test_large_keys_come_with_the_size_of_those_that_may_be_missing(capsys: pytest.CaptureFixture[str]) -> None:
    keys = [LargeKey(key="jobs", is_cut=False, database=0, nodes=["a"], type="list", bytes=900, elements=30)]
    report = Large(
        is_partial=False,
        gaps=GAPS,
        addresses=ADDRESSES,
        by_bytes=keys,
        by_elements=keys,
        unlisted_bytes_max=128,
        unlisted_elements_max=0,
    )
    print_parts(*large_parts(report), *gap_parts(report))
    lines = lines_of(capsys)
    assert lines.count("jobs 0 list 900 B 30 127.0.0.1:7001") == 2
    assert lines[-2:] == [
        "Keys of up to 128 B may be missing.",
        "Other replicas have answered for node 127.0.0.1:7002: it is down.",
    ]
