"""Scripts and functions outlast the processes that know them, and keep the promises with undeclared keys."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.scripting.interpreter import sha1_of
from respkv.simulation.clients import Reader
from respkv.simulation.seeds import draw
from respkv.simulation.verdict import play
from tests.simulation.scene import Scene

SCRIPT = b"return redis.call('INCR', KEYS[1])"
LIBRARY = b"#!lua name=lib\nredis.register_function('up', function(keys) return redis.call('INCR', keys[1]) end)"


@pytest.mark.slow
def test_nodes_know_scripts_and_functions_after_restarts_and_after_being_down() -> None:
    scene = Scene(nodes=5)
    scene.process(4).kill()
    scene.run(5.0)
    first = Reader(scene.world, scene.process(0))
    assert first.ask([b"SCRIPT", b"LOAD", SCRIPT], [b"FUNCTION", b"LOAD", LIBRARY]) == [sha1_of(SCRIPT), b"lib"]
    scene.run(2.0)
    scene.process(4).start()
    scene.wait_for_rest()
    calls = [[b"EVALSHA", sha1_of(SCRIPT), b"1", b"{%d}" % number] for number in range(40)]
    calls += [[b"FCALL", b"up", b"1", b"{%d}" % number] for number in range(40)]
    assert Reader(scene.world, scene.process(4)).ask(*calls) == [1] * 40 + [2] * 40
    scene.run(2.0)
    for process in scene.world.processes:
        process.kill()
    for process in scene.world.processes:
        process.start()
    scene.wait_for_rest()
    scene.run(2.5)
    for index in range(5):
        replies = Reader(scene.world, scene.process(index)).ask(*calls, [b"FUNCTION", b"STATS"])
        assert replies[:80] == [3 + 2 * index] * 40 + [4 + 2 * index] * 40
        assert replies[80] == [
            b"running_script",
            None,
            b"engines",
            [b"LUA", [b"libraries_count", 1, b"functions_count", 1]],
        ]


@pytest.mark.slow
def test_a_script_finds_recent_values_of_undeclared_keys_after_its_first_write() -> None:
    """The leader had just returned. A script that took a job from a list then found no data of this job."""
    scene = Scene(nodes=5, directives={"handoff-rate-min": "1024", "handoff-rate-max": "1024"})
    scene.process(0).kill()
    scene.run(4.0)
    names = [name for name in map(str, range(999)) if scene.world.primaries(name.encode())[0].index == 0]
    # The first hints are delivered at once, so these fill them.
    assert scene.ask(4, *(f"SET first{{{name}}} {'x' * 100}" for name in names)) == [b"OK"] * len(names)
    for name in names[:20]:
        assert scene.ask(4, f"RPUSH {{{name}}} job", f"HSET {{{name}}}:job data x") == [1, 1]
    scene.process(0).start()
    while not scene.world.is_connected():
        scene.run(0.001)
    source = b"local id = redis.call('LPOP', KEYS[1]) return {id, redis.call('HGET', KEYS[1] .. ':' .. id, 'data')}"
    client = Reader(scene.world, scene.process(0))
    assert (
        client.ask(*([b"EVAL", source, b"1", b"{%b}" % name.encode()] for name in names[:20])) == [[b"job", b"x"]] * 20
    )


@pytest.mark.slow
@pytest.mark.release_cases
@pytest.mark.parametrize("seed", [4, 7, 10, 11])
def test_commands_in_scripts_that_declare_no_keys_pass_all_checks(seed: int) -> None:
    scenario = replace(draw(seed), undeclared=True, faults=("cut", "slow-link"), fault_pause_s=0.4, think_s=0.03)
    assert play(scenario).violations == []
