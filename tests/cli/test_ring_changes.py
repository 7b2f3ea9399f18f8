"""The proposals, made on a cluster in memory."""

from __future__ import annotations

import io

import pytest

from respkv.cli.next_restart import View, _obstacle_in
from respkv.cli.output import print_parts
from respkv.cli.repair import rebuild
from respkv.cli.ring_changes import (
    Proposal,
    cancel,
    find,
    forget,
    found,
    is_confirmed,
    join,
    leave,
    rebalance,
    recover,
    replace,
    status_of,
    weight,
)
from respkv.cli.status_warnings import warnings
from respkv.errors import RefusedError
from respkv.placement.ring import COPY
from tests.support.harness import World


class Client:
    """Runs commands as redis-py does."""

    def __init__(self, world: World) -> None:
        self.execute_command = world.connect()


def shown(proposal: Proposal, capsys: pytest.CaptureFixture[str]) -> list[list[str]]:
    print_parts(*proposal.shown)
    return [line.split() for line in capsys.readouterr().out.splitlines()]


@pytest.mark.slow
def test_nodes_leave_by_a_plan_and_can_be_forgotten(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(4)
    client = Client(world)
    leaving = world.addresses[3].node
    assert rebalance(client).command == []
    with pytest.raises(RefusedError, match="no data is moving"):
        cancel(client)
    proposal = leave(client, ["127.0.0.1:7004"])
    assert proposal.command == leave(client, ["localhost:7004"]).command == ["LEAVE", leaving, "EPOCH", "1"]
    assert proposal.question == f"Let {leaving[:8]} leave?"
    lines = shown(proposal, capsys)
    assert lines[0] == ["Node", "Address", "Holds", "Afterwards", "Databases", "Afterwards"]
    assert [line[3] for line in lines[1:5]].count("100.0%") == 3
    assert [line[5] for line in lines[1:5]].count("15") == 3
    assert lines[-2][:5] == ["48", "copies", "of", "partitions", "and"]
    assert lines[-1][:3] == ["Copied", "whole:", "databases"]
    client.execute_command("RESPKV", *proposal.command)
    world.run(0.2)
    assert cancel(client).command == ["CANCEL"]
    assert cancel(client).done == "All data stays where it was."
    world.run(20.0)
    # Whoever took back that a node joins was not told that it had to leave again.
    client.execute_command("RESPKV", "WEIGHT", leaving, "1")
    assert f"RESPKV WEIGHT {leaving[:8]} 1" in cancel(client).done
    client.execute_command("RESPKV", *cancel(client).command)
    world.run(5.0)
    with pytest.raises(
        RefusedError, match=f"no data is moving. To let a node join again that has left: RESPKV WEIGHT {leaving[:8]} 1"
    ):
        cancel(client)
    assert forget(client, leaving[:10]).command == ["FORGET", leaving]
    assert shown(forget(client, leaving), capsys) == [[leaving[:8], "(127.0.0.1:7004)", "has", "left."]]


@pytest.mark.slow
def test_a_plan_warns_of_lost_replicas(capsys: pytest.CaptureFixture[str]) -> None:
    # Three of five nodes left without a word, and afterwards a single dead node stopped all writes.
    client = Client(World(4))
    assert "[WARN]" not in [line[0] for line in shown(leave(client, ["127.0.0.1:7004"]), capsys)]
    lines = shown(leave(client, ["127.0.0.1:7003", "127.0.0.1:7004"]), capsys)
    assert " ".join(lines[-1]) == "[WARN] too few nodes remain: each key will have 2 replicas instead of 3"


@pytest.mark.slow
def test_a_plan_says_that_it_waits_for_a_node_that_stays_and_is_down(capsys: pytest.CaptureFixture[str]) -> None:
    # All running nodes could be told to give their data to a dead one, and the answer was "Data moves now".
    world = World(5)
    client, dead = Client(world), world.addresses[3].node[:8]
    world.crash(3)
    world.run(8.0)
    proposal = leave(client, ["127.0.0.1:7005"])
    assert " ".join(shown(proposal, capsys)[-1]).startswith(f"[WARN] no data moves while {dead} is down")
    assert proposal.done.startswith(f"Data moves once {dead} is back, or was told to leave. Stop a node only")
    proposal = leave(client, [dead])
    assert proposal.done.startswith("Data moves now.")
    client.execute_command("RESPKV", *proposal.command)
    assert leave(client, ["127.0.0.1:7005"]).done.startswith("Data moves now.")
    with pytest.raises(RefusedError, match=f"{dead} is still leaving"):
        forget(client, dead)


@pytest.mark.slow
def test_a_node_is_replaced_only_by_a_member() -> None:
    world = World(4)
    client = Client(world)
    assert replace(client, "127.0.0.1:7001", "127.0.0.1:7004").command[:2] == ["LEAVE", world.addresses[0].node]
    with pytest.raises(RefusedError, match=r"127\.0\.0\.1:7005 has not joined"):
        replace(client, "127.0.0.1:7001", "127.0.0.1:7005")
    with pytest.raises(RefusedError, match=r"no member has the id or address 127\.0\.0\.1:7005"):
        replace(client, "127.0.0.1:7005", "127.0.0.1:7001")


@pytest.mark.slow
def test_a_node_is_replaced_only_by_another_one_that_stays() -> None:
    # The same node twice was accepted, and all data moved off it.
    world = World(5)
    client, nodes = Client(world), [f"127.0.0.1:{address.port}" for address in world.addresses]
    with pytest.raises(RefusedError, match="are the same node"):
        replace(client, nodes[0], world.addresses[0].node[:8])
    client.execute_command("RESPKV", "LEAVE", nodes[4])
    with pytest.raises(RefusedError, match=r"it was told to leave\. To let it join after all: RESPKV WEIGHT"):
        replace(client, nodes[0], nodes[4])
    world.run(20.0)
    with pytest.raises(RefusedError, match="has left already"):
        replace(client, nodes[4], nodes[0])
    world.crash(3)
    world.run(8.0)
    with pytest.raises(RefusedError, match=r"127\.0\.0\.1:7004 is down"):
        replace(client, nodes[0], nodes[3])


@pytest.mark.slow
def test_the_status_says_that_a_change_waits_for_a_node_that_has_died() -> None:
    # Only the estimate grew.
    world = World(5, handoff_rate_max="2000", handoff_rate_min="2000")
    client = Client(world)
    for number in range(300):
        client.execute_command("SET", f"key:{number}", "value")
    client.execute_command("RESPKV", "LEAVE", world.addresses[4].node)
    assert world.run_until(lambda: world.nodes[0].cluster.ring.stage == COPY)
    world.run(6.0)
    dead = world.addresses[3].node[:8]
    world.crash(3)
    world.run(10.0)
    status = status_of(client)
    assert status.cluster.change is not None
    assert status.cluster.change.left_s is None
    line = warnings(status)[-1].plain
    assert line.startswith(f"[WARN] this waits for {dead}, which is down. If they do not come back: ")
    assert line.endswith(f" leave {dead}")
    assert " cancel, and then " in line
    client.execute_command("RESPKV", *cancel(client).command)
    client.execute_command("RESPKV", *leave(client, [dead]).command)
    assert status_of(client).cluster.waits


def test_without_a_terminal_nothing_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    with pytest.raises(RefusedError, match="--yes"):
        is_confirmed("Go on?")


@pytest.mark.slow
def test_two_operators_at_once() -> None:
    """Both were told that they were too late, although one change was made.

    Or both were told OK, and data moved off both nodes.
    """
    for gap_s in (0.0, 0.003, 0.02):
        for words in ([], ["EPOCH", "1"]):
            world = World(6)
            clients = [world.connect(0), world.connect(1)]
            for client, address in zip(clients, world.addresses[4:], strict=True):
                client.begin("RESPKV", "LEAVE", address.node, *words)
                world.run(gap_s)
            replies = [client.receive() for client in clients]
            world.run(0.5)
            leaving = {member.node for member in world.nodes[0].cluster.ring.members if not member.weight}
            assert leaving == {
                each.node for each, reply in zip(world.addresses[4:], replies, strict=True) if reply == b"OK"
            }
            if words:
                assert len(leaving) == 1
                assert any("the ring is now of epoch 2" in str(reply) for reply in replies)


@pytest.mark.slow
def test_a_plan_names_nodes_that_were_told_to_leave_before(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(6)
    client = Client(world)
    client.execute_command("RESPKV", "LEAVE", world.addresses[4].node)
    lines = shown(leave(client, ["127.0.0.1:7006"]), capsys)
    assert (
        " ".join(lines[-1])
        == f"{world.addresses[4].node[:8]} was told to leave before. The data of all of them moves together."
    )


@pytest.mark.slow
def test_the_cluster_goes_on_without_lost_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(4)
    client = Client(world)
    names = [address.node for address in world.addresses[1:]]
    for index in (1, 2, 3):
        world.crash(index)
    world.run(8.0)
    proposal = recover(client, ["127.0.0.1:7002", "127.0.0.1:7003", names[2]], is_without=True)
    assert proposal.command == ["RECOVER", "WITHOUT", *names]
    lines = [" ".join(line) for line in shown(proposal, capsys)]
    assert "All replicas were there, and the data is lost, of" in lines[-1]
    assert lines[-2].startswith("[WARN] this may undo changes of users")
    assert client.execute_command("RESPKV", *proposal.command) == b"OK"


@pytest.mark.slow
def test_a_recovery_warns_about_linearizable_databases(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(3, db2_consistency="linearizable")
    for index in (1, 2):
        world.crash(index)
    world.run(8.0)
    client = Client(world)
    proposal = recover(client, ["127.0.0.1:7002", "127.0.0.1:7003"], is_without=True)
    assert "ends the promise of linearizable database 2" in " ".join(map(" ".join, shown(proposal, capsys)))
    assert client.execute_command("RESPKV", *proposal.command) == b"OK"
    user = world.connect()
    assert user("SELECT", 2) == b"OK"
    world.run(10.0)
    assert user("SET", "k", "v") == b"OK"


def test_a_lone_node_joins_and_founds() -> None:
    world = World(2)
    newcomer = world.add()
    client = Client(world)
    with pytest.raises(RefusedError, match="belongs to a cluster already"):
        found(client)
    with pytest.raises(RefusedError, match="belongs to a cluster already"):
        join(client, "127.0.0.1:7009")
    client.execute_command = world.connect(2)
    assert found(client).command == ["FOUND"]
    assert join(client, "127.0.0.1:7009").command == ["JOIN", "127.0.0.1", "7009", "17009"]
    assert newcomer.stopped is None


@pytest.mark.slow
def test_nodes_with_the_only_copies_are_not_advised_to_leave(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(3, replication_factor="1")
    client = Client(world)
    world.crash(2)
    world.run(8.0)
    client.execute_command("RESPKV", "WEIGHT", world.addresses[0].node, "2")
    line = warnings(status_of(client))[-1].plain
    assert "they may have the only copies of some keys" in line
    assert "respkv leave" not in line
    said = " ".join(shown(leave(client, [world.addresses[2].node]), capsys)[-1])
    assert said.endswith("leave and are down. That data is lost unless one returns")


@pytest.mark.slow
def test_a_weight_gives_a_node_the_share_that_the_plan_shows(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(3, replication_factor="1")
    client, node = Client(world), world.addresses[0].node
    with pytest.raises(RefusedError, match="respkv leave"):
        weight(client, node, 0)
    assert weight(client, node, 1).done.endswith("No data has to move.")
    proposal = weight(client, "127.0.0.1:7001", 2)
    assert proposal.command == ["WEIGHT", node, "2", "EPOCH", "1"]
    (planned,) = [line[3] for line in shown(proposal, capsys) if "127.0.0.1:7001" in line]
    assert float(planned.removesuffix("%")) == pytest.approx(50, abs=5)
    client.execute_command("RESPKV", *proposal.command)
    world.run(20.0)
    assert [line[2] for line in shown(weight(client, node, 1), capsys) if "127.0.0.1:7001" in line] == [planned]


@pytest.mark.slow
def test_weight_and_rebuild_notice_that_a_node_is_down_or_has_left(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(4)
    client, node = Client(world), world.addresses[3].node
    assert rebuild(client, "127.0.0.1:7004").command == ["REBUILD", node]
    assert "starts now" in rebuild(client, node).done
    world.crash(3)
    world.run(8.0)
    assert "starts when it returns" in rebuild(client, node).done
    client.execute_command("RESPKV", *leave(client, [node]).command)
    world.run(20.0)
    with pytest.raises(RefusedError, match="has left, and holds no data"):
        rebuild(client, node)
    proposal = weight(client, node, 1)
    assert " ".join(shown(proposal, capsys)[-2]).endswith("This makes it a member again")
    assert f"Data moves once {node[:8]} is back" in proposal.done


@pytest.mark.slow
def test_a_running_node_that_has_left_too_few_others_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    world = World(3)
    client, name = Client(world), world.addresses[2].node[:8]
    client.execute_command("RESPKV", *leave(client, [name]).command)
    world.run(20.0)
    status = status_of(client)
    obstacle = _obstacle_in([View({"respkv_node_id": name}, status)], unasked=())
    assert "only 2 nodes for replication-factor 3" in obstacle
    assert obstacle.endswith(f"respkv weight {name} 1")
    warned, noted = [line.plain for line in warnings(status)]
    assert (warned, noted.startswith("[INFO] of the two nodes")) == (f"[WARN] {obstacle}", True)
    with pytest.raises(RefusedError, match=rf"several members have .* ids: .*{name} \(up, left\)"):
        find(status.nodes, "")
    world.crash(2)
    world.run(8.0)
    assert [line.plain for line in warnings(status_of(client))] == [noted]
    assert "Kill its process or power off its machine" in " ".join(shown(forget(client, name), capsys)[-1])
