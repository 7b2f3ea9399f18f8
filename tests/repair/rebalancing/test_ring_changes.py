"""The ring changes while the cluster has data. New replicas are filled before they count, and nothing is lost."""

from __future__ import annotations

import json

import pytest

from respkv.cluster.published import DISK
from respkv.cluster.ring_paxos import Votes
from respkv.node.membership import newcomers
from respkv.node.node import Node
from respkv.placement import next_ring
from respkv.placement.ring import COPY
from respkv.repair.rebuilding.downtime import LOST_S
from respkv.versions.records import ABSENT, string
from tests.support.harness import World

DELETED = range(20)


def fill(world: World, numbers: range) -> None:
    client = world.connect(0)
    for number in numbers:
        assert client.ask(f"SET key:{number} value") == b"+OK\r\n"


def change(world: World, n: int, *more: str, index: int = 0) -> None:
    assert world.connect(index).ask(f"CONFIG SET replication-factor {n} {' '.join(more)}".strip()) == b"+OK\r\n"


def is_settled(node: Node) -> bool:
    """Whether all partitions are where they belong."""
    ring = node.cluster.ring
    return (
        not ring.stage
        and not ring.is_due
        and node.ring_changes.has_wanted_counts(ring)
        and node.cluster.is_bootstrapped
    )


def settle(world: World) -> None:
    assert world.run_until(lambda: all(map(is_settled, world.nodes)), within_s=60.0), [
        node.cluster.ring.stage for node in world.nodes
    ]
    world.run(3.0)


def held(node: Node) -> dict[bytes, bytes]:
    return {key: record for records in node.store.partitions for key, record in records.items() if record}


def check(world: World, n: int, count: int) -> None:
    """Each key and tombstone is on exactly the first N nodes of its preference list, and all nodes can read it."""
    copies = {node.me: held(node) for node in world.nodes}
    table, store = world.nodes[0].coordinator.table, world.nodes[0].store
    for number in range(count):
        key = b"key:%d" % number
        records = {me: copy.get(key, ABSENT) for me, copy in copies.items()}
        assert {me for me, record in records.items() if record} == set(table.primaries(store.partition(key))), key
        assert len({record for record in records.values() if record}) == 1
    for index, node in enumerate(world.nodes):
        assert node.store.keys_count() == sum(b"value" in record for record in copies[node.me].values())
        client = world.connect(index)
        assert client.ask("DBSIZE") == b":%d\r\n" % (count - len(DELETED))
        assert len(set(client.ask("KEYS *").split(b"\r\n")[2::2])) == count - len(DELETED)
        assert node.coordinator.quorum.n == n


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 5), (5, 2), (2, 1), (1, 5)])
def test_copies_and_tombstones_move_to_the_new_replicas(before: int, after: int) -> None:
    world = World(5, replication_factor=str(before))
    fill(world, range(120))
    assert world.connect(0).ask("DEL " + " ".join(f"key:{number}" for number in DELETED)) == b":%d\r\n" % len(DELETED)
    change(world, after)
    settle(world)
    check(world, after, 120)


@pytest.mark.slow
def test_nodes_join_and_leave() -> None:
    world = World(3)
    fill(world, range(120))
    assert world.connect(0).ask("DEL " + " ".join(f"key:{number}" for number in DELETED)) == b":%d\r\n" % len(DELETED)
    world.add()
    world.add()
    assert world.run_until(lambda: all(len(node.cluster.ring.members) == 5 for node in world.nodes))
    settle(world)
    check(world, 3, 120)
    counts = [sum(node.replica.holds) for node in world.nodes]
    assert max(counts) <= 1.2 * min(counts)
    least = [0, 0, 0, *(sum(len(key) + len(record) for key, record in held(node).items()) for node in world.nodes[3:])]
    assert [node.coordinator.statistics.copied_bytes_total for node in world.nodes] == least
    leaving = world.nodes[0].me, world.nodes[3].me
    assert world.connect(1).ask(f"RESPKV LEAVE {leaving[0]} {leaving[1]}") == b"+OK\r\n"
    settle(world)
    check(world, 3, 120)
    assert [node.store.keys_count() for node in world.nodes] == [0, 100, 100, 0, 100]
    assert world.connect(0).ask("GET key:50") == b"$5\r\nvalue\r\n"
    assert world.connect(2).ask(f"RESPKV FORGET {leaving[0]}") == b"+OK\r\n"
    assert b"holds data" in world.connect(2).ask(f"RESPKV FORGET {world.nodes[1].me}")
    world.run(1.0)
    assert [len(node.cluster.ring.members) for node in world.nodes[1:]] == [4] * 4


