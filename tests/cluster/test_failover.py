"""Whole clusters with one gray failure: who leads meanwhile, and that no result is given twice."""

from __future__ import annotations

import pytest

from respkv.cluster.messages import Deltas, Report, encode
from respkv.node.membership.probation import PROBATION_MIN_S
from respkv.simulation.gray.gray_scenario import EARLIER_FORMAT, FAILOVER_S, OF_REGIONS, PROMISES, gray_scenario
from respkv.simulation.network import RETRANSMISSION_S
from respkv.simulation.verdict import play
from respkv.storage import store_loading
from respkv.transport import frames
from respkv.transport.turn import GAP_S
from tests.simulation.scene import Scene, both_ways

DELAY_S = 0.005


def strict_scene(**fields):
    """Messages take a fixed time, so that a test can act between two of them."""
    return Scene(directives={"sloppy-quorum": "no"}, delay_s=(DELAY_S, DELAY_S), look_s=0.02, **fields)


def unfit(scene, index):
    return {scene.world.index_of[node] for node in scene.node(index).membership.fitness.unfit}


def hang_until_unfit(scene):
    scene.process(0).stop(10.0)
    scene.wait_until(lambda: unfit(scene, 1) == unfit(scene, 2) == {0}, within_s=1.0, step_s=0.01)


def increments(scene, key, indexes, *, rounds):
    """Send INCR to several nodes at once, again and again, and return the numbers that they reply."""
    readers = []
    for _ in range(rounds):
        readers += [scene.send(index, f"INCR {key}") for index in indexes]
        scene.run(DELAY_S)
    scene.wait_until(lambda: not any(reader.waiting for reader in readers), within_s=3.0, step_s=0.1)
    return [reader.replies[0] for reader in readers if isinstance(reader.replies[0], int)]


@pytest.mark.slow
@pytest.mark.parametrize("fault", sorted(PROMISES))
def test_healthy_nodes_serve_during_a_fault(fault):
    regions = tuple(OF_REGIONS[fault][0].split()) if fault in OF_REGIONS else ()
    assert play(gray_scenario(fault, regions=regions, nodes=len(regions) or 3)).violations == []


@pytest.mark.slow
def test_no_verdict_counts_beside_an_earlier_release():
    assert play(gray_scenario("hang", first_format=EARLIER_FORMAT, has_earlier_release=True)).violations == []


