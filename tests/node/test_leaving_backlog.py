"""A node that leaves its cluster takes no names of changed keys with it."""

import pytest

from tests.support.harness import World


@pytest.mark.slow
def test_the_names_of_a_node_that_has_left_reach_their_stream():
    world = World(2, replication_factor="1")
    writer, reader = world.connect(), world.connect(1)
    assert writer("CONFIG", "SET", "db15-consistency", "linearizable") == b"OK"
    world.run(3.0)
    assert writer("CONFIG", "SET", "db0-change-stream", "*") == b"OK"
    world.run(3.0)
    # A key of another type makes all reports fail.
    assert reader("SELECT", 15) == reader("SET", "changes:0", "x") == b"OK"
    keys = [b"k%d" % number for number in range(20)]
    assert [writer("SET", key, "v") for key in keys] == [b"OK"] * len(keys)
    leaving = world.addresses[0].node
    writer("RESPKV", "LEAVE", leaving)
    assert world.run_until(lambda: all(leaving not in node.cluster.ring.holders for node in world.nodes), within_s=60)
    writer.begin("SHUTDOWN")
    assert world.run_until(world.nodes[0].stopping.is_over)
    world.crash(0)
    assert reader("DEL", "changes:0") == 1
    world.run(2.0)
    assert {name for _, fields in reader("XRANGE", "changes:0", "-", "+") for name in fields[::2]} == set(keys)
