"""`respkv up --restart`."""

from __future__ import annotations

import os
import signal

import pytest

from respkv.cli.legacy import Restart
from respkv.cli.output import EXIT_PROBLEM
from tests.support.supervisor import ask, supervised
from tools.cluster.harness import PATIENCE_S, free_run, wait_until


def test_the_delay_doubles_until_a_node_has_run_for_a_minute():
    restart, now, delays = Restart(), 1000.0, []
    for life_s in (1, 1, 1, 1, 1, 1, 1, 60, 1):
        restart.note_start(now)
        delays.append(restart.note_death(now + life_s))
        now = restart.due
    assert delays == [1, 2, 4, 8, 16, 30, 30, 1, 2]


@pytest.mark.slow
@pytest.mark.cluster
def test_a_node_is_started_again_unless_it_was_told_to_stop(tmp_path):
    port = free_run(1)
    with supervised(
        tmp_path / "data", "--nodes", "1", "--port", str(port), "--restart", "--hinted-handoff", "no"
    ) as up:
        up.read_until("Ctrl-C stops all nodes.")
        assert ask(port, "SET", "a", "1") == b"OK"
        ((name, (_, pid, _)),) = up.nodes().items()
        os.kill(pid, signal.SIGKILL)
        pid = int(up.read_until(f"{name} is started again (process ").rpartition(" ")[2].strip(").\n"))
        wait_until("the node serves again", lambda: ask(port, "GET", "a") == b"1")
        assert ask(port, "CONFIG", "GET", "max-hint-window") == [b"max-hint-window", b"0"]
        os.kill(pid, signal.SIGTERM)
        up.read_until("It stays down")
        assert up.process.wait(PATIENCE_S) == EXIT_PROBLEM