@pytest.mark.slow
def test_a_dead_connection_is_dialled_again():
    scene = strict_scene()
    links, peer = scene.process(1).links, scene.process(0).me
    dead = links[peer]
    scene.world.network.black_hole((1, 0))
    scene.wait_until(lambda: links.get(peer, dead) is not dead, within_s=3.5, step_s=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("down_s", [1.0, 1.07, 1.14])
def test_a_new_process_that_has_answered_gets_no_more_time_to_dial(down_s):
    """The gray seed 616446580 found this."""
    scene = strict_scene()
    scene.process(0).kill(power_lost=False)
    scene.run(down_s)
    peers = [scene.node(index).membership._peers[scene.process(0).me] for index in (1, 2)]
    former = peers[0].member.generation
    scene.process(0).start()
    scene.wait_until(lambda: all(peer.member.generation > former and peer.link_open for peer in peers), step_s=0.001)
    for index in (1, 2):
        scene.send(index, f"SET k{index} v")
    scene.run(5 * DELAY_S)
    hang_until_unfit(scene)


@pytest.mark.slow
def test_one_complaint_moves_nothing():
    scene = strict_scene()
    scene.world.network.reset(scene.process(1), scene.process(0))
    scene.run(1.5)
    assert [node.membership.fitness.failovers_total for _, node in scene.world.nodes()] == [0, 0, 0]


@pytest.mark.slow
def test_the_complaints_of_a_node_that_is_cut_off_do_not_count():
    scene = strict_scene(nodes=5)
    scene.cut(*both_ways(0, 1, 2, 3))
    scene.run(2.0)
    before = unfit(scene, 4)
    scene.world.network.reset(scene.process(4), scene.process(1))
    scene.run(0.5)
    assert unfit(scene, 4) == before == {0}


@pytest.mark.slow
@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_former_leader_does_not_give_the_result_of_the_new_one(is_repeated):
    scene = strict_scene()
    key = scene.key_of(primary=0)
    assert scene.ask(0, f"INCR {key}") == [1]
    scene.run(0.1)
    former = scene.send(0, f"INCR {key}")
    # The answers to its version check arrive while it hangs.
    scene.run(DELAY_S)
    if is_repeated:
        # A check is repeated only after the first pause. After the second one, only the fence stops the command.
        scene.process(0).stop(GAP_S)
        scene.run(GAP_S + DELAY_S)
    hang_until_unfit(scene)
    assert scene.ask(1, f"INCR {key}") == [2]
    scene.process(0).go_on()
    scene.wait_until(lambda: not former.waiting, within_s=3.0, step_s=0.1)
    assert former.replies != [2]


@pytest.mark.slow
def test_a_node_tells_all_peers_of_a_verdict_in_the_turn_in_which_it_learns_of_it():
    scene = strict_scene(nodes=5)
    told = []

    def on_turn(departures):
        if unfit(scene, 1) and not told:
            sent = [(peer, kind) for peer, frame in departures.frames for kind, _, _ in frames.messages(frame)]
            told.append({scene.world.index_of[peer] for peer, kind in sent if kind == frames.GOSSIP})

    scene.process(1).on_turn = on_turn
    scene.process(0).stop(3.0)
    scene.wait_until(lambda: told, within_s=3.0, step_s=0.1)
    assert told == [{0, 2, 3, 4}]


@pytest.mark.slow
def test_a_closed_link_does_not_make_a_second_leader():
    scene = strict_scene()
    key = scene.key_of(primary=0)
    second = scene.replicas(key, "")[1]
    scene.world.network.block([(second, 0)], refuses=True)
    scene.run(2 * DELAY_S)
    results = increments(scene, key, (0, second), rounds=25)
    assert len(set(results)) == len(results) >= 25


@pytest.mark.slow
def test_a_command_that_came_through_a_third_node_is_passed_on_at_the_verdict():
    scene = strict_scene()
    key = scene.key_of(primary=0)
    *_, origin = scene.replicas(key, "")
    scene.world.network.block([(origin, 0)], refuses=True)
    readers = []
    while not unfit(scene, origin):
        readers.append(scene.send(origin, f"LLEN {key}"))
        scene.run(DELAY_S)
    scene.run(0.5)
    assert {str(reader.replies) for reader in readers} == {"[0]"}


@pytest.mark.slow
def test_a_relapse_doubles_the_probation():
    scene = strict_scene()
    for probation_s in (PROBATION_MIN_S, 2 * PROBATION_MIN_S):
        hang_until_unfit(scene)
        scene.process(0).go_on()
        scene.run(probation_s - 0.5)
        assert unfit(scene, 1) == {0}
        scene.wait_until(lambda: not unfit(scene, 1), within_s=3.0, step_s=0.1)


@pytest.mark.slow
def test_a_node_takes_its_keys_back_in_order_after_its_probation():
    scene = strict_scene()
    key = scene.key_of(primary=0)
    hang_until_unfit(scene)
    scene.process(0).go_on()
    scene.wait_until(lambda: unfit(scene, 0), within_s=1.0, step_s=0.1)
    scene.wait_until(lambda: not unfit(scene, 0), within_s=2 * PROBATION_MIN_S, step_s=DELAY_S / 5)
    assert sorted(increments(scene, key, (0, 1, 2), rounds=5)) == list(range(1, 16))


@pytest.mark.slow
def test_an_unfit_node_does_not_lead_because_it_lacks_a_link_to_the_fit_one():
    scene = strict_scene()
    key, network = scene.key_of(primary=0), scene.world.network
    first, second, third = scene.replicas(key, "")
    network.block([(first, second)], refuses=True)
    scene.run(1.2)
    network.unblock([(first, second)], refuses=True)
    scene.run(0.6)
    network.block([(first, third)], refuses=True)
    scene.run(1.3)
    assert unfit(scene, first) == {first, second}
    numbers = increments(scene, key, (first, third), rounds=20)
    assert len(set(numbers)) == len(numbers) >= 20


@pytest.mark.slow
def test_long_turns_do_not_hide_a_dead_connection():
    scene = strict_scene()
    scene.world.network.block([(1, 0)], refuses=False)
    for _ in range(8):
        scene.node(1).membership.heard_busy(scene.process(0).me, scene.node(1).coordinator.turn.now)
        scene.run(0.3)
    assert unfit(scene, 2) == {0, 1}


@pytest.mark.slow
def test_a_verdict_about_a_later_process_does_not_last():
    """It would count for the peers, while the node itself went on leading."""
    scene = strict_scene()
    victim, turn = scene.process(0).me, scene.node(1).coordinator.turn
    report = Report(1, 1, [], [(bytes.fromhex(victim[:16]), turn.wall_ms + 10**9, 1)], {})
    scene.node(1).membership.receive(scene.process(2).me, encode(Deltas(turn.wall_ms, [], report)), turn.now)
    assert unfit(scene, 1) == {0}
    scene.run(1.0)
    assert [unfit(scene, index) for index in range(3)] == [set()] * 3


@pytest.mark.slow
def test_a_probation_ends_while_other_nodes_are_down():
    scene = strict_scene(nodes=4)
    scene.process(0).stop(1.5)
    scene.run(2.0)
    for index in (2, 3):
        scene.process(index).stop(100.0)
    assert 0 in unfit(scene, 1)
    scene.wait_until(lambda: 0 not in unfit(scene, 1), within_s=15.0)


@pytest.mark.slow
@pytest.mark.parametrize("was_busy", [False, True])
def test_short_stalls_make_a_node_unfit_unless_they_follow_long_work(was_busy):
    scene = strict_scene()
    for index in (1, 2) if was_busy else ():
        scene.node(index).membership.heard_busy(scene.process(0).me, scene.node(index).coordinator.turn.now)
    scene.run(0.2)
    for _ in range(4):
        scene.process(0).stop(0.45)
        scene.run(0.47)
    assert unfit(scene, 1) == (set() if was_busy else {0})


@pytest.mark.slow
def test_a_stall_that_causes_no_failover_adds_only_its_own_length_to_the_pause():
    """Packet loss delays a command on its way to the leader, and then stalls all links from the leader."""
    scene = strict_scene()
    key, short_stall_s = scene.key_of(primary=0), 3 * RETRANSMISSION_S

    def stall(source, target, seconds):
        scene.process(source).links[scene.process(target).me].stalled_until = scene.world.schedule.now + seconds

    stall(1, 0, short_stall_s)
    reader = scene.send(1, f"INCR {key}")
    scene.run(short_stall_s)
    assert reader.waiting
    assert not unfit(scene, 1)
    for target in (1, 2):
        stall(0, target, 15 * RETRANSMISSION_S)
    second_stall_began = scene.world.schedule.now
    scene.wait_until(lambda: not reader.waiting, within_s=FAILOVER_S, step_s=0.01)
    assert "may still take effect" in str(reader.replies[0])
    assert scene.ask(1, f"INCR {key}") == [1]
    assert scene.world.schedule.now - second_stall_began < FAILOVER_S


@pytest.mark.slow
def test_a_healthy_replica_ends_its_probation_if_the_others_lose_their_link():
    scene = strict_scene(nodes=5)
    key = scene.key_of(primary=0)
    first, second, third = scene.replicas(key, "")
    scene.process(third).stop(1.2)
    scene.run(2.5)
    assert unfit(scene, first) == {third}
    scene.cut(*both_ways(first, second))
    scene.run(1.5)
    assert sorted(increments(scene, key, (first, second), rounds=10)) == list(range(1, 21))


@pytest.mark.slow
def test_a_key_has_one_leader_while_all_its_replicas_are_unfit():
    scene = strict_scene(nodes=5)
    key = scene.key_of(primary=0)
    first, second, third = replicas = scene.replicas(key, "")
    scene.cut(*both_ways(first, second), *both_ways(third, min({*range(5)} - {*replicas})))
    scene.run(6.0)
    assert unfit(scene, third) >= {*replicas}
    numbers = increments(scene, key, (first, second), rounds=10)
    assert len(set(numbers)) == len(numbers) >= 10


def scene_with_keys_on_disk(count):
    """Return a cluster, and counters that node 0 leads and that no node has in memory."""
    scene = Scene(directives={"maxmemory": "2000"}, memtable_bytes=1 << 9, look_s=0.02)
    tag = scene.key_of(primary=0)
    keys = [f"{{{tag}}}{number}" for number in range(count + 60)]
    for key in keys:
        assert scene.ask(0, f"SET {key} 1") == [b"OK"]
    scene.run(2.0)
    cold = [
        key for key in keys if all(store_loading.cold(node.store, [key.encode()]) for _, node in scene.world.nodes())
    ]
    assert len(cold) >= count
    return scene, cold[:count]


@pytest.mark.slow
def test_a_node_does_not_lead_while_its_reads_hang():
    scene, keys = scene_with_keys_on_disk(3)
    scene.process(0).disk.stall_loads()
    scene.send(1, f"INCR {keys[0]}")
    scene.wait_until(lambda: unfit(scene, 1) == {0}, within_s=3.2, step_s=0.1)
    assert scene.node(1).membership.fitness.problem_of(scene.process(0).me).kind == "disk"
    assert scene.ask(1, f"INCR {keys[1]}") == [2]
    scene.run(PROBATION_MIN_S + 1.0)
    assert scene.ask(2, f"INCR {keys[2]}") == [2]
    assert scene.node(1).membership.fitness.failovers_total == 1
    scene.process(0).disk.resume_loads()
    scene.wait_until(lambda: not unfit(scene, 1), within_s=PROBATION_MIN_S + 1.0)


@pytest.mark.slow
@pytest.mark.parametrize(("indexes", "read_s"), [((0,), 1.5), ((0, 1, 2), 7.0)])
def test_slow_disks_cause_no_failover(indexes, read_s):
    scene, keys = scene_with_keys_on_disk(10)
    for index in indexes:
        scene.process(index).disk.read_s = (read_s, read_s)
    for key in keys:
        scene.send(1, f"INCR {key}")
        scene.run(1.0)
    assert [node.membership.fitness.failovers_total for _, node in scene.world.nodes()] == [0, 0, 0]
