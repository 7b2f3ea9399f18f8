"""Keys that keep siblings, written through a node that lacks the value to replace."""

from __future__ import annotations

import pytest

from respkv.versions.records import siblings_count
from tests.simulation.scene import Scene, both_ways

SIBLINGS = {"conflict-resolution": "siblings"}


def values(scene: Scene, index: int, key: str) -> object:
    (reply,) = scene.ask(index, f"RESPKV SIBLINGS {key}")
    assert isinstance(reply, list)
    return reply[1]


def test_a_single_writer_creates_no_siblings_when_the_coordinator_changes() -> None:
    # The second replica missed the first SET, coordinated the second one, and did not replace the value that it did not
    # have.
    scene = Scene(nodes=4, directives=SIBLINGS)
    key = scene.key_of(primary=0, without=3)
    second = scene.world.primaries(key.encode())[1].index
    scene.cut(*both_ways(0, second))
    assert scene.ask(3, f"SET {key} a", f"MSET {{{key}}}2 a") == [b"OK", b"OK"]
    scene.process(0).kill()
    scene.run(5.0)
    assert scene.node(second).store.get(key.encode()) == b""
    assert scene.ask(3, f"SET {key} b", f"MSET {{{key}}}2 b") == [b"OK", b"OK"]
    assert values(scene, 3, key) == values(scene, 3, f"{{{key}}}2") == [b"b"]


@pytest.mark.slow
def test_a_set_replaces_what_its_connection_read_even_on_fallbacks() -> None:
    # Without the GET, the fallback would not know of "a", and "a" would be back after the cut.
    scene = Scene(nodes=5, directives=SIBLINGS)
    key = next(
        f"k{number}"
        for number in range(10_000)
        if {owner.index for owner in scene.world.primaries(b"k%d" % number)} == {0, 1, 2}
    )
    cuts = both_ways(3, 0, 1, 2) + both_ways(4, 0, 1, 2)
    assert scene.ask(3, f"SET {key} a", f"GET {key}") == [b"OK", b"a"]
    scene.cut(*cuts)
    scene.run(10.0)
    assert scene.ask(3, f"SET {key} b", f"DEL {key}") == [b"OK", 1]
    scene.mend(*cuts)
    scene.run(10.0)
    scene.wait_for_rest()
    assert values(scene, 0, key) == []


@pytest.mark.slow
def test_two_sets_in_one_pipeline_after_a_read_make_no_siblings() -> None:
    """Both replaced only what the GET had read. Earlier tests waited for the reply to the first SET."""
    scene = Scene(directives={"conflict-resolution": "siblings"})
    for index in range(3):
        assert scene.ask(index, "SET k read", "GET k") == [b"OK", b"read"]
        assert scene.ask(index, "SET k first", "SET k second") == [b"OK", b"OK"]
        scene.wait_for_rest()
        assert siblings_count(scene.node(index).store.get(b"k")) == 1
