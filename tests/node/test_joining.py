"""CLUSTER MEET and RESET: a node changes its cluster, and takes nothing along."""

from __future__ import annotations

import dataclasses
import math
import random

import msgspec
import pytest

from respkv import formats
from respkv.cluster.published import DISK
from respkv.cluster.ring_paxos import Votes
from respkv.cluster.state import NODE_FILE, RING_FILE, SHARED_CONFIG_FILE, VOTES_FILE
from respkv.config import shared_config
from respkv.config.conf_lines import ConfLines
from respkv.config.founders import MemberAddress
from respkv.config.settings import Settings
from respkv.node import turns
from respkv.node.membership.addresses import ADDRESSES_FILE, GUEST_S, MEET_S, MEETINGS_MAX, decode_addresses
from respkv.node.membership.founding import Application, NotYetError
from respkv.node.membership.joining import DISMISSAL_S, PATIENCE_S
from respkv.node.node import SLACK_S, Node
from respkv.node.startup import Startup
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import Member
from respkv.storage.small_files import COMPLETE_NAME
from tests.support.addresses import address_at
from tests.support.harness import World
from tests.support.tables import DictTables

ME = address_at(port=7001)
FORMER = address_at(port=7002)


@pytest.mark.slow
def test_only_an_empty_node_without_others_meets_a_cluster() -> None:
    world = World()
    client = world.connect()
    assert client.ask("SET mine x", "CLUSTER MEET 127.0.0.1 7009").endswith(
        b"holds keys, so it cannot join another one\r\n"
    )
    assert client.ask("DEL mine", "CLUSTER MEET no/host 7009").endswith(
        b"-ERR Invalid node address specified: no/host:7009\r\n"
    )
    assert client.ask("CLUSTER MEET 127.0.0.1 7009") == b"+OK\r\n"
    assert world.run_until(lambda: world.processes[0].stopped == turns.START_AGAIN)
    assert World(3).connect().ask("CLUSTER MEET 127.0.0.1 7009").startswith(b"-ERR this node belongs to a cluster")


@pytest.mark.slow
def test_a_member_that_misses_another_one_dials_the_addresses_that_it_is_told_for_a_while() -> None:
    world = World(3)
    node, client = world.nodes[0], world.connect()
    assert client.ask("CLUSTER MEET 127.0.0.1 7002") == b"+OK\r\n"
    world.crash(2)
    for port in range(1, MEETINGS_MAX + 2):
        assert client.ask(f"CLUSTER MEET 127.0.0.9 {port}") == b"+OK\r\n"
    assert [each.port for each in node.addresses.to_dial() if each.host == "127.0.0.9"] == list(
        range(2, MEETINGS_MAX + 2)
    )
    world.run(MEET_S + SLACK_S)
    assert node.addresses.to_dial() == node.membership.addresses()
    assert world.processes[0].is_alive


def test_a_node_stops_if_another_one_has_its_id() -> None:
    world = World()
    world.arrive(0, turns.IdTaken(), turns.IdTaken())
    assert any("`respkv adopt`" in text for _, text in world.events)
    assert world.run_until(lambda: world.processes[0].stopped == turns.REFUSED)


def test_a_node_says_that_another_one_has_founded_its_own_cluster() -> None:
    """After `respkv found` on both, neither said why it had only one node."""
    world = World()
    node, client = world.nodes[0], world.connect()
    node.addresses.seeds = [FORMER]
    assert node.addresses.to_dial() == [FORMER]
    world.run(PATIENCE_S)
    world.arrive(0, turns.OtherCluster("127.0.0.1:7002", has_same_lineage=False))
    assert b"127.0.0.1:7002 belongs to another cluster" in client.ask("RESPKV STATUS")
    world.run(GUEST_S + 1.0)
    assert b"another cluster" not in client.ask("RESPKV STATUS")


USERS = {"default": b"off"}


def build(startup: Startup, files: dict[str, bytes], *, listed: list[MemberAddress]) -> Node:
    restoration = startup.restore([], now=0.0, connect=lambda each: each.connect(DictTables()))
    restoration.read_tables(DictTables())
    return startup.build_node(
        restoration, files=files, damages=[], listed=listed, rng=random.Random(1), now=0.0, wall_ms=1
    )


