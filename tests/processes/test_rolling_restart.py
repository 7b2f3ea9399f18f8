"""Nodes are told to stop, one at a time and all at once."""

from __future__ import annotations

import signal
import socket

import pytest

from tests.processes.mixed_load import PATIENT, MixedLoad
from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import packed

pytestmark = pytest.mark.cluster


def shut_down(node):
    with node.connect(timeout_s=180.0) as wire:
        wire.send(packed("SHUTDOWN"))
        assert wire.bytes_until_close() == b""


@pytest.mark.slow
def test_no_command_fails_while_nodes_restart_one_at_a_time(tmp_path):
    with running_cluster(tmp_path, count=3, directives=PATIENT) as cluster:
        first, second, third = cluster.nodes
        tells = {
            first: lambda: first.signal(signal.SIGTERM),
            second: lambda: second.signal(signal.SIGINT),
            third: lambda: shut_down(third),
        }
        with MixedLoad(cluster) as load:
            load.wait_more(100)
            restarts = [load.restart(node, tell) for node, tell in tells.items()]
        assert [
            entry
            for entry in load.entries
            if not (entry.is_acknowledged or any(each.has_closed(entry) for each in restarts))
        ] == []
        assert load.repeats() == []
        load.check_ledger(may_be_done=lambda _: False)
        for node in cluster.nodes:
            node.signal(signal.SIGTERM)
        # Each of them would wait for two minutes if it waited for `shutdown-timeout`.
        assert [node.wait_ended(within_s=50.0) for node in cluster.nodes] == [0, 0, 0]


@pytest.mark.slow
def test_a_stopping_node_is_not_ready_and_a_second_signal_ends_its_wait(tmp_path, capsys):
    with running_cluster(tmp_path, count=2, directives=PATIENT) as cluster:
        node, silent = cluster.nodes
        silent.signal(signal.SIGSTOP)
        node.signal(signal.SIGTERM)
        wait_until("it is stopping", lambda: node.info("respkv")["respkv_stopping"] == "1")
        assert (respkv("ready", "-p", node.port), capsys.readouterr().out.strip()) == (
            1,
            "not ready: this node is stopping",
        )
        node.signal(signal.SIGTERM)
        assert node.wait_ended() == 0
        assert "shutting down at once" in node.log()


def test_a_slow_reader_gets_its_whole_reply_although_it_sends_more(tmp_path):
    """Input after the close would reset the connection, and the kernel would drop what it has not sent."""
    value = b"v" * 500_000
    with (
        running_cluster(tmp_path, count=1, directives=PATIENT) as cluster,
        cluster[0].connect() as wire,
        cluster[0].connect() as idle,
    ):
        assert (cluster[0].ask("SET", "k", value), idle.ask("PING")) == (b"OK", b"PONG")
        wire.send(packed("GET", "k"))
        assert wire.socket.recv(1, socket.MSG_PEEK) == b"$"
        cluster[0].signal(signal.SIGTERM)
        assert idle.bytes_until_close() == b""
        wire.send(packed("PING"))
        assert wire.reply() == value
        assert wire.bytes_until_close() == b""
        assert cluster[0].wait_ended() == 0
