"""What nodes learn from each other by gossip: whole clusters first, then single messages."""

from __future__ import annotations

import contextlib
import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.cluster.gossip import Membership
from respkv.cluster.members import MemberState
from respkv.cluster.messages import ENTRIES_MAX, Delta, Deltas, Digest, Message, Reply, decode, encode
from respkv.config.settings import Settings
from respkv.errors import PeerProtocolError
from tests.cluster.world import BROADCAST, EPOCH_MS, GOSSIP, World, address_of, introduce, settings_with

ME, PEER, OTHER = (address_of(index).node for index in range(3))


def make(*, count: int = 3, directives: Settings = GOSSIP) -> Membership:
    seeds = [address_of(i) for i in range(count)]
    return introduce(
        Membership(seeds[0], generation=EPOCH_MS, settings=directives, rng=random.Random(0), now=0.0), seeds
    )


def reply_to(machine: Membership, message: Message, *, source: str) -> Reply:
    ((target, payload),) = machine.receive(source, encode(message), 0.0)
    assert target == source
    reply = decode(payload)
    assert isinstance(reply, Reply)
    return reply


def short(node: str) -> bytes:
    return bytes.fromhex(node[:16])


@pytest.mark.slow
def test_both_protocols_spread_values_and_count_their_own_traffic() -> None:
    for directives in (GOSSIP, BROADCAST):
        world = World(5, settings=directives)
        world.settle()
        world.machine(0).publish("keys", 17)
        world.run(1.0)
        assert {p.machine.application_value(world.addresses[0].node, "keys") for p in world.processes} == {17}
        assert {view.address for view in world.machine(2).members(world.now)} == set(world.addresses)
        counted = world.machine(1).statistics
        used, unused = (
            (counted.broadcast, counted.gossip) if directives is BROADCAST else (counted.gossip, counted.broadcast)
        )
        assert 0 < used.bytes_sent_total < 64 * 1024  # in 7 seconds
        assert used.messages_received_total > 0
        assert unused.bytes_sent_total == unused.bytes_received_total == 0


@pytest.mark.slow
def test_no_node_goes_down_while_the_protocol_changes() -> None:
    world = World(5, seed=4)
    world.settle()
    for process in world.processes[:2]:
        process.machine.apply_settings(BROADCAST, world.now)
    world.run(10.0)
    assert world.everybody_up()
    assert world.moves(MemberState.DOWN) == []


@pytest.mark.parametrize("directives", [GOSSIP, BROADCAST], ids=["gossip", "broadcast"])
def test_a_node_that_restarts_with_its_clock_set_back_is_believed_at_once(directives: Settings) -> None:
    # The others took its values for older than those of its previous process until its clock had caught up.
    world = World(3, settings=directives)
    world.settle()
    world.machine(0).publish("rebuilding", 0)
    world.run(2.0)
    world.kill(0)
    world.restart(0, wall_offset_ms=-3_600_000)
    world.machine(0).publish("rebuilding", 1)
    world.run(2.0)
    assert [world.machine(index).application_value(ME, "rebuilding") for index in range(3)] == [1, 1, 1]


@pytest.mark.parametrize("directives", [GOSSIP, BROADCAST], ids=["gossip", "broadcast"])
def test_addresses_are_passed_on(directives: Settings) -> None:
    """Nodes that had joined through the same node never found each other with `broadcast`."""
    world = World(3, settings=directives)
    world.settle()
    world.cut({0}, {2})
    machine, zones = world.machine(2), {address.node: address.zone for address in world.addresses}
    machine.use_members({node: zone for node, zone in zones.items() if node != ME}, world.now)
    machine.use_members(zones, world.now)
    assert [address.node for address in machine.addresses()] == [world.addresses[1].node]
    world.run(2.0)
    assert {address.node for address in machine.addresses()} == {ME, world.addresses[1].node}


small_faults = st.tuples(
    st.sampled_from(["stop", "loss", "late", "relink", "wait"]), st.integers(0, 4), st.floats(0.0, 2.0)
)


