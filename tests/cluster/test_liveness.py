"""How silence, late answers and the suspicions of other nodes decide about the state of a peer."""

from __future__ import annotations

import random

import pytest

from respkv.cluster.clocks import PeerClocks
from respkv.cluster.gossip import Membership
from respkv.cluster.members import MemberState
from respkv.cluster.messages import Accusation, Delta, Deltas, Digest, Reply, decode, encode
from tests.cluster.world import EPOCH_MS, GOSSIP, address_of, introduce

ME, PEER, OTHER = (address_of(index).node for index in range(3))
GENERATION = 7


def short(node: str) -> bytes:
    return bytes.fromhex(node[:16])


def make(*, count: int = 3) -> Membership:
    """A node whose links have been open since time 0."""
    seeds = [address_of(index) for index in range(count)]
    machine = Membership(
        next(seed for seed in seeds if seed.node == ME),
        generation=EPOCH_MS,
        settings=GOSSIP,
        rng=random.Random(1),
        now=0.0,
    )
    introduce(machine, seeds)
    deltas = [
        Delta(bytes.fromhex(a.node), GENERATION, 1, 0, 0, (a.host, a.port, a.cluster_port, a.zone), [])
        for a in seeds
        if a.node != ME
    ]
    for address in seeds[1:]:
        machine.link_opened(address.node, 0.0)
    machine.receive(PEER, encode(Deltas(EPOCH_MS, deltas)), 0.0)
    tick(machine, 0.0, answering=[address.node for address in seeds[1:]])
    return machine


def tick(machine: Membership, now: float, *, answering: list[str]) -> set[str]:
    """Run a round whose digests these nodes answer. Returns the nodes that were sent one."""
    targets = [node for node, _ in machine.tick(now, EPOCH_MS)]
    for node in targets:
        if node in answering:
            machine._liveness.digest_answered(node, wall_ms=0, now=now)
    return set(targets)


def run(machine: Membership, *, since: float, until: float, heard: list[str]) -> None:
    """Run rounds in which only these nodes are heard."""
    for step in range(round(since * 10) + 1, round(until * 10) + 1):
        now = step / 10
        for node in heard:
            machine.heard(node, now)
        tick(machine, now, answering=heard)


def accuse(machine: Membership, *, source: str, target: str, now: float) -> None:
    accusations: list[Accusation] = [(short(target), GENERATION)]
    machine.receive(source, encode(Digest(EPOCH_MS, [], accusations)), now)


@pytest.mark.parametrize(
    ("accused_at", "state"),
    [(3.0, MemberState.DOWN), (1.0, MemberState.SUSPECT), (None, MemberState.SUSPECT)],
    ids=["recent", "old", "none"],
)
def test_a_recent_suspicion_of_another_node_speeds_up_the_verdict(accused_at: float | None, state: MemberState) -> None:
    machine = make()
    heard = [OTHER]
    at = accused_at or 1.0
    run(machine, since=0.0, until=at, heard=heard)
    if accused_at is not None:
        accuse(machine, source=OTHER, target=PEER, now=at)
    run(machine, since=at, until=3.4, heard=heard)
    assert machine.state_of(PEER) is state


def test_the_suspicion_of_a_suspect_does_not_count() -> None:
    machine = make(count=3)
    run(machine, since=0.0, until=2.0, heard=[OTHER])
    accuse(machine, source=OTHER, target=PEER, now=2.0)
    machine.link_closed(OTHER, 2.1, refused=False)
    run(machine, since=2.1, until=3.4, heard=[])
    assert machine.state_of(OTHER) is MemberState.SUSPECT
    assert machine.state_of(PEER) is MemberState.SUSPECT