def start_after_leaving(addresses: bytes) -> tuple[Startup, Node]:
    """Start a node that has left its cluster. `addresses` is where it was told to go."""
    settings = Settings()
    settings.update({"read-quorum": "1"})
    value = shared_config.flushed(
        shared_config.founding_config(settings, {}), [0], 5 << 60, stamp=5 << 60, actor=b"an actor"
    )
    about = {SHARED_CONFIG_FILE: shared_config.encode(value), VOTES_FILE: b"old votes", COMPLETE_NAME: b"1"}
    files = {RING_FILE: b"", ADDRESSES_FILE: addresses, **about}
    startup = Startup(dataclasses.replace(ME, zone="z1"), settings=settings, files=files, lines=ConfLines.of({}, USERS))
    assert startup.set_aside_reason == "it belongs to no cluster any more"
    files = {name: content for name, content in files.items() if name not in startup.obsolete_files} | startup.new_files
    assert about.keys() & files.keys() == {COMPLETE_NAME}
    node = build(startup, files, listed=[FORMER])
    return startup, node


@pytest.mark.slow
def test_a_node_that_was_told_of_another_cluster_keeps_nothing_of_its_own() -> None:
    _, node = start_after_leaving(b"127.0.0.1,7009,17009")
    assert [seed.port for seed in node.addresses.to_dial()] == [7009]
    assert node.joining.next_due() < math.inf
    # Its own users count until it knows those of the cluster, which must not get them.
    assert (node.context.users.is_open, node.cluster.config.users) == (False, {})
    assert (node.cluster.ring.epoch, node.cluster.ring.members, node.cluster.is_bootstrapped) == (
        0,
        (Member(ME.node, "z1"),),
        False,
    )
    theirs = shared_config.founding_config(Settings(), {})
    assert shared_config.merge(node.cluster.config, theirs) == theirs


def test_a_node_without_a_cluster_does_not_return_to_its_former_one() -> None:
    startup, node = start_after_leaving(b"")
    assert node.addresses.to_dial() == []
    again = Startup(ME, settings=Settings(), files=startup.new_files)
    assert again.set_aside_reason == ""


def test_a_node_that_has_left_its_cluster_takes_a_new_id() -> None:
    """It had founded the cluster alone, and did so again. Both clusters had the same id, so they would have merged."""
    startup = Startup(ME, settings=Settings(), files={NODE_FILE: FORMER.node.encode(), RING_FILE: b""})
    assert startup.me == ME.node
    assert startup.new_files[NODE_FILE] == ME.node.encode()


def test_a_marked_node_sets_aside_its_data_once_although_its_address_has_changed() -> None:
    settings, kept = Settings(), FORMER.node
    value = shared_config.with_mark(shared_config.founding_config(settings, {}), kept, 5)
    ring = first_ring([Member(kept)], ring_size=16)
    files = {NODE_FILE: kept.encode(), SHARED_CONFIG_FILE: shared_config.encode(value), RING_FILE: ring.encoded}
    startup = Startup(ME, settings=settings, files=files)
    assert startup.set_aside_reason
    assert not Startup(ME, settings=settings, files=files | startup.new_files).set_aside_reason


def test_a_restarted_node_publishes_the_name_of_its_directory() -> None:
    """With another name, the ring would change at each restart."""
    files = {VOTES_FILE: msgspec.msgpack.encode(Votes("kept"))}
    startup = Startup(ME, settings=Settings(), files=files)
    node = build(startup, files, listed=[])
    assert node.membership.application_value(ME.node, DISK) == "kept"


@pytest.mark.slow
def test_a_restarted_node_keeps_the_addresses_of_members_that_it_has_not_met_again() -> None:
    """It forgot them after 5 seconds.

    If all nodes of `cluster-nodes` were dead, it found nobody after the next restart.
    """
    world = World(4)
    node = world.nodes[0]
    node.addresses._saved = b"127.0.0.1,7004,17004"
    zones = {each.me: "" for each in world.nodes}
    node.membership.use_members({each: "" for each in zones if each != world.nodes[3].me}, world.now)
    node.membership.use_members(zones, world.now)
    node.addresses.save()
    saved = dict(node.cluster.turn.saves)
    assert [each.port for each in decode_addresses(saved[ADDRESSES_FILE])] == [ME.port, 7002, 7003, 7004]