@pytest.mark.slow
@given(seed=st.integers(0, 2**32), faults=st.lists(small_faults, max_size=8))
@settings(max_examples=25)
def test_short_pauses_losses_and_broken_links_take_nobody_down(seed: int, faults: list[tuple[str, int, float]]) -> None:
    world = World(5, seed=seed)
    world.settle()
    for kind, index, amount in faults:
        neighbour = (index + 1) % 5
        if kind == "stop" and world.processes[index].stopped_until <= world.now:
            world.stop(index, amount)
            world.run(3.0)
        elif kind == "loss":
            world.loss = amount / 10
        elif kind == "late":
            world.machine(index).late_answer(world.addresses[neighbour].node, world.now)
        elif kind == "relink":
            world._lose_link(world.processes[index], neighbour)
        world.run(amount)
    assert world.moves(MemberState.DOWN) == []
    world.loss = 0.0
    world.run(2.0)
    assert world.everybody_up()


great_faults = st.tuples(st.sampled_from(["kill", "stop", "cut", "heal"]), st.integers(0, 4))


@pytest.mark.slow
@given(seed=st.integers(0, 2**32), faults=st.lists(great_faults, max_size=8))
@settings(max_examples=25)
def test_all_nodes_find_each_other_again_after_any_faults(seed: int, faults: list[tuple[str, int]]) -> None:
    world = World(5, seed=seed, loss=0.05)
    world.run(1.0)
    for kind, index in faults:
        if kind == "kill" and world.processes[index].is_alive:
            world.kill(index)
        elif kind == "stop":
            world.stop(index, world.rng.uniform(0, 10))
        elif kind == "cut":
            world.cut({index}, {world.rng.randrange(5)} - {index})
        else:
            world.heal()
        world.run(world.rng.uniform(0, 5))
    world.heal()
    world.loss = 0.0
    world.run(10.0)  # until the last pause has ended
    for process in list(world.processes):
        if not process.is_alive:
            world.restart(process.index)
    world.run(3.0)
    assert world.everybody_up()
    for process in world.processes:
        process.machine.publish("ring_epoch", process.index)
    world.run(2.0)
    for observer in world.processes:
        assert [observer.machine.application_value(address.node, "ring_epoch") for address in world.addresses] == list(
            range(5)
        )
        assert observer.machine.up() == frozenset(world.index_of)


@pytest.mark.slow
def test_a_wrong_clock_is_measured_against_the_median() -> None:
    world = World(5, seed=9)
    world.processes[0].wall_offset_ms = -4000
    world.processes[1].wall_offset_ms = 3000
    world.settle()

    def skew(index: int) -> int | None:
        wall_ms = EPOCH_MS + round(world.now * 1000) + world.processes[index].wall_offset_ms
        return world.machine(index).clock_skew_ms(wall_ms, world.now)

    assert [skew(index) for index in range(3)] == [pytest.approx(expected, abs=20) for expected in (-4000, 3000, 0)]
    world.stop(2, 20.0)
    world.run(20.01)
    assert skew(2) is None or abs(skew(2) or 0) < 20  # messages that waited make no clock look slow
    world.run(2.0)
    assert skew(2) == pytest.approx(0, abs=20)
    assert World(2).machine(0).clock_skew_ms(EPOCH_MS, 0.0) is None


def test_a_peer_is_up_once_it_has_answered_the_greeting_on_a_new_link() -> None:
    machine = make()
    assert machine.up() == machine.prompt() == {ME}
    assert machine.tick(0.0, EPOCH_MS) == []
    machine.link_opened(PEER, 0.05)
    assert machine.next_due <= 0.05
    assert [node for node, _ in machine.tick(0.05, EPOCH_MS)] == [PEER]
    assert machine.next_due > 0.05
    assert machine.up() == {ME}  # the peer cannot answer before it has a link to this node
    machine.heard(PEER, 0.06)
    assert machine.up() == {ME, PEER}
    assert machine.changes() == [(PEER, MemberState.UNKNOWN, MemberState.UP, "heard")]
    assert machine.changes() == []