@pytest.mark.slow
def test_a_plan_says_what_moves_and_fits_only_its_ring() -> None:
    world = World(5)
    fill(world, range(100))
    client, leaving = world.connect(0), world.nodes[4].me
    plan = json.loads(client.ask(f"RESPKV LEAVE {leaving} PLAN").split(b"\r\n")[1])
    shares = {node["id"]: (node["partitions_before"], node["partitions_after"]) for node in plan["nodes"]}
    assert shares[leaving][1] == 0
    assert plan["copies"] == shares[leaving][0]
    assert sum(after for _, after in shares.values()) == 3 * plan["partitions"] == 3 * 64
    assert client.ask(f"RESPKV LEAVE {leaving} EPOCH 7").startswith(
        b"-ERR the ring is now of epoch 1, and the plan was for 7"
    )
    assert client.ask("RESPKV LEAVE PLAN") == b"-ERR syntax error\r\n"
    assert client.ask(f"RESPKV LEAVE {leaving} EPOCH 1") == b"+OK\r\n"


@pytest.mark.slow
def test_a_change_waits_for_a_node_that_is_away_until_that_leaves() -> None:
    world = World(4)
    fill(world, range(100))
    world.crash(3)
    world.run(5.0)
    world.add()
    world.run(20.0)
    ring = world.nodes[0].cluster.ring
    assert ring.is_due
    assert len(ring.members) == 5
    assert world.connect(0).ask(f"RESPKV LEAVE {world.nodes[3].me}") == b"+OK\r\n"
    assert world.run_until(
        lambda: all(is_settled(node) for node in world.nodes if node is not world.nodes[3]), within_s=60.0
    )
    ring = world.nodes[0].cluster.ring
    assert world.nodes[3].me not in {node for partition in range(64) for node in ring.placements[partition].stored}
    assert all(world.connect(4).ask(f"GET key:{number}") == b"$5\r\nvalue\r\n" for number in range(100))


@pytest.mark.slow
def test_hints_for_a_node_that_has_left_go_to_the_present_replicas() -> None:
    world = World(5)
    world.crash(4)
    world.run(5.0)
    fill(world, range(60))
    left = world.nodes[:4]
    assert sum(node.hints.count() for node in left) > 20
    assert world.connect(0).ask(f"RESPKV LEAVE {world.nodes[4].me}") == b"+OK\r\n"
    assert world.run_until(lambda: all(map(is_settled, left)), within_s=60.0)
    world.run(5.0)
    assert [node.hints.count() for node in left] == [0] * 4
    assert sum(node.store.keys_count() for node in left) == 3 * 60