@pytest.mark.slow
def test_a_running_node_that_was_forgotten_refuses_clients() -> None:
    """The others answered it now and then, so it went on serving."""
    world = World(4)
    process = world.processes[3]
    assert world.connect().ask(f"RESPKV LEAVE {process.address.node}") == b"+OK\r\n"
    assert world.run_until(lambda: world.connect().ask(f"RESPKV FORGET {process.address.node}") == b"+OK\r\n")
    idle, subscriber, blocked = (world.connect(3) for _ in range(3))
    assert subscriber("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
    blocked.post("BLPOP jobs 0")
    world.run(DISMISSAL_S + 2)
    assert [client.is_closed for client in (idle, subscriber, blocked)] == [True] * 3
    assert process.stopped is None
    late = world.connect(3)
    assert (late.ask("PING"), late.is_closed) == (b"", True)
    assert world.run_until(lambda: process.stopped == turns.START_AGAIN)
    assert [text for _, text in process.events if "the cluster has forgotten this node, which refuses" in text]


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["GET k", "SUBSCRIBE news", "CLUSTER SLOTS"])
@pytest.mark.parametrize(("redirect", "code"), [("no", b"NOQUORUM"), ("yes", b"CLUSTERDOWN")])
def test_a_node_that_has_left_closes_clients_that_come_back(command: str, redirect: str, code: bytes) -> None:
    """They reconnected and stayed. Subscribers heard nothing, without an error."""
    settings, files = Settings(), {RING_FILE: b"", ADDRESSES_FILE: b""}
    settings.update({"cluster-redirect": redirect})
    node = build(Startup(ME, settings=settings, files=files), files, listed=[ME])
    node.turn(1.0, 1000, [turns.ClientOpened(client, "127.0.0.1:50000", "127.0.0.1:7001") for client in (1, 2)])
    out = node.turn(
        2.0, 2000, [(turns.CLIENT_DATA, 1, f"{command}\r\nPING\r\n".encode()), (turns.CLIENT_DATA, 2, b"PING\r\n")]
    )
    refusal = b"-%b this node has left its cluster; nothing was done\r\n" % code
    assert {client: b"".join(parts) for client, parts in out.replies} == {1: refusal, 2: b"+PONG\r\n"}
    assert out.deferred_closes == [1]


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 2])
def test_members_whose_addresses_the_others_have_lost_tell_them_again(
    monkeypatch: pytest.MonkeyPatch, lost: int
) -> None:
    """The others restarted soon after they had joined.

    They have links to these, but hear nothing, because these have none to them.
    """
    world = World(lost + 2)
    world.run(GUEST_S + 2)
    newcomers, other = {node.me for node in world.nodes[:lost]}, world.nodes[-1]
    assert len(other.addresses.to_dial()) == lost + 1
    deliver = world.deliver

    def deliver_without_links(source: str, target: str, frame: bytes) -> None:
        if source in newcomers or target not in newcomers:
            deliver(source, target, frame)

    monkeypatch.setattr(world, "deliver", deliver_without_links)
    assert world.run_until(lambda: len(other.addresses.to_dial()) > 2 * lost, within_s=2.5)


def test_the_uptime_of_a_member_is_unknown_until_it_says_when_it_started() -> None:
    world = World(2)
    node, other = world.nodes
    node.membership.use_members({node.me: ""}, world.now)
    node.membership.use_members({node.me: "", other.me: ""}, world.now)
    node.membership.heard(other.me, world.now)
    assert b'"uptime_s":null' in world.connect().ask("RESPKV STATUS")


def announce(world: World, host: str) -> None:
    """Let the only node announce another address."""
    joining = world.nodes[0].joining
    joining._me = dataclasses.replace(joining._me, host=host)


def test_nobody_joins_a_node_that_others_cannot_reach() -> None:
    """A node with `bind *` told those that joined later that its host was `*`."""
    world = World()
    announce(world, "*")
    world.add()
    world.run(5.0)
    assert len(world.nodes[0].cluster.ring.members) == 1
    assert [text for _, text in world.events if "cluster-announce-ip" in text] == [
        "others cannot join *: set cluster-announce-ip"
    ]
    announce(world, "127.0.0.1")
    assert world.run_until(lambda: len(world.nodes[0].cluster.ring.members) == 2)


def test_a_node_that_others_cannot_reach_meets_no_cluster() -> None:
    world = World()
    announce(world, "*")
    assert (
        world.connect().ask("CLUSTER MEET 127.0.0.1 7009")
        == b"-ERR others cannot reach this node at *: set cluster-announce-ip\r\n"
    )


@pytest.mark.slow_cases
@pytest.mark.parametrize("host", ["127.0.0.1", "*", "10.0.0.1"])
def test_a_node_that_knows_no_others_founds_a_cluster_unless_some_may_have_joined_it(host: str) -> None:
    """After it had lost its disk, it founded another one, and those that had joined it stayed alone."""
    address = dataclasses.replace(ME, host=host)
    startup = Startup(address, settings=Settings(), files={})
    node = build(startup, startup.new_files, listed=[])
    arrivals: list[turns.Arrival] = []

    def run(start: float) -> bool:
        for step in range(40):
            saves = node.turn(start + step / 10, 1, arrivals).saves
            arrivals[:] = [turns.Saved(name) for name, _ in saves]
        return node.cluster.is_bootstrapped

    assert run(0.0) == (host != "10.0.0.1")
    if not node.cluster.is_bootstrapped:
        assert node.joining.problem().endswith("To begin a cluster with it: respkv found")
        node.founding.found_alone()
        assert run(4.0)