def test_a_peer_that_refuses_connections_and_was_never_heard_may_still_be_starting() -> None:
    machine = make()
    machine.link_closed(PEER, 0.0, refused=True)
    states = []
    for step in range(1, 30):
        machine.tick(step * 0.2, EPOCH_MS)
        states.append(machine.state_of(PEER))
    assert set(states[:9]) == {MemberState.UNKNOWN}
    assert states[-1] is MemberState.DOWN


def test_a_peer_without_a_link_is_suspect_although_its_frames_arrive() -> None:
    machine = make()
    machine.heard(PEER, 0.1)
    assert machine.state_of(PEER) is MemberState.SUSPECT
    assert PEER not in machine.up()
    machine.link_opened(PEER, 0.2)
    assert machine.state_of(PEER) is MemberState.UP
    machine.link_closed(PEER, 0.3, refused=False)
    machine.heard(PEER, 0.4)
    assert machine.state_of(PEER) is MemberState.SUSPECT


def test_a_late_answer_makes_a_silent_peer_suspect_until_it_is_heard() -> None:
    machine = make()
    machine.link_opened(PEER, 0.0)
    machine.heard(PEER, 0.0)
    machine.tick(0.0, EPOCH_MS)
    machine.late_answer(PEER, 0.1)
    assert machine.state_of(PEER) is MemberState.UP  # it was heard a moment ago, so it is only slow
    machine.tick(0.2, EPOCH_MS)
    machine.late_answer(PEER, 0.4)
    machine.tick(0.4, EPOCH_MS)
    assert machine.state_of(PEER) is MemberState.SUSPECT
    assert PEER in machine.up()
    assert PEER not in machine.prompt()
    machine.heard(PEER, 0.45)
    assert machine.state_of(PEER) is MemberState.UP
    assert machine.statistics.late_answers_total == 2


def test_strangers_are_ignored() -> None:
    machine = make()
    stranger = "f" * 40
    machine.heard(stranger, 0.0)
    machine.link_opened(stranger, 0.0)
    machine.link_closed(stranger, 0.0, refused=True)
    machine.late_answer(stranger, 0.0)
    digest = Digest(EPOCH_MS, [(short(stranger), 1, 1, 1)], [])
    assert machine.receive(stranger, encode(digest), 0.0) == []
    assert reply_to(machine, digest, source=PEER).requests == []
    machine.receive(
        PEER, encode(Deltas(EPOCH_MS, [Delta(b"x" * 20, 5, 1, 0, 0, ("10.0.0.9", 7009, 17009, "z"), [])])), 0.0
    )
    assert machine.phi(stranger, 0.0) == 0.0
    assert len(machine.members(0.0)) == 3


@pytest.mark.parametrize(
    ("generation", "heartbeat", "state_version"), [(EPOCH_MS + 10**9, 1000, 7), (EPOCH_MS, 2**53, 0), (EPOCH_MS, 5, 4)]
)
def test_a_node_exceeds_what_others_hold_about_it(generation: int, heartbeat: int, state_version: int) -> None:
    machine = make()
    reply_to(machine, Digest(EPOCH_MS, [(short(ME), generation, heartbeat, state_version)], []), source=PEER)
    own = machine.members(0.0)[0]
    assert (own.generation, own.heartbeat) == (generation + 1, 1)
    reply = reply_to(machine, Digest(EPOCH_MS, [(short(ME), generation, heartbeat, state_version)], []), source=PEER)
    assert reply.deltas[0].generation == generation + 1


