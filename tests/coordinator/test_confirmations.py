"""A read of a long value transfers at most one copy, and still finds and repairs the newest one."""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgspec
import pytest

from respkv.coordinator import confirmations, replica
from respkv.coordinator.confirmations import CONFIRMED_BYTES_MIN, OwnCopies, Versions
from respkv.errors import PeerProtocolError
from respkv.simulation.scenario import Scenario
from respkv.simulation.verdict import play
from respkv.transport import frames
from respkv.versions import records
from tests.support.wiretap import TappedWorld

OLD, NEW = b"o" * CONFIRMED_BYTES_MIN, b"n" * CONFIRMED_BYTES_MIN


class Cluster(TappedWorld):
    """Five nodes, three of which have the value OLD in the key `{k}`."""

    def __init__(self, **directives: str) -> None:
        super().__init__(5, ring_size=16, anti_entropy_interval="0", **directives)
        assert self.connect(0)("SET", "{k}", OLD) == b"OK"
        self.run(0.02)
        self.replicas = [index for index, node in enumerate(self.nodes) if node.store.get(b"{k}")]
        self.outsider = min(set(range(5)) - set(self.replicas))
        self.messages.clear()

    def plant_newer(self, indexes: list[int]) -> None:
        stamp = records.stamp_of(self.nodes[self.replicas[0]].store.get(b"{k}")) + 1
        for index in indexes:
            self.nodes[index].store.merge_pairs([b"{k}", records.string(NEW, stamp=stamp, actor=bytes(8))])

    def values(self) -> list[bytes | None]:
        return [records.value_of(self.nodes[index].store.get(b"{k}"), self.wall_ms) for index in self.replicas]

    def copies_sent(self) -> int:
        return sum(map(len, self.bodies(frames.RECORDS))) // len(OLD)

    def begin_get(self) -> tuple[Any, int, int]:
        """Let the outsider begin a GET. Returns its client, and the nodes that it asks for the value and a version."""
        self.connect(self.outsider)("GET", "{k}")
        whole, brief = (
            [to for _, to, each, _ in self.messages if each == kind] for kind in (frames.READ, frames.COMPARE)
        )
        assert len(whole) == len(brief) == 1
        # Reads take turns, so the third one from now asks the same nodes.
        for _ in range(2):
            self.connect(self.outsider)("GET", "{k}")
        self.messages.clear()
        client = self.connect(self.outsider)
        client.begin("GET", "{k}")
        return client, whole[0], brief[0]


@pytest.mark.slow
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_a_replica_gets_no_copy_and_another_coordinator_gets_one(*, is_on_disk: bool) -> None:
    world = Cluster()
    for command in ("SET {k}short v", "SADD {k}set a", "EXPIRE {k} 100"):
        world.connect(0).ask(command)
    world.run(0.02)
    cases = [
        ("GET {k}", OLD),
        ("MGET {k}short {k} {k}set {k}none", [b"v", OLD, None, None]),
        ("STRLEN {k}", len(OLD)),
        ("GETRANGE {k} 1 2", b"oo"),
        ("EXISTS {k} {k}set {k}none", 2),
    ]
    for index, copies in ((world.replicas[0], 0), (world.outsider, 1)):
        for command, reply in cases:
            for process in world.processes if is_on_disk else ():
                process.flush_to_tables()
            world.messages.clear()
            assert world.connect(index)(*command.split()) == reply
            assert world.copies_sent() == copies, command


@pytest.mark.slow
@pytest.mark.parametrize("newer", [[0], [1, 2]], ids=["here", "there"])
def test_a_replica_returns_the_newest_value_once_two_have_it(newer: list[int]) -> None:
    world = Cluster()
    world.plant_newer([world.replicas[place] for place in newer])
    assert world.connect(world.replicas[0])("GET", "{k}") == NEW
    assert world.values()[0] == NEW
    assert world.values().count(NEW) >= 2


@pytest.mark.slow
@pytest.mark.parametrize("version_is_first", [False, True])
@pytest.mark.parametrize(("version_is_newer", "copies"), [(False, 1), (True, 2)])
def test_the_value_of_a_version_is_fetched_only_if_it_is_newer(
    *, version_is_first: bool, version_is_newer: bool, copies: int
) -> None:
    world = Cluster()
    client, whole, brief = world.begin_get()
    world.plant_newer([brief if version_is_newer else whole])
    world.slow_s[whole if version_is_first else brief, world.outsider] = 0.01
    assert client.receive() == NEW
    assert world.copies_sent() == copies
    assert [world.values()[world.replicas.index(index)] for index in (whole, brief)] == [NEW, NEW]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["slow", "dead", "malformed"])
