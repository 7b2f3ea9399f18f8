"""Nothing is popped for a client that has hung up, but its other commands run. A half-closed one gets their replies."""

from __future__ import annotations

import contextlib
import signal
import socket
import struct
from functools import partial

import pytest

from respkv.server.kernel import unacknowledged_bytes
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import packed

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

EVENTUAL, LINEARIZABLE = DATABASES = (1, 2)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    directives = [f"--db{LINEARIZABLE}-consistency", "linearizable"]
    with running_cluster(tmp_path_factory.mktemp("gone"), count=3, directives=directives) as cluster:
        wait_until("it is founded", lambda: cluster[0].ring().linearizable == (LINEARIZABLE,))
        yield cluster


def ask(node, database, *words):
    with node.connect() as wire:
        return wire.ask_all([("SELECT", database), words])[1]


def half_closed(node, database, command):
    """Return the reply to an inline command, which is sent as by `printf ... | nc`."""
    with node.connect() as wire:
        assert wire.ask("SELECT", database) == b"OK"
        wire.send(f"{command}\r\n".encode())
        wire.socket.shutdown(socket.SHUT_WR)
        return wire.bytes_until_close()


@pytest.mark.parametrize("database", DATABASES)
def test_a_half_closed_client_gets_what_is_popped_for_it(nodes, database):
    def pops_at_once(node):
        assert half_closed(node, database, "RPUSH k a b") == b":2\r\n"
        assert half_closed(node, database, "LPOP k") == b"$1\r\na\r\n"
        # The wait may end before it has looked at the list, but then it leaves the element.
        outcome = half_closed(node, database, "BLPOP k 0"), ask(node, database, "LPOP", "k")
        assert outcome in {(packed("k", "b"), None), (b"", b"b")}
        assert half_closed(node, database, "BLPOP k 0") == b""
        return outcome[0] != b""

    for node in nodes.nodes:
        if not pops_at_once(node) and database == LINEARIZABLE:
            # A new leader collects waits for a moment before it serves them.
            wait_until("the element is popped", partial(pops_at_once, node))


def test_nothing_is_popped_for_workers_that_hang_up_while_their_node_is_paused(nodes):
    nodes.wait_settled()
    leaders = {int(nodes[0].ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"db{each}")[1]) for each in DATABASES}
    paused, healthy, _ = sorted(nodes.nodes, key=lambda node: node.port in leaders)
    with contextlib.ExitStack() as stack:
        waiting, *unread = workers = [stack.enter_context(paused.connect()) for _ in range(3)]
        for worker, database in zip(workers, (EVENTUAL, *DATABASES), strict=True):
            assert worker.ask_all([("SELECT", database), ("CLIENT", "SETNAME", "worker")]) == [b"OK", b"OK"]
        waiting.send(packed("BRPOP", "jobs", 0))
        wait_until("the first worker waits", lambda: paused.info("clients")["blocked_clients"] == "1")
        paused.signal(signal.SIGSTOP)
        for database in DATABASES:
            assert ask(healthy, database, "RPUSH", "jobs", "a", "b") == 2
        for worker in unread:
            worker.send(packed("BRPOP", "jobs", 0))
    # A suspicion comes too early: a node must be silent for a while before it counts as paused.
    wait_until("it is down", lambda: "down" in {each["state"] for each in healthy.status()["nodes"]})
    paused.signal(signal.SIGCONT)
    wait_until("it has closed their connections", lambda: b"name=worker" not in paused.ask("CLIENT", "LIST"))
    nodes.wait_ready()
    assert [ask(paused, database, "LRANGE", "jobs", 0, -1) for database in DATABASES] == [[b"a", b"b"]] * 2


def has_arrived(wire):
    return unacknowledged_bytes(wire.socket) == 0


@pytest.mark.parametrize(("count", "read"), [(200_000, ()), (2000, ("GET", "page"))], ids=["many", "long replies"])
def test_a_script_that_closes_without_reading_loses_no_command_that_has_arrived(nodes, count, read):
    """The node's first reply to a closed socket, or the close of one with unread replies, resets the connection."""
    assert ask(nodes[0], 3, "FLUSHDB") == ask(nodes[0], 3, "SET", "page", bytes(50_000)) == b"OK"
    before = packed(*read) if read else b""
    assert nodes[0].ask("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
    with nodes[0].connect() as wire:
        wire.send(packed("SELECT", 3) + b"".join(before + packed("SET", number, 1) for number in range(count)))
        wait_until("the node's kernel has all input", partial(has_arrived, wire))
    assert nodes[0].ask("CLIENT", "UNPAUSE") == b"OK"
    wait_until("the session has ended", lambda: b"db=3" not in nodes[0].ask("CLIENT", "LIST"))
    assert ask(nodes[0], 3, "DBSIZE") == count + 1


def test_a_reset_in_a_pipeline_is_logged(nodes):
    with nodes[1].connect() as wire:
        client_id = wire.ask("CLIENT", "ID")
        wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        wire.send(packed("WAIT", 9, 5000) + packed("PING"))
        wait_until("it waits", lambda: b"cmd=wait" in nodes[1].ask("CLIENT", "LIST"))
    wait_until("it is logged", lambda: f"client {client_id} has reset its connection in a pipeline" in nodes[1].log())


def test_a_waiting_client_over_the_memory_limit_is_closed_without_a_reply(nodes):
    with nodes[2].connect() as wire:
        wire.send(packed("BLPOP", "empty", 0) + b"*1\r\n$9000000\r\n" + bytes(2_000_000))
        wait_until("it waits", lambda: b"cmd=blpop" in nodes[2].ask("CLIENT", "LIST"))
        assert nodes[2].ask("CONFIG", "SET", "maxmemory-clients", "1mb") == b"OK"
        assert wire.bytes_until_close() == b""
    assert nodes[2].ask("CONFIG", "SET", "maxmemory-clients", "1gb") == b"OK"
