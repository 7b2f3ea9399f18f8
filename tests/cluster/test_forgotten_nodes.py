"""A node starts with its old directory after it was forgotten.

Meanwhile its keys were deleted, reaped and used again.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import cast

import pytest

from respkv.cluster.published import CLEANUP
from respkv.datatypes.elements import sections
from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways

QUICK_REAPING = {"tombstone-grace": "1", "conflict-resolution-prefix": "sibling siblings"}
SLOW = {"handoff-rate-min": "1024", "handoff-rate-max": "1024"}
OLD = 2
"""The node that is forgotten."""


def forget(scene: Scene) -> None:
    """Remove the node from the ring. It has to be away."""
    node = scene.process(OLD).me
    scene.run(6.0)
    assert scene.ask(0, f"RESPKV LEAVE {node}") == [b"OK"]
    scene.wait_until(lambda: scene.ask(0, f"RESPKV FORGET {node}") == [b"OK"], within_s=200.0)


def delete_and_reap(scene: Scene, keys: Iterable[str]) -> None:
    names = [key.encode() for key in keys]
    assert scene.ask(0, f"DEL {b' '.join(names).decode()}") == [len(names)]
    scene.wait_until(lambda: not any(held_record(scene.process(index), key) for index in (0, 1) for key in names))


def wait_for_return(scene: Scene) -> None:
    scene.wait_until(lambda: scene.process(OLD).me in scene.node(0).cluster.ring.voters, within_s=200.0)
    scene.wait_for_rest()
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_names_that_were_used_again_get_nothing_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    many = " ".join(map(str, range(20)))
    # For each key: its first use, its second one, how it is read, and what that has to return.
    uses: dict[str, tuple[list[str], str, str, object]] = {
        "queue": (["RPUSH % done"], "RPUSH % new", "LRANGE % 0 -1", [b"new"]),
        "admins": (["SADD % fired"], "SADD % hired", "SMEMBERS %", [b"hired"]),
        "counter": (["INCRBY % 100"], "INCR %", "GET %", b"1"),
        "number": (["SET % 100"], "INCR %", "GET %", b"1"),
        "cart": (["HSET % old 1", "EXPIRE % 3600"], "HSET % new 1", "TTL %", -1),
        "lock": (["SET % old EX 3600"], "HSET % new 1", "TTL %", -1),
        "scores": (["ZINCRBY % 100 a"], "ZINCRBY % 1 a", "ZSCORE % a", b"1"),
        "events": (["XADD % * old 1"], "XADD % * new 1", "XLEN %", 1),
        "retyped": (["RPUSH % old"], "SADD % new", "TYPE %", b"set"),
        "large": ([f"SADD % {many}", "EXPIRE % 3600"], "SADD % new", "SMEMBERS %", [b"new"]),
        "grown": (["SADD % old"], f"SADD % {many}", "SCARD %", 20),
    }
    scene = Scene(directives=QUICK_REAPING)
    scene.ask(0, *(line.replace("%", key) for key, use in uses.items() for line in use[0]), "SET sibling old")
    scene.wait_for_rest()
    scene.process(OLD).kill()
    forget(scene)
    delete_and_reap(scene, [*uses, "sibling"])
    scene.ask(1, *(use[1].replace("%", key) for key, use in uses.items()), "SET sibling new")
    scene.process(OLD).start()
    wait_for_return(scene)
    for index in range(3):
        found = {key: scene.ask(index, use[2].replace("%", key))[0] for key, use in uses.items()}
        assert found == {key: use[3] for key, use in uses.items()}
        ttl, siblings = scene.ask(index, "TTL large", "RESPKV SIBLINGS sibling")
        assert (ttl, cast("list[object]", siblings)[1]) == (-1, [b"new"])


@pytest.mark.slow
def test_old_copies_are_not_read_while_they_are_handed_over() -> None:
    """Leaders ask a node that has returned for hinted writes, and it may be the fallback of a replica that is down."""
    scene = Scene(directives=QUICK_REAPING | SLOW)
    keys = [f"k{number}" for number in range(200)]
    scene.ask(0, *(f"SADD {key} old" for key in keys))
    scene.wait_for_rest()
    scene.process(OLD).kill()
    forget(scene)
    delete_and_reap(scene, keys)
    scene.process(OLD).start()
    scene.wait_until(
        lambda: scene.process(OLD).me in scene.node(0).live.usable() & scene.node(0).cluster.members, step_s=0.01
    )
    scene.run(0.1)
    assert scene.ask(0, *(f"SADD {key} new" for key in keys[::2]), *(f"SCARD {key}" for key in keys[::2])) == [1] * len(
        keys
    )
    scene.process(1).kill()
    scene.run(1.0)
    assert (
        scene.node(OLD).membership.application_value(scene.process(OLD).me, CLEANUP)
        != f"{scene.node(OLD).cluster.ring.epoch}.0"
    )
    for index in (0, OLD):
        assert 1 not in scene.ask(index, *(f"SISMEMBER {key} old" for key in keys))
        scene.ask(index, *(f"SADD {key} new" for key in keys))
    scene.process(1).start()
    wait_for_return(scene)
    assert scene.ask(1, *(f"SISMEMBER {key} old" for key in keys)) == [0] * len(keys)


@pytest.mark.slow
def test_a_forgotten_node_hands_over_later_writes_that_only_it_has() -> None:
    """It was cut off, and went on serving.

    What it wrote over a key that the others have deleted is lost with that key.
    """
    scene = Scene(directives={**QUICK_REAPING, "read-quorum": "one", "write-quorum": "one"})
    scene.ask(0, "SADD kept a", "SADD reused old", "INCRBY counter 100", "SET lock old")
    scene.wait_for_rest()
    cut = both_ways(OLD, 0, 1)
    scene.cut(*cut, breaks=True)
    forget(scene)
    delete_and_reap(scene, ["reused", "counter", "lock"])
    assert scene.ask(0, "SADD reused new", "INCR counter") == [1, 1]
    writes = ["SADD kept b", "SET fresh v", "SADD reused late", "INCR counter", "EXPIRE lock 3600"]
    assert scene.ask(OLD, *writes) == [1, b"OK", 1, 101, 1]
    scene.run(2.0)
    scene.mend(*cut, breaks=True)
    wait_for_return(scene)
    assert scene.ask(0, "SCARD kept", "GET fresh", "SMEMBERS reused", "GET counter", "GET lock") == [
        2,
        b"v",
        [b"new"],
        b"1",
        None,
    ]


@pytest.mark.slow
def test_a_lost_node_that_is_still_a_member_hands_over_old_elements() -> None:
    """Nothing is reaped while it is away, so none of them can have been deleted."""
    scene = Scene(nodes=3, directives={**QUICK_REAPING, "replication-factor": "1"})
    key, other = scene.key_of(primary=OLD), scene.key_of(primary=0)
    scene.ask(0, f"SADD {key} old", f"SET {other} v")
    delete_and_reap(scene, [other])
    scene.process(OLD).kill()
    scene.run(6.0)
    assert scene.ask(0, f"RESPKV RECOVER WITHOUT {scene.process(OLD).me}") == [b"OK"]
    scene.run(5.0)
    assert scene.ask(0, f"SADD {key} new") == [1]
    scene.process(OLD).start()
    scene.wait_for_rest()
    assert scene.ask(0, f"SCARD {key}") == [2]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["restarts", "is cut off", "is cut off and writes"])
@pytest.mark.parametrize("regions", ["eu eu eu us", "eu eu eu us us us"])
def test_a_forgotten_region_brings_nothing_back(regions: str, how: str) -> None:
    """Its hints, and its writes on the way, are whole copies of their keys."""
    scene = Scene(regions=regions, directives=QUICK_REAPING)
    far, counters = scene.indexes("us")[0], [f"counter{number}" for number in range(6)]
    increments = [f"INCR {key}" for key in counters]
    scene.ask(far, "SADD reused old", "SADD gone old", "SET lock old", *(f"INCRBY {key} 1000000" for key in counters))
    scene.wait_for_rest()
    scene.cut(*scene.around("us"), breaks=True)
    scene.ask(far, "SADD reused late", "SADD gone late", *increments)
    scene.run(6.0)
    if how == "restarts":
        scene.kill_region("us")
    assert scene.ask(0, "RESPKV RECOVER WITHOUT us") == [b"OK"]
    scene.wait_until(lambda: scene.ask(0, "RESPKV FORGET us") == [b"OK"], within_s=200.0)
    delete_and_reap(scene, ["reused", "gone", "lock", *counters])
    scene.ask(0, "SADD reused new")
    scene.mend(*scene.around("us"), breaks=True)
    if how == "restarts":
        scene.start_region("us")
    while how == "is cut off and writes" and not scene.node(far).cluster.has_old_copies:
        scene.ask(far, "EXPIRE lock 3600", *increments)
        scene.run(0.005)
    scene.wait_until(lambda: len(scene.node(0).cluster.ring.voters) == len(regions.split()), within_s=200.0)
    scene.wait_for_rest()
    assert scene.differences() + scene.strays() == []
    for index in (0, far):
        assert scene.ask(index, "SISMEMBER reused old", "SISMEMBER reused new", "SISMEMBER gone old") == [0, 1, 0]
        assert scene.ask(index, "GET lock") == [None]
        assert max(int(count or 0) for count in scene.ask(index, *(f"GET {key}" for key in counters))) < 1000000
