"""redis-cli in all its modes, and redis-benchmark."""

from __future__ import annotations

import contextlib
import csv
import os
import pty
import re
import subprocess

import pytest

from tools.cluster.harness import Cluster, NodeProcess, wait_until
from tools.cluster.wire import packed

pytestmark = [pytest.mark.cluster, pytest.mark.stock("redis-cli", "redis-benchmark")]

KEYS_COUNT = 130


@pytest.fixture(scope="module")
def filled(shared_cluster: Cluster) -> Cluster:
    shared_cluster.start()
    shared_cluster.restart_unfit()
    assert shared_cluster[0].ask("FLUSHALL") == b"OK"
    with shared_cluster[0].connect() as wire:
        assert set(wire.ask_all([("SET", f"key:{index}", "x" * (index + 1)) for index in range(KEYS_COUNT)])) == {b"OK"}
    shared_cluster.wait_settled()
    return shared_cluster


@pytest.fixture
def node(filled: Cluster) -> NodeProcess:
    return filled[3]


def cli(node: NodeProcess, *arguments: str, stdin: bytes = b"", code: int = 0) -> str:
    """Run redis-cli, check its exit code, and return its output."""
    done = subprocess.run(
        ["redis-cli", "-p", str(node.port), *arguments], input=stdin, capture_output=True, timeout=60, check=False
    )
    output = done.stdout.decode()
    assert done.returncode == code, output + done.stderr.decode()
    assert done.stderr == b"", done.stderr
    return output


def test_plain(node: NodeProcess) -> None:
    assert cli(node, "SET", f"plain:{node.name}", "hello") == "OK\n"
    assert cli(node, "GET", f"plain:{node.name}") == "hello\n"
    assert cli(node, "INCR", f"plain:n:{node.name}") == "1\n"
    assert cli(node, "DEL", f"plain:{node.name}", f"plain:n:{node.name}", "plain:none") == "2\n"
    assert cli(node, "GET", f"plain:{node.name}") == "\n"
    assert cli(node, "NOPE") == "ERR unknown command 'NOPE', with args beginning with: \n\n"
    assert cli(node, "-n", "0", "PING") == "PONG\n"


@pytest.mark.slow
def test_cluster_mode_is_never_redirected(node: NodeProcess) -> None:
    commands = "".join(f"SET moved:{index} {index}\nGET moved:{index}\n" for index in range(50)).encode()
    output = cli(node, "-c", stdin=commands)
    assert output.split() == [word for index in range(50) for word in ("OK", str(index))]
    assert cli(node, "-c", stdin=b"".join(b"DEL moved:%d\n" % index for index in range(50))).split() == ["1"] * 50


@pytest.mark.slow
def test_pipe(node: NodeProcess) -> None:
    commands = b"".join(packed("SET", f"piped:{index}", index) for index in range(5000))
    output = cli(node, "--pipe", stdin=commands)
    assert "errors: 0, replies: 5000" in output
    assert cli(node, "GET", "piped:4999") == "4999\n"
    output = cli(node, "--pipe", stdin=b"".join(packed("DEL", f"piped:{index}") for index in range(5000)))
    assert "errors: 0, replies: 5000" in output


@pytest.mark.slow
def test_scan(node: NodeProcess) -> None:
    found = cli(node, "--scan", "--pattern", "key:*").split()
    assert sorted(found) == sorted(f"key:{index}" for index in range(KEYS_COUNT))
    assert sorted(cli(node, "--scan", "--pattern", "key:11?").split()) == [f"key:11{digit}" for digit in range(10)]


@pytest.mark.slow
def test_bigkeys_and_memkeys(node: NodeProcess) -> None:
    output = cli(node, "--bigkeys")
    assert f"Sampled {KEYS_COUNT} keys in the keyspace!" in output
    assert f"Biggest string found '\"key:{KEYS_COUNT - 1}\"' has {KEYS_COUNT} bytes" in output
    assert f"Sampled {KEYS_COUNT} keys in the keyspace!" in cli(node, "--memkeys")