def test_only_a_heartbeat_well_after_its_death_revives_a_peer() -> None:
    machine = make()
    machine.link_opened(PEER, 0.0)
    machine.receive(
        PEER,
        encode(Deltas(EPOCH_MS, [Delta(bytes.fromhex(PEER), 7, 10, 0, 0, ("10.0.0.1", 7001, 17001, ""), [])])),
        0.0,
    )
    for step in range(10):
        machine.tick(step * 0.2, EPOCH_MS)
    machine.link_closed(PEER, 2.0, refused=True)
    for step in range(10, 15):
        machine.tick(step * 0.2, EPOCH_MS)
    states = []
    for heartbeat in range(11, 17):
        machine.receive(OTHER, encode(Digest(EPOCH_MS, [(short(PEER), 7, heartbeat, 0)], [])), 3.0)
        states.append(machine.state_of(PEER))
    # The first heartbeats were under way when the peer died.
    assert states == [MemberState.DOWN] * 5 + [MemberState.SUSPECT]
    assert PEER not in machine.up()


def test_a_peer_may_leave_the_ring_in_the_turn_in_which_its_link_opens() -> None:
    machine = make()
    for peer in (PEER, OTHER):
        machine.link_opened(peer, 0.0)
    machine.use_members({ME: "", OTHER: ""}, 0.0)
    assert [peer for peer, _ in machine.tick(0.0, EPOCH_MS)] == [OTHER]


def test_each_peer_gets_a_message_in_bounded_time_and_all_at_once_after_a_pause() -> None:
    machine = make(count=20)
    peers = [address_of(index).node for index in range(1, 20)]
    for peer in peers:
        machine.link_opened(peer, 0.0)

    def all_answer(now: float) -> None:
        for peer in peers:
            machine.receive(peer, encode(Reply(EPOCH_MS, [], [], [], [])), now)

    assert len(machine.tick(0.0, EPOCH_MS)) == 19  # greetings
    all_answer(0.0)
    spoken: list[set[str]] = []
    for step in range(1, 60):
        spoken.append({node for node, _ in machine.tick(step * 0.2, EPOCH_MS)})
        all_answer(step * 0.2)
    assert {len(nodes) for nodes in spoken} <= {0, 3}
    assert all(set[str]().union(*spoken[start : start + 14]) == set(peers) for start in range(40))
    assert len(machine.tick(14.0, EPOCH_MS)) == 19
    all_answer(14.0)
    assert len(machine.tick(14.2, EPOCH_MS)) == 3


def test_an_accused_node_refutes() -> None:
    machine = make()
    before = machine.members(0.0)[0].heartbeat
    machine.receive(PEER, encode(Digest(EPOCH_MS, [], [(short(ME), EPOCH_MS - 1)])), 0.0)  # accuses an earlier process
    assert machine.statistics.refutations_total == 0
    machine.receive(PEER, encode(Digest(EPOCH_MS, [(short(ME), EPOCH_MS, before, 0)], [(short(ME), EPOCH_MS)])), 0.0)
    assert machine.statistics.refutations_total == 1
    assert machine.members(0.0)[0].heartbeat > before


def test_an_equal_value_is_not_published_again() -> None:
    machine = make()
    machine.publish("rebuilding", 1)
    version = machine.members(0.0)[0].heartbeat
    machine.publish("rebuilding", 1)
    view = machine.members(0.0)[0]
    assert (view.heartbeat, view.application) == (version, {"rebuilding": 1})