def test_a_suspicion_ends_when_the_next_message_does_not_repeat_it() -> None:
    machine = make()
    run(machine, since=0.0, until=2.8, heard=[OTHER])
    accuse(machine, source=OTHER, target=PEER, now=2.8)
    machine.receive(OTHER, encode(Digest(EPOCH_MS, [], [])), 2.8)
    run(machine, since=2.8, until=3.4, heard=[OTHER])
    assert machine.state_of(PEER) is MemberState.SUSPECT


def test_only_silent_peers_are_accused_and_not_those_with_a_broken_link() -> None:
    machine = make()
    run(machine, since=0.0, until=1.6, heard=[OTHER])
    machine.link_closed(OTHER, 1.6, refused=False)
    ((_, payload),) = machine.receive(OTHER, encode(Digest(EPOCH_MS, [], [])), 1.6)
    reply = decode(payload)
    assert isinstance(reply, Reply)
    assert reply.accusations == [(short(PEER), GENERATION)]


def test_a_silent_peer_gets_a_message_in_every_round() -> None:
    machine = make(count=20)
    nodes = [address_of(index).node for index in range(1, 20)]
    quiet = nodes[-1]
    run(machine, since=0.0, until=2.0, heard=nodes[:-1])
    for step in range(21, 41):
        for node in nodes[:-1]:
            machine.heard(node, step / 10)
        targets = tick(machine, step / 10, answering=nodes[:-1])
        assert not targets or quiet in targets


def test_a_peer_with_a_late_answer_gets_a_message_before_it_is_suspected() -> None:
    # Among many nodes, half a second without a frame is normal, and the peer may be busy with a long command.
    machine = make(count=20)
    nodes = [address_of(index).node for index in range(1, 20)]
    busy, stopped, *others = nodes
    run(machine, since=0.0, until=1.0, heard=nodes)
    for step in range(11, 16):
        for node in others:
            machine.heard(node, step / 10)
        tick(machine, step / 10, answering=nodes)
    machine.changes()
    for step in range(16, 21):
        now = step / 10
        for node in others:
            machine.heard(node, now)
        machine.late_answer(busy, now)
        machine.late_answer(stopped, now)
        tick(machine, now, answering=[busy, *others])
    assert [(node, state) for node, _, state, _ in machine.changes()] == [(stopped, MemberState.SUSPECT)]


def test_an_outage_does_not_change_the_rhythm_of_a_peer() -> None:
    machine = make()
    run(machine, since=0.0, until=4.0, heard=[OTHER, PEER])
    before = machine.phi(PEER, 4.5)
    run(machine, since=4.0, until=64.0, heard=[OTHER])
    assert machine.state_of(PEER) is MemberState.DOWN
    run(machine, since=64.0, until=68.0, heard=[OTHER, PEER])
    assert machine.state_of(PEER) is MemberState.UP
    assert machine.phi(PEER, 68.5) == pytest.approx(before, abs=0.05)


def test_the_reply_of_an_early_release_shows_its_clock() -> None:
    """Otherwise a node that starts beside such releases would wait `request-timeout` for a comparison of clocks."""
    machine = make()
    machine.receive(PEER, encode(Reply(EPOCH_MS + 7, [], [], [], [])), 0.0)
    assert machine.machines_ahead_ms(wall_ms=EPOCH_MS, now=0.0) == {PEER: 7}


def test_values_behind_a_gap_are_requested_again() -> None:
    machine = make()
    gapped = Delta(bytes.fromhex(PEER), GENERATION, 9, 9, 5, None, [("keys", 9, 1)])
    machine.receive(OTHER, encode(Deltas(EPOCH_MS, [gapped])), 0.1)
    assert machine.application_value(PEER, "keys") is None
    ((_, payload),) = machine.receive(PEER, encode(Digest(EPOCH_MS, [(short(PEER), GENERATION, 9, 9)], [])), 0.2)
    reply = decode(payload)
    assert isinstance(reply, Reply)
    assert reply.requests == [(short(PEER), 0)]