@pytest.mark.parametrize("hits_value", [False, True])
def test_the_third_replica_replaces_one_that_fails(fault: str, *, hits_value: bool) -> None:
    world = Cluster()
    client, whole, brief = world.begin_get()
    victim, began = whole if hits_value else brief, world.now
    wrong = msgspec.msgpack.encode([frames.VERSION + b"x"]) if fault == "malformed" else None
    world.change = lambda sender, _, kind, body: wrong if (sender, kind) == (victim, frames.RECORDS) else body
    world.run(0.01)
    assert not client.output
    if fault == "dead":
        world.crash(victim)
    assert client.receive() == OLD
    assert world.now - began < (0.02 if fault == "dead" else 0.1)
    assert client.process.turned_away == [world.nodes[victim].me] * (fault == "malformed")
    world.run(1.1)
    coordinator = world.nodes[world.outsider].coordinator
    assert (len(coordinator.reads), coordinator.request_stats.long_bytes) == (0, 0)


@pytest.mark.slow
def test_a_late_version_that_is_stale_is_repaired() -> None:
    world = Cluster()
    client, _, brief = world.begin_get()
    world.plant_newer([index for index in world.replicas if index != brief])
    world.slow_s[brief, world.outsider] = 0.1
    assert client.receive() == NEW
    assert OLD in world.values()
    world.run(0.1)
    assert world.values() == [NEW] * 3


@pytest.mark.slow
def test_an_earlier_release_answers_a_request_for_versions_with_records(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Cluster()
    world.connect(0)("SADD", "{k}set", "a")
    world.run(0.02)
    world.change = lambda _from, _to, kind, body: (
        body.replace(b"\xc4\x01" + frames.VERSION, b"\xc4\x01!") if kind == frames.COMPARE else body
    )
    monkeypatch.delattr(replica, "shortened")
    world.messages.clear()
    assert world.connect(world.outsider)("EXISTS", "{k}", "{k}set") == 2
    assert (world.copies_sent(), world.bodies(frames.REPAIR)) == (2, [])


def test_a_value_that_one_copy_has_dropped_is_not_confirmed() -> None:
    whole = records.string(OLD, stamp=1, actor=bytes(8), expire_at_ms=5)
    dropped = records.without_expired_value(whole, 5)
    assert msgspec.msgpack.decode(OwnCopies([b"k"], [dropped]).request) == [b"k", records.ABSENT]
    assert Versions([b"k"]).restored([confirmations.shortened(whole)], [dropped], is_late=False) is None


@pytest.mark.parametrize(
    "answer", [frames.SAME, frames.VERSION, frames.VERSION + records.string(b"v", stamp=1, actor=bytes(8))]
)
def test_a_malformed_version_is_refused(answer: bytes) -> None:
    with pytest.raises(PeerProtocolError):
        Versions([b"k"]).restored([answer], [records.ABSENT], is_late=False)


@pytest.mark.slow
def test_the_promises_hold_in_a_simulation_in_which_all_values_count_as_long(monkeypatch: pytest.MonkeyPatch) -> None:
    taken: Counter[str] = Counter()

    def count(kind: type[Any]) -> None:
        restored = kind.restored

        def counting(self: Any, answer: list[bytes], best: list[bytes], *, is_late: bool) -> Any:
            found = restored(self, answer, best, is_late=is_late)
            taken["wait" if found is None else kind.__name__] += 1
            return found

        monkeypatch.setattr(kind, "restored", counting)

    count(OwnCopies)
    count(Versions)
    monkeypatch.setattr(confirmations, "CONFIRMED_BYTES_MIN", records.HEADER_BYTES + 1)
    scenario = Scenario(
        seed=1,
        nodes=5,
        faults=("cut", "kill", "slow-link"),
        load_s=3.0,
        fault_pause_s=0.5,
        directives={"anti-entropy-interval": "2"},
    )
    assert play(scenario).violations == []
    assert taken.keys() == {"OwnCopies", "Versions", "wait"}