@pytest.mark.slow
def test_stat(filled: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        processes = [
            stack.enter_context(
                subprocess.Popen(["redis-cli", "-p", str(node.port), "-i", "0.01", "--stat"], stdout=subprocess.PIPE)
            )
            for node in filled.nodes[:2]
        ]
        for process in processes:
            assert process.stdout is not None
            lines = [process.stdout.readline().decode() for _ in range(4)]
            process.kill()
            assert lines[0].startswith("------- data ------")
            assert lines[1].split()[0] == "keys"
            for line in lines[2:]:
                keys, memory, clients, blocked, requests = line.split()[:5]
                # The node counts only the keys that it holds.
                assert 0 < int(keys) < KEYS_COUNT
                assert blocked == "0"
                assert re.fullmatch(r"[0-9.]+[BKMG]", memory)
                assert int(clients) >= 1
                assert int(requests) > 0


def test_latency(node: NodeProcess) -> None:
    assert re.fullmatch(r"\d+ \d+ \d+\.\d+ \d+\n", cli(node, "--raw", "-i", "0.2", "--latency"))


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", ["check", "info", "call"])
def test_cluster_commands(filled: Cluster, node: NodeProcess, command: str) -> None:
    address = f"127.0.0.1:{node.port}"
    done = subprocess.run(
        ["redis-cli", "--cluster", command, address, *(["PING"] if command == "call" else [])],
        capture_output=True,
        timeout=60,
        check=False,
    )
    output = done.stdout.decode() + done.stderr.decode()
    assert done.returncode == 0, output
    for each in filled.nodes:
        assert f"127.0.0.1:{each.port}" in output
    if command == "call":
        assert output.count("PONG") == 5
    else:
        assert "in 5 primaries" in output or "in 5 masters" in output
    if command == "check":
        assert "[OK] All nodes agree about slots configuration." in output
        assert "[OK] All 16384 slots covered." in output
        assert "[ERR]" not in output
        assert "[WARNING]" not in output


def test_on_a_terminal(node: NodeProcess) -> None:
    # On a terminal, redis-cli asks for COMMAND DOCS first.
    ours, theirs = pty.openpty()
    environment = os.environ | {"TERM": "dumb"}
    try:
        with subprocess.Popen(
            ["redis-cli", "-p", str(node.port)], stdin=theirs, stdout=theirs, stderr=theirs, env=environment
        ) as process:
            os.close(theirs)
            shown = ""
            lines = {
                "SET typed 1": "OK",
                "GET typed": '"1"',
                "help getex": "Reads a string. An option gives it a new deadline",
                "DEL typed": "(integer) 1",
            }
            for line, expected in lines.items():
                os.write(ours, line.encode() + b"\n")
                while expected not in shown.partition(line)[2]:
                    shown += os.read(ours, 65536).decode()
            os.write(ours, b"QUIT\n")
            assert process.wait(20) == 0
    finally:
        os.close(ours)


@pytest.mark.slow
def test_all_slots_are_covered_while_a_node_is_down(filled: Cluster) -> None:
    filled[4].kill()
    try:
        filled.wait_seen_down(filled[4])
        output = check_of(filled[0])
        assert "[OK] All 16384 slots covered." in output
        assert "[OK] All nodes agree about slots configuration." in output
        found = cli(filled[0], "--scan", "--pattern", "key:*").split()
        assert len(set(found)) == len(found) == KEYS_COUNT
    finally:
        filled.start()
    wait_until("all agree again", lambda: "[OK] All nodes agree about slots configuration." in check_of(filled[4]))


def check_of(node: NodeProcess) -> str:
    """Return the output of `redis-cli --cluster check`."""
    command = ["redis-cli", "--cluster", "check", f"127.0.0.1:{node.port}"]
    return subprocess.run(command, capture_output=True, timeout=60, check=False).stdout.decode()


BENCHMARKS = [
    *(
        "PING_INLINE",
        "PING_MBULK",
        "SET",
        "GET",
        "INCR",
        "LPUSH",
        "RPUSH",
        "LPOP",
        "RPOP",
        "SADD",
        "HSET",
        "SPOP",
        "ZADD",
        "ZPOPMIN",
    ),
    "LPUSH (needed to benchmark LRANGE)",
    *(f"LRANGE_{count} (first {count} elements)" for count in (100, 300, 500, 600)),
    "MSET (10 keys)",
]


@pytest.mark.slow
@pytest.mark.parametrize(("index", "arguments"), [(3, "-n 500 -P 16 -r 100000 -3"), (0, "-n 500 -P 16 --cluster")])
def test_redis_benchmark(filled: Cluster, index: int, arguments: str) -> None:
    command = ["redis-benchmark", "-p", str(filled[index].port), "-d", "64", "--csv", "-c", "20", *arguments.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    assert "rror" not in done.stdout
    rates = {
        row["test"]: float(row["rps"])
        for row in csv.DictReader(done.stdout[done.stdout.index('"test"') :].splitlines())
    }
    # Version 7.2 also measures XADD.
    assert [name for name in rates if name != "XADD"] == BENCHMARKS
    assert min(rates.values()) > 0
