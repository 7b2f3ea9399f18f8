"""`respkv up`, and the commands `status`, `key` and `repair` on its cluster."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from respkv.cli.output import EXIT_PROBLEM
from respkv.cli.processes import dying_with
from tests.support import command_line
from tests.support.supervisor import ask, supervised
from tools.cluster.harness import PATIENCE_S, ROOT, free_run, wait_until
from tools.cluster.wire import wire_to

pytestmark = pytest.mark.cluster


def fields_of(port: int) -> dict[str, str]:
    """Return the fields of INFO respkv."""
    reply = ask(port, "INFO", "respkv")
    assert isinstance(reply, bytes)
    return dict(line.split(":", 1) for line in reply.decode().splitlines() if ":" in line)


def is_alive(pid: int) -> bool:
    """Return whether a process runs."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    return False


def respkv(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "respkv", *arguments],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )


@pytest.mark.slow
def test_a_node_dies_and_is_started_by_hand(tmp_path: Path) -> None:
    folder, first = tmp_path / "data", free_run(3)
    with supervised(folder, "--nodes", "3", "--port", str(first)) as up:
        banner = up.read_until("Ctrl-C stops all nodes.")
        assert "3 nodes are up and agree on the ring" in banner
        nodes = up.nodes()
        assert [port for port, _, _ in nodes.values()] == list(range(first, first + 3))
        assert f"redis-cli -p {first} -n 1 SET greeting hello" in banner
        assert re.findall(r"redis://\S+", banner) == [f"redis://127.0.0.1:{first}/{each}" for each in (1, 0)]
        assert "add --cluster-enabled no" in banner
        assert "add --db2-consistency linearizable" in banner
        assert {ask(port, "SET", f"via:{port}", "x") for port, _, _ in nodes.values()} == {b"OK"}
        # With W=2, the last replica may get a key after the reply.
        wait_until("each node counts three keys", lambda: {ask(port, "DBSIZE") for port, _, _ in nodes.values()} == {3})
        status = respkv("status", "-p", str(first))
        assert (status.returncode, status.stderr) == (0, "")
        assert status.stdout.startswith("Cluster respkv (N=3 R=2 W=2 sloppy=yes)   3 up")
        repair = respkv("repair", "-p", str(first))
        assert (repair.returncode, repair.stderr) == (0, "")
        assert "of which 0 differed" in repair.stdout
        assert all(f" {name}  127.0.0.1:{port} " in status.stdout for name, (port, _, _) in nodes.items())
        name, (port, pid, line) = list(nodes.items())[2]
        os.kill(pid, signal.SIGKILL)
        up.read_until("It stays down; start it again with:")
        assert f"{name} (port {port}, process {pid}) was ended by SIGKILL." in up.said
        wait_until("the others notice", lambda: fields_of(first)["respkv_nodes_up"] == "2")
        wait_until("it is no longer only suspected", lambda: b'"state":"down"' in ask(first, "RESPKV", "STATUS"))
        status = respkv("status", "-p", str(first), "--json")
        assert (status.returncode, [node["state"] for node in json.loads(status.stdout)["nodes"]].count("down")) == (
            1,
            1,
        )
        assert {ask(each, "SET", "k", "while n3 is down") for each, _, _ in nodes.values() if each != port} == {b"OK"}
        key = respkv("key", "-p", str(first), "k")
        assert (key.returncode, key.stderr) in {(0, ""), (1, "")}
        assert "preference list:" in key.stdout
        assert not is_alive(pid)
        with started_again(line):
            wait_until("it is back", lambda: fields_of(first)["respkv_nodes_counting"] == "3")
            assert ask(port, "GET", "k") == b"while n3 is down"
            wait_until("all replicas agree", lambda: respkv("key", "-p", str(first), "k").returncode == 0)
            assert up.stop() == 0
            assert "All nodes ended." in up.said
            assert not any(is_alive(each) for _, each, _ in nodes.values())
            # This `respkv up` did not start the new process of n3, so it does not stop it either.
            how = f"  {name}  redis-cli -p {port} SHUTDOWN"
            assert up.said.endswith(f"Still running, as this `respkv up` did not start them:\n{how}\n")
            second = respkv("up", "--dir", str(folder))
            assert second.returncode == 1
            assert second.stderr.endswith(f"run already, started by themselves; stop them first:\n{how}\n")


@contextlib.contextmanager
def started_again(line: Sequence[str]) -> Iterator[None]:
    """Run a start command of the banner, and end the node afterwards."""
    process = subprocess.Popen(line, cwd=ROOT, stdout=subprocess.DEVNULL, preexec_fn=dying_with(os.getpid()))  # noqa: PLW1509
    try:
        yield
        process.terminate()
        assert process.wait(PATIENCE_S) == 0
    finally:
        process.kill()
        process.wait()