def test_far_gossip_that_a_network_partition_has_delayed_makes_no_clock_look_wrong() -> None:
    clocks, far = PeerClocks(), [PEER, OTHER]
    # Both were sent 20 s ago. Newer messages follow when the links have caught up.
    for node in far:
        clocks.observe(node, wall_ms=EPOCH_MS, now=20.0)
    assert clocks.skew_ms(far, wall_ms=EPOCH_MS + 20_000, now=20.0, far=far) is None
    for node in far:
        clocks.observe(node, wall_ms=EPOCH_MS + 21_000, now=21.0)
    assert clocks.skew_ms(far, wall_ms=EPOCH_MS + 21_000, now=21.0, far=far) == 0


def test_messages_that_waited_make_no_clock_look_slow() -> None:
    clocks = PeerClocks()
    for node in (PEER, OTHER):
        clocks.observe(node, wall_ms=EPOCH_MS, now=0.0)
        clocks.observe(node, wall_ms=EPOCH_MS, now=20.0)  # sent at 0, read after a pause of 20 s
    clocks.distrust(since=0.0, until=20.1)
    for node in (PEER, OTHER):
        clocks.observe(node, wall_ms=EPOCH_MS, now=20.05)
    assert clocks.skew_ms([PEER, OTHER], wall_ms=EPOCH_MS + 20_000, now=20.1) is None
    for node in (PEER, OTHER):
        clocks.observe(node, wall_ms=EPOCH_MS + 20_150, now=20.15)
    assert clocks.skew_ms([PEER, OTHER], wall_ms=EPOCH_MS + 20_200, now=20.2) == 0
    clocks.forget(OTHER)
    assert clocks.skew_ms([PEER, OTHER], wall_ms=EPOCH_MS + 20_200, now=20.2) is None


@pytest.mark.parametrize("seed", range(5))
def test_the_revision_grows_with_each_change_of_live_nodes_and_their_values(seed: int) -> None:
    """Other parts keep what they have concluded from these until the revision changes."""
    rng, machine, now = random.Random(seed), make(), 0.0
    seen: dict[int, object] = {}
    for version in range(1, 400):
        now += rng.choice((0.01, 0.2, 0.2, 0.9))
        peer = rng.choice((PEER, OTHER))
        delta = Delta(bytes.fromhex(peer), GENERATION, version, version, 0, None, [("k", version, version)])
        match rng.randrange(8):
            case 0:
                machine.link_opened(peer, now)
            case 1:
                machine.link_closed(peer, now, refused=rng.random() < 0.5)
            case 2:
                machine.heard(peer, now)
            case 3:
                machine.receive(PEER, encode(Deltas(EPOCH_MS, [delta])), now)
            case 4:
                machine.receive(PEER, encode(Reply(EPOCH_MS, [], [], [delta], [])), now)
            case 5:
                machine.publish("k", version)
            case 6:
                machine.use_members(dict.fromkeys((ME, PEER, peer), ""), now)
            case _:
                machine.tick(now, EPOCH_MS + round(now * 1000))
        live = {
            member.address.node: member.application
            for member in machine.members(now)
            if member.link_open and member.state in {MemberState.UP, MemberState.SUSPECT}
        }
        assert machine.up() == live.keys()
        assert seen.setdefault(machine.revision(), live) == live


def test_a_peer_that_waits_for_its_disk_keeps_its_link_and_its_keys_for_a_minute() -> None:
    machine = make()
    for now in [step / 2 for step in range(1, 132)]:
        run(machine, since=now - 0.5, until=now, heard=[OTHER])
        machine.heard_busy(PEER, now)
        if 2 <= now < 60:
            ((_, payload),) = machine.receive(OTHER, encode(Digest(EPOCH_MS, [], [])), now)
            assert (PEER in machine.up(), PEER in machine.prompt()) == (True, False)
            assert (machine.mute_links(now), decode(payload).accusations) == ([], [])
    assert machine.state_of(PEER) is MemberState.DOWN