def test_the_interval_can_be_changed_at_run_time() -> None:
    machine = make()
    machine.tick(0.0, EPOCH_MS)
    assert machine.next_due == pytest.approx(0.2)
    machine.apply_settings(settings_with(gossip_interval="50"), 0.0)
    assert machine.next_due == pytest.approx(0.05)
    machine.apply_settings(settings_with(gossip_interval="1000"), 0.05)
    machine.tick(0.05, EPOCH_MS)
    assert machine.next_due == pytest.approx(1.05)


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xc1",
        b"*1\r\n$4\r\nPING\r\n",
        b"\xff" * 200_000,
        msgspec.msgpack.encode([9, 0, [], []]),
        msgspec.msgpack.encode([1, 0, [[b"short", 1, 1, 1]], []]),
        msgspec.msgpack.encode([1, 0, [[b"8bytes!!", -1, 1, 1]], []]),
        msgspec.msgpack.encode([1, 0, [[b"8bytes!!", 2**60, 1, 1]], []]),
        msgspec.msgpack.encode([1, 0, [[b"8bytes!!", 1, 1, 1]] * (ENTRIES_MAX + 1), []]),
        msgspec.msgpack.encode([1, 0, [], [[b"8bytes!!", "x"]]]),
        msgspec.msgpack.encode([3, 0, [[b"x" * 20, 1, 1, 1, 0, ["h", 70000, 1, ""], []]]]),
        msgspec.msgpack.encode([3, 0, [[b"x" * 20, 1, 1, 1, 0, None, [["k" * 65, 1, 1]]]]]),
        msgspec.msgpack.encode([3, 0, [[b"x" * 20, 1, 1, 1, 0, None, [["k", 1, "v" * 257]]]]]),
        msgspec.msgpack.encode([3, 0, [[b"x" * 20, 1, 1, 1, 0, None, [[f"k{i}", 1, 1] for i in range(65)]]]]),
        b"\x94\x01\x00\xdd\x00\x0f\x42\x40",  # a digest of 10^6 nodes
        b"\x94\x01" + b"\x91" * 5000,
    ],
)
def test_malformed_messages_are_refused(payload: bytes) -> None:
    with pytest.raises(PeerProtocolError):
        make().receive(PEER, payload, 0.0)


@given(st.binary(max_size=300))
def test_random_bytes_are_refused_or_harmless(payload: bytes) -> None:
    machine = make()
    with contextlib.suppress(PeerProtocolError):
        machine.receive(PEER, payload, 0.0)
    assert machine.up() == {ME}


numbers = st.one_of(st.integers(0, 5), st.integers(0, 2**53))
generations = st.sampled_from([0, 1, EPOCH_MS, 2**47])
short_ids = st.sampled_from([short(ME), short(PEER), short(OTHER), b"stranger"])
full_ids = st.sampled_from([bytes.fromhex(ME), bytes.fromhex(PEER), b"s" * 20])
entries = st.lists(st.tuples(short_ids, generations, numbers, numbers), max_size=4)
values = st.one_of(st.integers(-(2**63), 2**64 - 1), st.text(max_size=5), st.floats())
items = st.lists(st.tuples(st.text(min_size=1, max_size=3), numbers, values), max_size=3)
locations = st.none() | st.just(("10.0.0.7", 1, 2, "z"))
deltas = st.tuples(full_ids, generations, numbers, numbers, numbers, locations, items)
requests = st.lists(st.tuples(short_ids, numbers), max_size=3)
accusations = st.lists(st.tuples(short_ids, st.sampled_from([0, EPOCH_MS])), max_size=3)
messages = st.one_of(
    st.tuples(st.just(1), numbers, entries, accusations),
    st.tuples(st.just(2), numbers, entries, accusations, st.lists(deltas, max_size=3), requests),
    st.tuples(st.just(3), numbers, st.lists(deltas, max_size=3)),
)


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from([PEER, OTHER]), messages), max_size=6))
@settings(max_examples=50)
def test_false_claims_change_nothing_about_this_node(conversation: list[tuple[str, tuple[object, ...]]]) -> None:
    machine = make()
    machine.link_opened(PEER, 0.0)
    before = machine.members(0.0)[0]
    for step, (source, message) in enumerate(conversation):
        answers = machine.receive(source, msgspec.msgpack.encode(message), step * 0.1)
        for _, payload in answers + machine.tick(step * 0.1, EPOCH_MS):
            decode(payload)
    own = machine.members(1.0)[0]
    assert (own.generation, own.heartbeat) >= (before.generation, before.heartbeat)
    assert own.application == {}
    assert machine.state_of(ME) is MemberState.UP


def test_a_reply_without_the_clock_of_the_digest_is_read_and_so_is_one_with_further_fields() -> None:
    assert decode(msgspec.msgpack.encode([2, 7, [], [], [], []])) == Reply(7, [], [], [], [], digest_wall_ms=0)
    assert decode(msgspec.msgpack.encode([2, 7, [], [], [], [], 5, 0, "later"])) == Reply(
        7, [], [], [], [], digest_wall_ms=5
    )
