"""Input that no proper client sends. It gets an exact reply, and harms no other client."""

from __future__ import annotations

import contextlib
import re
import socket
from collections.abc import Iterator

import pytest

from tests.processes.load import Load
from tools.cluster.harness import Cluster, running_cluster, wait_until
from tools.cluster.wire import Wire, is_error, packed

pytestmark = pytest.mark.cluster

MB = 1 << 20


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), count=3) as found:
        yield found


FATAL = {
    b"*x\r\n": b"-ERR Protocol error: invalid multibulk length\r\n",
    b"*1\r\n$4\r\nPINGXX": b"-ERR Protocol error: invalid bulk length\r\n",
    b"POST / HTTP/1.1\r\nHost: example.org\r\n\r\n": b"",
}
"""Malformed requests, and the last bytes that their clients get. `resp/test_reader.py` has the others."""


def test_malformed_requests_close_their_own_connections_only(cluster: Cluster) -> None:
    with Load(cluster.nodes, pause_s=0.02) as load:
        for data, reply in FATAL.items():
            with cluster[0].connect(timeout_s=10) as wire:
                assert wire.ask("PING") == b"PONG"
                with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                    wire.send(data + packed("SET", "h:behind", 1))
                assert wire.bytes_until_close() == reply
        load.wait_more(50)
        load.stop()
    assert set(load.outcomes()) == {"acknowledged"}
    assert cluster[0].ask("EXISTS", "h:behind") == 0


def test_commands_before_the_end_of_input_are_answered(cluster: Cluster) -> None:
    """`printf ... | nc -N` closes its side at once, before the replies are there."""
    for node in cluster.nodes:
        with node.connect() as wire:
            wire.send(
                packed("SET", "h:fin", "x")
                + packed("GET", "h:fin")
                + packed("INCR", "h:fin:n")
                + packed("DBSIZE")
                + packed("GET")
            )
            wire.socket.shutdown(socket.SHUT_WR)
            received = wire.bytes_until_close()
        assert re.fullmatch(rb"\+OK\r\n\$1\r\nx\r\n:\d+\r\n:\d+\r\n-ERR wrong number [^\r]*\r\n", received), received
        with node.connect() as wire:
            wire.send(b"*2\r\n$3\r\nGET\r\n$100\r\nh:")
            wire.socket.shutdown(socket.SHUT_WR)
            assert wire.bytes_until_close() == b""


@pytest.mark.slow
@pytest.mark.parametrize("script", [None, "return redis.call('INCR', KEYS[1])"], ids=["commands", "scripts"])
def test_a_pipeline_is_run_although_its_client_closes_without_reading(cluster: Cluster, script: str | None) -> None:
    """The first replies reset the connection, while most commands have not begun."""
    node, key = cluster[0], f"h:unread:{bool(script)}"
    with node.connect() as wire:
        client_id = wire.ask("CLIENT", "ID")
        wire.send((packed("EVAL", script, 1, key) if script else packed("INCR", key) + packed("GET", key)) * 100)
    wait_until("the client is gone", lambda: not node.ask("CLIENT", "LIST", "ID", client_id))
    assert node.ask("GET", key) == b"100"


@pytest.mark.slow
def test_many_idle_clients(cluster: Cluster) -> None:
    before = cluster[0].rss_bytes()
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(cluster[0].connect()) for _ in range(1500)]
        assert {wire.ask("PING") for wire in wires} == {b"PONG"}
        assert int(cluster[0].info("clients")["connected_clients"]) >= 1500
        assert cluster[0].rss_bytes() - before < 60 * MB
    wait_until("they are forgotten", lambda: int(cluster[0].info("clients")["connected_clients"]) < 100)


@pytest.fixture
def narrow_limits(cluster: Cluster) -> Iterator[None]:
    wide = {
        "client-output-buffer-limit": "normal 256mb 64mb 60",
        "client-query-buffer-limit": "256mb",
        "maxmemory-clients": "1gb",
    }
    narrow = {
        "client-output-buffer-limit": "normal 32mb 0 0",
        "client-query-buffer-limit": "16mb",
        "maxmemory-clients": "100mb",
    }
    for node in cluster.nodes:
        assert node.ask("CONFIG", "SET", *(word for pair in narrow.items() for word in pair)) == b"OK"
    yield
    for node in cluster.nodes:
        assert node.ask("CONFIG", "SET", *(word for pair in wide.items() for word in pair)) == b"OK"