@pytest.mark.slow
def test_a_cluster_is_started_again_with_its_data_and_one_more_node(tmp_path: Path) -> None:
    folder, first = tmp_path / "data", free_run(4)
    with supervised(folder, "--nodes", "3", "--port", str(first), "--maxmemory", "50mb") as up:
        up.read_until("Ctrl-C stops all nodes.")
        with wire_to(first) as wire:
            assert set(wire.ask_all([("SET", f"k{index}", "kept") for index in range(200)])) == {b"OK"}
            assert wire.ask("CONFIG", "SET", "read-quorum", "1") == b"OK"
        assert up.stop(signal.SIGTERM) == 0
    # The folder knows the ports of its nodes, and a fourth one joins.
    with supervised(folder, "--nodes", "4") as up:
        assert "4 nodes are up" in up.read_until("Ctrl-C stops all nodes.")
        assert f"New: {list(up.nodes())[3]}." in up.said
        wait_until("n4 holds keys", lambda: b'"keys":0' not in ask(first, "RESPKV", "STATUS"))
        with wire_to(first + 3) as wire:
            assert set(wire.ask_all([("GET", f"k{index}") for index in range(200)])) == {b"kept"}
            assert wire.ask("CONFIG", "GET", "read-quorum") == [b"read-quorum", b"1"]
            assert wire.ask("CONFIG", "GET", "maxmemory") == [b"maxmemory", b"52428800"]
        second = respkv("up", "--dir", str(folder))
        assert (second.returncode, "another `respkv up` runs on" in second.stderr) == (1, True)
        pids = [pid for _, pid, _ in up.nodes().values()]
        up.process.kill()
        wait_until("its nodes end", lambda: not any(is_alive(pid) for pid in pids))


@pytest.mark.slow
def test_each_option_changes_an_existing_cluster_or_is_refused(tmp_path: Path) -> None:
    folder, first = tmp_path / "data", free_run(3)
    with supervised(folder, "--nodes", "3", "--port", str(first), "--ring-size", "64", "--read-quorum", "1") as up:
        up.read_until("Ctrl-C stops all nodes.")
        assert (ask(first, "SET", "k", "1"), ask(first, "CONFIG", "SET", "read-quorum", "2")) == (b"OK", b"OK")
        assert up.stop() == 0
    refused = respkv("up", "--dir", str(folder), "--cluster-enabled", "no")
    assert (refused.returncode, "refuses --cluster-enabled no" in refused.stderr) == (1, True)
    assert all(advice in refused.stderr for advice in ("If you do not need its keys", "respkv backup FILE"))
    assert "cluster-enabled no" not in (folder / "n2" / "respkv.conf").read_text()
    # The files have this read quorum already, so no start takes it for an edit.
    with supervised(folder, "--read-quorum", "1", "--db3-consistency", "linearizable") as up:
        assert f":{first}/3   for job queues" in up.read_until("Ctrl-C stops all nodes.")
        assert ask(first + 1, "CONFIG", "GET", "read-quorum") == [b"read-quorum", b"1"]
        assert (ask(first, "DEL", "k"), up.stop()) == (1, 0)
    with supervised(folder, "--cluster-enabled", "no", "--ring-size", "64") as up:
        assert "add --" not in up.read_until("Ctrl-C stops all nodes.")
        assert ask(first + 2, "EVAL", "return redis.call('EXISTS', KEYS[1], KEYS[2])", "2", "a", "b") == 0
        assert up.stop() == 0
    refused = respkv("up", "--dir", str(folder), "--rename-command", "CONFIG", "", "--db4-consistency", "linearizable")
    assert (refused.returncode, "refuses --db4-consistency linearizable" in refused.stderr) == (1, True)
    for name, value in (("cluster-enabled", "yes"), ("ring-size", "128")):
        refused = respkv("up", "--dir", str(folder), f"--{name}", value)
        assert (refused.returncode, f"cannot change; leave out --{name}" in refused.stderr) == (1, True)


def test_wrong_arguments_are_refused_before_anything_is_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def refusal(folder: Path, *arguments: str, first_port: int = 7001) -> str:
        assert (
            command_line.respkv("up", "--dir", folder, "--nodes", 3, *arguments, "--port", first_port) == EXIT_PROBLEM
        )
        assert not folder.exists()
        return capsys.readouterr().err

    for name, value in (("--nonsense", "1"), ("--write-quorum", "9"), ("--maxmemory", "much")):
        assert name.removeprefix("--") in refusal(tmp_path / "data", name, value, first_port=free_run(3))
    twice = ("--rename-command", "KEYS", "", "--rename-command", "FLUSHALL", "")
    assert "no option for a second rename-command" in refusal(tmp_path / "data", *twice, first_port=free_run(3))
    assert "port" in refusal(tmp_path / "data", first_port=60000)
    nowhere = Path("/proc/nowhere")
    assert refusal(nowhere) == f"respkv: cannot work in {nowhere}: {nowhere}: No such file or directory\n"


@pytest.mark.slow
def test_no_write_crosses_the_link_once_the_file_of_a_cut_exists(tmp_path: Path) -> None:
    eu = free_run(2)
    us, cut = eu + 1, tmp_path / "data" / "cut-us"
    with supervised(cut.parent, "--regions", "2", "--nodes", "1", "--round-trip", "0", "--port", str(eu)) as up:
        up.read_until("Ctrl-C stops all nodes.")
        assert ask(eu, "SET", "before", "v") == b"OK"
        wait_until("a write has crossed", lambda: ask(us, "GET", "before") == b"v")
        # However late the supervisor notices the file.
        up.process.send_signal(signal.SIGSTOP)
        cut.touch()
        assert ask(eu, "INCRBY", "visits", "2") == 2
        time.sleep(0.5)
        assert ask(us, "INCRBY", "visits", "3") == 3
        up.process.send_signal(signal.SIGCONT)
        up.read_until("Cut off from all other regions: us.")
        cut.unlink()
        wait_until("both have the sum", lambda: ask(eu, "GET", "visits") == ask(us, "GET", "visits") == b"5")
        assert up.stop() == 0