@pytest.mark.slow
def test_a_node_that_has_left_keeps_no_hints() -> None:
    world = World(5)
    world.add()
    assert world.run_until(lambda: len(world.nodes[0].cluster.ring.members) == 6)
    leaver = world.nodes[4]
    assert world.connect(0).ask(f"RESPKV LEAVE {leaver.me}") == b"+OK\r\n"
    assert world.run_until(lambda: world.nodes[0].cluster.ring.stage == COPY)
    dead = next(index for index in (1, 2, 3) if world.nodes[index].me not in world.nodes[0].cluster.ring.newcomers)
    world.crash(dead)
    only_copy = [b"k", string(b"v", stamp=leaver.clock.next(), actor=bytes(8))]
    leaver.store.merge_pairs(only_copy)
    leaver.hints.add(world.nodes[dead].me, only_copy, world.now)
    assert world.run_until(lambda: all(is_settled(node) for node in world.nodes if node is not world.nodes[dead]))
    assert world.run_until(lambda: leaver.hints.count() == leaver.store.keys_count() == 0, within_s=5.0)
    assert world.connect(0).ask("GET k") == b"$1\r\nv\r\n"


@pytest.mark.slow
def test_hints_of_a_node_that_has_left_do_not_circle_while_all_replicas_are_away() -> None:
    world = World(4)
    leaver = world.nodes[3]
    assert world.connect(0).ask(f"RESPKV LEAVE {leaver.me}") == b"+OK\r\n"
    assert world.run_until(lambda: all(map(is_settled, world.nodes)))
    only_copy = [b"k", string(b"v", stamp=leaver.clock.next(), actor=bytes(8))]
    for index in range(3):
        world.crash(index)
    leaver.store.merge_pairs(only_copy)
    leaver.hints.add(world.nodes[0].me, only_copy, world.now)
    world.run(5.0)
    assert leaver.hints.statistics.dropped["moved"] == 0
    assert list(leaver.hints.rows) == [world.nodes[0].me]


@pytest.mark.slow
def test_dead_nodes_can_leave_although_they_are_most_replicas_of_some_keys() -> None:
    world = World(6)
    fill(world, range(60))
    world.run(1.0)
    dead, left = [node.me for node in world.nodes[4:]], world.nodes[:4]
    for index in (4, 5):
        world.crash(index)
    world.run(5.0)
    assert world.connect(0).ask(f"RESPKV LEAVE {' '.join(dead)}") == b"+OK\r\n"
    assert world.run_until(lambda: all(map(is_settled, left)), within_s=LOST_S + 30.0)
    assert world.connect(0).ask(*(f"GET key:{number}" for number in range(60))) == b"$5\r\nvalue\r\n" * 60


@pytest.mark.slow
def test_a_change_can_be_taken_back() -> None:
    world = World(3, handoff_rate_max="2000", handoff_rate_min="2000")
    fill(world, range(300))
    world.add()
    assert world.run_until(lambda: world.nodes[0].cluster.ring.stage == COPY)
    assert world.connect(0).ask("RESPKV REBALANCE").startswith(b"-BUSY partitions are moving already")
    assert world.connect(0).ask("RESPKV CANCEL") == b"+OK\r\n"
    world.run(10.0)
    ring = world.nodes[0].cluster.ring
    assert (ring.stage, ring.is_due, [member.weight for member in ring.members]) == (0, False, [1, 1, 1, 0])
    assert world.nodes[3].store.keys_count() == 0


@pytest.mark.slow
def test_a_node_that_dies_while_it_joins_can_leave() -> None:
    """The others that join at the same time go on."""
    world = World(3, handoff_rate_max="2000", handoff_rate_min="2000")
    fill(world, range(300))
    world.add()
    world.add()
    assert world.run_until(lambda: world.nodes[0].cluster.ring.stage == COPY)
    assert len(world.nodes[0].cluster.ring.newcomers) == 2
    world.crash(4)
    world.run(5.0)
    client, left = world.connect(0), world.nodes[:4]
    for index in range(4):
        assert world.connect(index).ask("CONFIG SET handoff-rate-max 100mb") == b"+OK\r\n"
    assert client.ask(f"RESPKV LEAVE {left[0].me}").startswith(b"-BUSY partitions are moving already")
    assert client.ask(f"RESPKV LEAVE {world.nodes[4].me}") == b"+OK\r\n"
    assert world.run_until(lambda: all(map(is_settled, left)), within_s=60.0)
    assert [member.weight for member in left[0].cluster.ring.members if member.node != world.nodes[4].me] == [1] * 4
    assert left[0].cluster.ring.holders == {node.me for node in left}
    assert all(world.connect(3).ask(f"GET key:{number}") == b"$5\r\nvalue\r\n" for number in range(300))


