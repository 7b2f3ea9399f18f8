"""Real processes: client IDs, CLIENT NO-EVICT and `respkv disconnect`."""

from __future__ import annotations

import signal

import pytest

from tests.support.command_line import respkv
from tools.cluster.harness import wait_until
from tools.cluster.wire import is_error, packed

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_the_id_of_a_client_names_no_client_of_another_node_or_process(cluster):
    first, second = cluster[0], cluster[1]
    earlier = second.ask("CLIENT", "ID")
    second.kill()
    cluster.start()
    ids = [earlier, *(node.ask("CLIENT", "ID") for node in cluster.nodes)]
    assert all(abs(one - other) > 10**6 for one in ids for other in ids if one is not other)
    assert ids[1] < first.ask("CLIENT", "ID") < 10**14
    with first.connect() as ours, second.connect() as wire:
        number = ours.ask("CLIENT", "ID")
        assert is_error(wire.ask("CLIENT", "TRACKING", "ON", "REDIRECT", number), "ERR The client ID")
        replies = [wire.ask("CLIENT", *words, number) for words in (("KILL", "ID"), ("UNBLOCK",), ("LIST", "ID"))]
        assert replies == [0, 0, b""]
        assert ours.ask("EVAL", "return tostring(tonumber(ARGV[1]))", 0, number) == b"%d" % number


def test_maxmemory_clients_spares_a_client_with_no_evict(cluster):
    node = cluster[0]
    with node.connect() as spared, node.connect() as other:
        assert spared.ask("CLIENT", "NO-EVICT", "ON") == b"OK"
        assert b" flags=e " in spared.ask("CLIENT", "INFO")
        other_id, unfinished = other.ask("CLIENT", "ID"), packed("ECHO", bytes(3 << 20))[:-2]
        assert node.ask("CONFIG", "SET", "maxmemory-clients", "2mb") == b"OK"
        try:
            spared.send(unfinished)
            other.send(unfinished[: 5 << 19])
            wait_until("the other client is closed", lambda: node.ask("CLIENT", "LIST", "ID", other_id) == b"")
        finally:
            assert node.ask("CONFIG", "SET", "maxmemory-clients", 0) == b"OK"
        spared.send(b"\r\n")
        assert len(spared.reply()) == 3 << 20
        assert (spared.ask("RESET"), b" flags=N " in spared.ask("CLIENT", "INFO")) == (b"RESET", True)


def test_maxmemory_clients_counts_the_commands_of_an_open_transaction(cluster):
    node, writes = cluster[0], [("SET", "k", bytes(100_000))] * 30
    with node.connect() as finished, node.connect() as queuing:
        ids = [wire.ask("CLIENT", "ID") for wire in (finished, queuing)]
        assert finished.ask_all([("MULTI",), *writes, *writes, ("DISCARD",)])[-1] == b"OK"
        assert queuing.ask_all([("MULTI",), *writes])[-1] == b"QUEUED"
        assert node.ask("CONFIG", "SET", "maxmemory-clients", "2mb") == b"OK"
        try:
            wait_until("the client is closed", lambda: node.ask("CLIENT", "LIST", "ID", ids[1]) == b"")
        finally:
            assert node.ask("CONFIG", "SET", "maxmemory-clients", 0) == b"OK"
        assert finished.ask("CLIENT", "ID") == ids[0]


def test_disconnect_names_a_node_that_hangs(cluster, capsys):
    first, second, hung = cluster.nodes[:3]
    assert first.ask("ACL", "SETUSER", "shop", "on", ">leaked", "+@all") == b"OK"
    with second.connect() as thief:
        assert thief.ask("AUTH", "shop", "leaked") == b"OK"
        hung.signal(signal.SIGSTOP)
        try:
            assert respkv("disconnect", "shop", "-p", first.port) == 1
        finally:
            hung.kill()
        assert thief.socket.recv(1) == b""
    assert f":{hung.port} (" in capsys.readouterr().err
    cluster.start()
    assert [respkv("disconnect", name, "-p", first.port) for name in ("shop", "shpo")] == [0, 1]
    assert capsys.readouterr().out == "Closed 0 connections of shop.\n"
    assert first.ask("ACL", "DELUSER", "shop") == 1
