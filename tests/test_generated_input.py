"""Damaged input for each parser: it is accepted, or refused with a clear error. `tools/fuzz.py` searches for longer."""

from __future__ import annotations

import random
import sys
import tracemalloc
from itertools import islice
from pathlib import Path

import msgspec
import pytest

from respkv.transport import frames
from tools import fuzz
from tools.fuzzing import cluster
from tools.fuzzing.targets import TARGETS

COUNTS = {
    "resp": 300,
    "dump": 2000,
    "rdb": 200,
    "conf": 150,
    "acl": 100,
    "path": 500,
    "json": 60,
    "link": 1500,
    "frames": 25,
    "log": 80,
    "records": 150,
    "share": 150,
    "notes": 150,
    "search": 500,
}
MEMORY_BYTES_MAX = 64 << 20


@pytest.mark.slow
@pytest.mark.parametrize("name", TARGETS)
def test_damaged_input_is_accepted_or_refused(name: str, tmp_path: Path) -> None:
    target, verdicts = TARGETS[name], set()
    # Whole nodes take too long under tracemalloc.
    if not target.is_structured:
        tracemalloc.start()
    try:
        for data in [b"", b"\xff" * 100, *islice(target.inputs(random.Random(name)), COUNTS[name])]:
            try:
                verdicts.add(target.accepts(data))
                assert tracemalloc.get_traced_memory()[1] < MEMORY_BYTES_MAX
            except Exception as error:
                (tmp_path / "input").write_bytes(data)
                error.add_note(f"python tools/fuzz.py {name} --replay {tmp_path / 'input'}")
                raise
    finally:
        tracemalloc.stop()
    # Otherwise the mistakes would be harmless, or would never get past the first check.
    assert verdicts == {True, False} or name in {"frames", "log"}


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", sorted(TARGETS.keys() - {"resp"}))
def test_seeds_are_valid(name: str) -> None:
    assert all(map(TARGETS[name].accepts, TARGETS[name].seeds()))


@pytest.mark.slow
def test_conversations_have_each_kind_of_message_and_each_rpc() -> None:
    """For a new one, add a scene to `tools.fuzzing.cluster.frame_seeds`."""
    conversations = [msgspec.msgpack.decode(seed, type=cluster.Conversation) for seed in cluster.frame_seeds()]
    found = {each for conversation in conversations for each in cluster.sections_in(conversation)}
    process = cluster.stopped_world().processes[0]
    process.start()
    assert process.node.frame_handlers._handlers.keys() - {kind for kind, _ in found} == set()
    assert (
        process.node.rpc_server._handlers.keys() - {name.decode() for kind, name in found if kind == frames.REQUEST}
        == set()
    )


def test_the_tool_replays_an_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "input").write_bytes(b"port many")
    monkeypatch.setattr("sys.argv", ["fuzz.py", "conf", "--replay", str(tmp_path / "input")])
    assert fuzz.main() == 0
    assert capsys.readouterr().out == "refused with a clear error\n"


def test_the_tool_says_how_to_install_atheris(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "atheris", None)
    monkeypatch.setattr("sys.argv", ["fuzz.py"])
    assert "pip install atheris" in fuzz.main()