@pytest.mark.slow
def test_clients_that_read_nothing_use_little_memory(cluster: Cluster) -> None:
    """Together they request 6 GB."""
    assert cluster[0].ask("SET", "h:big", "x" * MB) == b"OK"
    before = [node.rss_bytes() for node in cluster.nodes]
    most = [0] * len(before)

    def are_held() -> bool:
        most[:] = map(max, most, (node.rss_bytes() for node in cluster.nodes), strict=False)
        return sum(b" omem=0 " not in line for line in cluster[0].ask("CLIENT", "LIST").splitlines()) >= len(wires)

    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(cluster[0].connect()) for _ in range(30)]
        for wire in wires:
            wire.send(packed("GET", "h:big") * 200)
        wait_until("their replies wait", are_held)
        assert all(after - earlier < 200 * MB for earlier, after in zip(before, most, strict=True)), (before, most)
        assert {len(wires[0].reply()) for _ in range(200)} == {MB}


@pytest.mark.slow
@pytest.mark.usefixtures("narrow_limits")
def test_a_client_with_too_many_unread_replies_is_closed(cluster: Cluster) -> None:
    assert cluster[0].ask("SET", "h:big", "x" * MB) == b"OK"
    # On a busy machine, MGET would time out and reply with a short error.
    wait_until("MGET has time", lambda: cluster[0].ask("CONFIG", "SET", "request-timeout", "60000") == b"OK")
    for node in cluster.nodes:
        closed = node.info("respkv")["respkv_clients_closed_for_unread_replies"]
        with node.connect() as wire:
            wire.send(packed("MGET", *["h:big"] * 45))
            wait_until(
                "it is closed",
                lambda node=node, closed=closed: (
                    node.info("respkv")["respkv_clients_closed_for_unread_replies"] > closed
                ),
            )
        assert node.ask("STRLEN", "h:big") == MB


@pytest.mark.slow
@pytest.mark.usefixtures("narrow_limits")
def test_endless_commands_are_closed(cluster: Cluster) -> None:
    before = cluster[0].rss_bytes()
    with cluster[0].connect() as wire:
        with contextlib.suppress(ConnectionError):
            wire.send(b"*1000\r\n" + b"$1048576\r\n%b\r\n" % (b"x" * MB) * 40)
        assert wire.received() == b""
    with cluster[0].connect() as wire:
        wire.send(packed("MULTI"))
        with contextlib.suppress(ConnectionError):
            wire.send(packed("SET", "h:multi", "x" * MB) * 40)
        assert wire.bytes_until_close().replace(b"+QUEUED\r\n", b"") in {b"", b"+OK\r\n"}
    assert cluster[0].rss_bytes() - before < 150 * MB


@pytest.mark.slow
@pytest.mark.usefixtures("narrow_limits")
def test_all_clients_together_have_a_limit(cluster: Cluster) -> None:
    """Each client is below its own limit, but all together exceed the common one."""
    before = cluster[0].rss_bytes()
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(cluster[0].connect()) for _ in range(20)]
        for wire in wires:
            with contextlib.suppress(ConnectionError):
                wire.send(b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$15728640\r\n" + b"x" * (14 * MB))
        wait_until("some are closed", lambda: sum(is_closed(wire) for wire in wires) >= 12)
        assert sum(not is_closed(wire) for wire in wires) >= 3
        assert cluster[0].rss_bytes() - before < 300 * MB
    assert cluster[0].ask("PING") == b"PONG"


def is_closed(wire: Wire) -> bool:
    wire.socket.setblocking(False)
    try:
        return wire.received() == b""
    except BlockingIOError:
        return False


@pytest.mark.slow
def test_a_script_that_never_ends_harms_nobody_and_can_be_killed(cluster: Cluster) -> None:
    node, endless = cluster[0], "while true do redis.call('INCR', KEYS[1]) end"
    with node.connect() as greedy, cluster[1].connect() as other:
        greedy.send(packed("EVAL", endless, 1, "h:endless"))
        wait_until("BUSY", lambda: is_error(other.ask("INCR", "h:endless"), "BUSY"), within_s=20)
        assert [node.ask("INCR", "h:other"), other.ask("SCRIPT", "KILL")] == [1, b"OK"]
        assert str(greedy.reply()) == "ERR Script killed by user with SCRIPT KILL..."
        # It has written nothing, so the counter is low.
        wait_until("the key is free", lambda: other.ask("INCR", "h:endless") in range(100))