@pytest.mark.slow
def test_a_change_goes_on_while_a_node_leaves_that_has_no_part_in_it() -> None:
    world = World(3, handoff_rate_max="2000", handoff_rate_min="2000")
    fill(world, range(300))
    world.add()
    assert world.run_until(lambda: world.nodes[0].cluster.ring.stage == COPY)
    moves = world.nodes[0].cluster.ring.moves
    world.add()
    assert world.run_until(lambda: len(world.nodes[0].cluster.ring.members) == 5)
    # It would ask to join again at once.
    assert b"holds data, or is to get some" in world.connect().ask(f"RESPKV FORGET {world.nodes[4].me}")
    assert world.connect().ask(f"RESPKV LEAVE {world.nodes[4].me}") == b"+OK\r\n"
    ring = world.nodes[0].cluster.ring
    assert (ring.moves, ring.members[4].weight) == (moves, 0)


def test_the_last_node_stays_even_if_all_are_told_to_leave_at_once() -> None:
    world = World(3)
    nodes = [node.me for node in world.nodes]
    clients = world.connect(0), world.connect(1)
    clients[0].post(f"RESPKV LEAVE {nodes[0]} {nodes[1]}")
    clients[1].post(f"RESPKV LEAVE {nodes[2]}")
    done, too_late = sorted(client.replies(1) for client in clients)
    assert done == b"+OK\r\n"
    assert too_late.startswith(b"-ERR the ring is now of epoch 2")
    left = " ".join(member.node for member in world.nodes[0].cluster.ring.members if member.weight)
    assert clients[0].ask(f"RESPKV LEAVE {left}").startswith(b"-ERR no node would be left; nothing was changed")


@pytest.mark.slow
def test_two_nodes_are_forgotten_at_once() -> None:
    """The second command was refused, because the ring was another one by then."""
    world = World(5)
    nodes = [node.me for node in world.nodes[3:]]
    assert world.connect().ask(f"RESPKV LEAVE {' '.join(nodes)}") == b"+OK\r\n"
    settle(world)
    clients = [world.connect(index) for index in (0, 1)]
    for client, node in zip(clients, nodes, strict=True):
        client.post(f"RESPKV FORGET {node}")
    assert [client.replies(1) for client in clients] == [b"+OK\r\n"] * 2
    world.run(1.0)
    assert len(world.nodes[0].cluster.ring.members) == 3


@pytest.mark.parametrize("count", [2, 3])
def test_the_ring_names_the_new_directory_of_a_node_that_has_lost_its_own(count: int) -> None:
    """Of two nodes only this one votes, but its own vote does not count."""
    world = World(count)
    assert world.connect().ask("RESPKV REBALANCE") == b"+OK\r\n"
    node = next(node for node in world.nodes if node.me in node.cluster.ring.voters)
    assert world.run_until(lambda: node.ring_paxos.votes.disk in {member.disk for member in node.cluster.ring.members})
    node.ring_paxos.votes = Votes("new")
    node.membership.publish(DISK, "new")
    assert world.run_until(
        lambda: all("new" in {member.disk for member in each.cluster.ring.members} for each in world.nodes)
    )


