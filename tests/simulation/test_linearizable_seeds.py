"""Seeds of `tools/simulate.py --linearizable`, and short scenes of what such seeds have found."""

import pytest

from respkv.datatypes.elements import directory, sections
from respkv.simulation.linearizable.linearizable_scenario import draw_linearizable
from respkv.simulation.verdict import play
from tests.simulation.scene import Scene


@pytest.mark.quick
@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(1, 11))
def test_seed(seed):
    assert play(draw_linearizable(seed)).violations == [], f"python tools/simulate.py --linearizable --seed {seed} -v"


@pytest.mark.parametrize(
    "lines",
    [
        ["MULTI", "DECR stock", "RPUSH orders x", "EXEC"],
        ["EVAL redis.call('decr','stock')redis.pcall('rpush','orders','x') 2 stock orders"],
    ],
)
def test_full_memory_refuses_the_whole_step(lines, monkeypatch):
    """The commands before the one that added to a large collection took effect."""
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    # The list of the pages cannot leave memory.
    monkeypatch.setattr(directory, "UNITS_MAX", 2)
    scene = Scene(
        nodes=1, directives={"db2-consistency": "linearizable", "replication-factor": "1", "maxmemory": "500"}
    )
    scene.ask(0, "SELECT 2", "SET stock 5", "RPUSH orders " + " ".join(["x" * 100] * 20))
    length = 20
    while isinstance(scene.ask(0, "SELECT 2", "RPUSH orders " + "x" * 100)[-1], int):
        length += 1
        assert length < 100, "the memory never fills"
        scene.run(0.5)
    *_, refusal, stock, count = scene.ask(0, "SELECT 2", *lines, "GET stock", "LLEN orders")
    assert (str(refusal).split()[0], stock, count) == ("OOM", b"5", length)
    assert scene.ask(0, "SELECT 2", "MULTI", "INCR stock", "LPOP orders", "EXEC")[-1] == [6, b"x" * 100]