def test_a_node_that_was_forgotten_says_how_to_use_it_again() -> None:
    """It advised to ask the other nodes why they did not add it. They did not know of it."""
    startup = Startup(ME, settings=Settings(), files={RING_FILE: b"", ADDRESSES_FILE: b""})
    files = {ADDRESSES_FILE: b""}
    node = build(startup, files, listed=[ME])
    node.turn(10.0, 10_000, [])
    node.turn(20.0, 20_000, [])
    assert node.joining.problem().endswith("it has left one. To use it again, empty its directory")


def test_a_node_says_that_there_are_more_founders_than_partitions() -> None:
    """It logged an internal error twice a second."""
    settings = Settings()
    settings.update({"ring-size": "16"})
    others = [address_at(port=8000 + number) for number in range(16)]
    startup = Startup(dataclasses.replace(ME, node="0" * 40), settings=settings, files={})
    founding = build(startup, startup.new_files, listed=[ME, *others]).founding
    answers = {
        each.node: Application(each.host, each.port, each.cluster_port, "", True, founding.digest()) for each in others
    }
    with pytest.raises(NotYetError, match="ring-size 16 is smaller"):
        founding.found_with(answers)


def test_no_cluster_is_founded_with_rules_about_databases_that_a_founder_would_not_know() -> None:
    me, earlier = dataclasses.replace(ME, node="0" * 40), formats.DATABASE_RULES.format - 1
    users = {"default": b"on nopass ~* db=1 +@all", "other": b"on nopass ~* +@all"}
    startup = Startup(me, settings=Settings(), files={}, lines=ConfLines.of({}, users))
    node = build(startup, startup.new_files, listed=[ME, FORMER])
    digest = node.founding.digest()
    answer = Application(FORMER.host, FORMER.port, FORMER.cluster_port, "", True, digest, newest_format=earlier)
    with pytest.raises(NotYetError, match="user default needs format 8"):
        node.founding.found_with({FORMER.node: answer})
    # The other node founds it, without users.
    ring = first_ring([Member(me.node), Member(FORMER.node)], ring_size=node.cluster.ring.size, format_in_use=earlier)
    node.cluster.found(ring, shared_config.founding_config(Settings(), {}))
    arrivals: list[turns.Arrival] = []
    for step in range(5):
        arrivals = [turns.Saved(name) for name, _ in node.turn(step / 10, 1, arrivals).saves]
    assert shared_config.users_in(node.cluster.config) == users | {"default": b"off"}
    assert not node.context.users.is_open


def test_a_fresh_node_belongs_to_a_cluster_only_once_its_ring_is_saved() -> None:
    """Otherwise a crash could leave acknowledged keys in a directory that belongs to no cluster."""
    node = build(Startup(ME, settings=Settings(), files={}), {}, listed=[])
    ring = first_ring([Member(ME.node), Member(FORMER.node)], ring_size=node.cluster.ring.size)
    node.cluster.adopt(shared_config.founding_config(Settings(), {}))
    for _ in range(2):
        node.cluster.on_ring(FORMER.node, 0, ring.encoded)
    saves = node.turn(0.0, 1, []).saves
    assert not node.cluster.is_bootstrapped
    assert saves.count((RING_FILE, ring.encoded)) == 1
    node.turn(0.1, 101, [turns.Saved(name) for name, _ in saves])
    assert node.cluster.ring.encoded == ring.encoded


@pytest.mark.slow
@pytest.mark.parametrize(
    ("members", "own", "joins"),
    [
        ({"requirepass": "secret"}, None, False),
        ({"requirepass": "secret"}, "other", True),
        ({"requirepass": "secret"}, "", False),
        ({}, None, True),
    ],
)
def test_a_node_without_a_password_cannot_join_members_that_rely_on_one(members, own, joins):
    world = World(2, **members)
    node = world.add(**({"requirepass": own} if own else {})).node
    node.context.conf_lines = ConfLines.of({} if own is None else {"requirepass": own}, {})
    world.run(PATIENCE_S + 1)
    assert node.cluster.is_bootstrapped == joins
    assert sum("would let anybody in" in text for _, text in world.events) == (0 if joins else 3)