@pytest.mark.slow
def test_two_nodes_go_on_after_three_were_lost() -> None:
    world = World(5, handoff_rate_max="100mb")
    fill(world, range(100))
    lost = [world.nodes[index].me for index in (1, 2, 4)]
    for index in (1, 2, 4):
        world.crash(index)
    world.run(8.0)
    client, left = world.connect(0), [world.nodes[0], world.nodes[3]]
    # The lost nodes were about to choose this ring.
    votes, ring = left[1].ring_paxos.votes, next_ring.with_members(left[1].cluster.ring, left[1].cluster.ring.members)
    left[1].ring_paxos.votes = Votes(
        votes.disk, epoch=ring.epoch, promised=(1, "ab"), accepted=(1, "ab"), ring=ring.encoded
    )
    assert client.ask(f"RESPKV LEAVE {lost[0]}").startswith(
        b"-NOQUORUM 3 of the 5 nodes that choose the ring have to answer"
    )
    assert b"cannot be reached either" in client.ask(f"RESPKV RECOVER WITHOUT {lost[0]}")
    assert client.ask(f"RESPKV RECOVER WITHOUT {world.nodes[3].me}").startswith(b"-ERR")
    assert client.ask(f"RESPKV RECOVER WITHOUT {' '.join(lost)}") == b"+OK\r\n"
    assert world.run_until(lambda: all(map(is_settled, left)), within_s=60.0)
    found = [client.ask(f"GET key:{number}") for number in range(100)]
    # Of ten ways to place three replicas on five nodes, one puts all of them on the lost nodes.
    assert found.count(b"$5\r\nvalue\r\n") > 75
    assert set(found) <= {b"$5\r\nvalue\r\n", b"$-1\r\n"}
    assert [world.connect(index).ask("SET new x") for index in (0, 3)] == [b"+OK\r\n"] * 2


@pytest.mark.slow_cases
@pytest.mark.parametrize("lost", [0, 1])
def test_either_of_two_nodes_goes_on_without_the_other(lost: int) -> None:
    world = World(2)
    fill(world, range(20))
    world.crash(lost)
    world.run(8.0)
    client = world.connect(1 - lost)
    assert client.ask("SET key:1 x").startswith(b"-NOQUORUM")
    assert client.ask(f"RESPKV RECOVER WITHOUT {world.nodes[lost].me}") == b"+OK\r\n"
    assert world.run_until(lambda: is_settled(world.nodes[1 - lost]))
    assert client.ask("GET key:1", "SET key:1 x") == b"$5\r\nvalue\r\n+OK\r\n"


@pytest.mark.slow
def test_impossible_quorums_are_refused() -> None:
    world = World(5, replication_factor="3", write_quorum="3")
    assert b"write-quorum 3 is more than replication-factor 2" in world.connect(0).ask(
        "CONFIG SET replication-factor 2"
    )
    change(world, 2, "write-quorum", "2")
    settle(world)
    assert [node.coordinator.quorum.n for node in world.nodes] == [2] * 5


@pytest.mark.slow
def test_copies_that_are_only_in_the_tables_are_deleted_as_well() -> None:
    world = World(5, replication_factor="3", maxmemory="1mb")
    fill(world, range(100))
    world.run(2.0)
    for process in world.processes:
        process.flush_to_tables()
    change(world, 1)
    settle(world)
    client = world.connect(1)
    assert client.ask("DBSIZE") == b":100\r\n"
    assert sum(node.store.keys_count() for node in world.nodes) == 100
    assert all(client.ask(f"GET key:{number}") == b"$5\r\nvalue\r\n" for number in range(100))


@pytest.mark.slow
def test_a_node_that_left_soon_after_it_had_joined_is_not_added_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes that do not decide about the ring wait longer before they add those who have asked."""
    monkeypatch.setattr(newcomers, "OTHERS_GATHER_S", 60.0)
    world = World(3)
    newcomer = world.add().node.me
    assert world.run_until(lambda: all(len(node.cluster.ring.members) == 4 for node in world.nodes))
    settle(world)
    client = world.connect(0)
    assert client.ask(f"RESPKV LEAVE {newcomer}") == b"+OK\r\n"
    settle(world)
    world.run(1.0)
    assert client.ask(f"RESPKV FORGET {newcomer}") == b"+OK\r\n"
    world.run(70.0)
    assert newcomer not in world.nodes[0].cluster.ring.places
