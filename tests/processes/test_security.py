"""Access control: strangers on the cluster port, clients without a password, and too many clients."""

from __future__ import annotations

import contextlib
import os
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from respkv.server.main import EXIT_REFUSED
from respkv.server.sockets import HANDSHAKE_S
from respkv.transport.duplicate_ids import Process
from respkv.transport.handshake import CHALLENGE_BYTES, HELLO_BYTES, MAGIC, NONCE_BYTES, VERSION, Dialler
from tests.processes.namespaces import ip, needs_namespace, run_in_namespace
from tools.cluster.harness import HOST, Cluster, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import Wire, is_error, packed, wire_to

pytestmark = pytest.mark.cluster

SECRET = "a secret of the cluster's own"
PASSWORD = "open sesame"
MB = 1 << 20


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), count=3, directives=["--cluster-secret", SECRET]) as found:
        yield found


def dialler(cluster: Cluster, *, secret: str = SECRET, me: str | None = None) -> Dialler:
    """Return the handshake of a node, or of somebody who pretends to be one."""
    return Dialler(
        secret=secret.encode(),
        cluster=cluster[0].ring().cluster,
        me=me or cluster[1].id,
        nonce=os.urandom(NONCE_BYTES),
        process=Process(is_new=False, started_ms=time.time_ns() // 1_000_000),
        format=cluster[0].ring().format,
    )


def dialled(node: NodeProcess) -> Wire:
    return wire_to(node.cluster_port)


def turned_away_count(node: NodeProcess) -> int:
    return int(node.info("respkv")["respkv_strangers_turned_away"])


STRANGERS = [
    packed("PING"),
    b"PING\r\n",
    b"GET / HTTP/1.1\r\nHost: example.org\r\n\r\n",
    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(200),
    b"RCmb" + b"\xff" * 4 + bytes(100),
    bytes(range(256)) * 16,
    b"\xff" * 4096,
    MAGIC + bytes((VERSION + 1,)) + bytes(HELLO_BYTES),
    MAGIC + bytes((VERSION,)) + bytes(20) + bytes(20) + bytes(NONCE_BYTES),
    MAGIC + bytes((VERSION,)) + b"\xff" * 100_000,
]


def test_strangers_get_no_reply_and_are_counted(cluster: Cluster) -> None:
    node = cluster[0]
    before, memory = turned_away_count(node), node.rss_bytes()
    for data in STRANGERS * 10:
        with dialled(node) as wire:
            with contextlib.suppress(ConnectionError):
                wire.send(data)
            assert wire.bytes_until_close() == b""
    assert turned_away_count(node) == before + 10 * len(STRANGERS)
    assert node.rss_bytes() - memory < 5 * MB
    assert cluster[1].ask("SET", "k", "x") == b"OK"


def test_a_wrong_secret_is_refused(cluster: Cluster) -> None:
    node = cluster[0]
    before = turned_away_count(node)
    with dialled(node) as wire:
        wire.send(dialler(cluster, secret="another secret altogether").hello())
        assert len(wire.read_exactly(CHALLENGE_BYTES)) == CHALLENGE_BYTES
        wire.send(bytes(32))
        assert wire.bytes_until_close() == b""
    assert turned_away_count(node) == before + 1


def test_a_recorded_handshake_cannot_be_replayed(cluster: Cluster) -> None:
    """Recording and replaying a handshake does not help an attacker."""
    mine = dialler(cluster, me=cluster[2].id)
    with dialled(cluster[1]) as wire:
        wire.send(mine.hello())
        proof = mine.answer(wire.read_exactly(CHALLENGE_BYTES))
    before = turned_away_count(cluster[1])
    with dialled(cluster[1]) as wire:
        wire.send(mine.hello())
        wire.read_exactly(CHALLENGE_BYTES)
        wire.send(proof)
        assert wire.bytes_until_close() == b""
    assert turned_away_count(cluster[1]) == before + 1


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "packet",
    [
        b"\xff\xff\xff\xff\x00",
        b"\x00\x04\x00\x01\x00",
        b"\x00\x00\x00\x01\xff\x00",
        b"\x00\x00\x00\x05\x00abcde",
        b"\x00\x00\x00\x00\x00",
    ],
)
def test_invalid_frames_from_a_member_close_only_its_link(cluster: Cluster, packet: bytes) -> None:
    """The link is closed before any memory is allocated, and the member can dial again."""
    node = cluster[0]
    memory = node.rss_bytes()
    posing = dialler(cluster)
    with dialled(node) as wire:
        wire.send(posing.hello())
        wire.send(posing.answer(wire.read_exactly(CHALLENGE_BYTES)) + packet)
        assert wire.bytes_until_close() == b""
    cluster.wait_ready()
    assert node.rss_bytes() - memory < 5 * MB
    assert {each.ask("SET", "k", "x") for each in cluster.nodes} == {b"OK"}


@pytest.mark.slow
def test_silent_strangers_are_closed_and_block_no_node(cluster: Cluster) -> None:
    node = cluster[0]
    before = turned_away_count(node)
    with contextlib.ExitStack() as stack:
        silent = [stack.enter_context(dialled(node)) for _ in range(300)]
        # Meanwhile clients are served, and a restarted node can join.
        cluster[2].kill()
        cluster[2].start()
        cluster.wait_ready()
        assert {each.ask("SET", "k", "x") for each in cluster.nodes} == {b"OK"}
        started = time.monotonic()
        slow = stack.enter_context(dialled(node))
        hello = MAGIC + bytes((VERSION,))
        for position in range(len(hello)):
            slow.send(hello[position : position + 1])
        for wire in [*silent, slow]:
            assert wire.bytes_until_close() == b""
        assert time.monotonic() - started < HANDSHAKE_S + 10
    assert turned_away_count(node) >= before + 301


@pytest.mark.slow
def test_a_node_with_another_secret_cannot_join(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3, directives=["--cluster-secret", SECRET]) as cluster:
        *right, wrong = cluster.nodes
        wrong.kill()
        wrong.start("--cluster-secret", "another secret altogether")
        wait_until(
            "both sides say so",
            lambda: (
                "does not know the cluster's secret" in wrong.log() + right[0].log()
                or "refused in the handshake" in wrong.log()
            ),
        )
        wait_until(
            "the two see each other", lambda: all(node.info("respkv")["respkv_nodes_up"] == "2" for node in right)
        )
        assert wrong.info("respkv")["respkv_nodes_up"] == "1"
        assert is_error(wrong.ask("SET", "k", "x"), "NOQUORUM")


def all_addresses_without_a_secret(folder: Path) -> None:
    with running_cluster(folder, count=1, start=False) as cluster:
        node = cluster[0]
        node.start("--bind", "0.0.0.0")
        assert node.wait_ended() == EXIT_REFUSED
        assert "cluster-secret" in node.log()
        assert not node.folder.exists()


def protected_mode(folder: Path) -> None:
    address = "192.0.2.1"
    ip(f"address add {address} dev lo")
    directives = ["--bind", HOST, address, "--cluster-secret", SECRET]
    with running_cluster(folder, count=1, directives=directives) as cluster:
        node = cluster[0]
        with wire_to(node.port, host=address) as wire:
            said = wire.bytes_until_close()
            assert said.startswith(b"-DENIED ")
            assert said.endswith(b"\r\n")
        assert node.ask("PING") == b"PONG"
        assert node.ask("CONFIG", "SET", "requirepass", PASSWORD) == b"OK"
        with wire_to(node.port, host=address) as wire:
            assert is_error(wire.ask("PING"), "NOAUTH")
            assert wire.ask("AUTH", PASSWORD) == b"OK"
            assert wire.ask("CONFIG", "SET", "requirepass", "", "protected-mode", "no") == b"OK"
        with wire_to(node.port, host=address) as wire:
            assert wire.ask("PING") == b"PONG"


@pytest.mark.slow
@needs_namespace
def test_without_a_secret_only_loopback_is_allowed(tmp_path: Path) -> None:
    run_in_namespace(all_addresses_without_a_secret, tmp_path)


@pytest.mark.slow
@needs_namespace
def test_protected_mode(tmp_path: Path) -> None:
    run_in_namespace(protected_mode, tmp_path)


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with running_cluster(
        tmp_path_factory.mktemp("guarded"), count=1, directives=["--requirepass", PASSWORD], start=False
    ) as cluster:
        node = cluster[0]
        node.start()
        wait_until("it answers", lambda: is_error(node.ask("PING"), "NOAUTH"))
        wait_until("it counts", lambda: counting_count(node) == 1)
        yield node


def counting_count(node: NodeProcess) -> int:
    with node.client(password=PASSWORD) as client:
        return int(client.info("respkv")["respkv_nodes_counting"])


def test_hello_gives_the_password_and_the_protocol(guarded: NodeProcess) -> None:
    with guarded.client(protocol=3, password=PASSWORD) as client:
        assert client.set("k", "x")
        assert client.get("k") == b"x"


@pytest.mark.slow_cases
@pytest.mark.parametrize("command", [packed("PING"), packed("AUTH", "wrong"), packed("HELLO", 3)])
def test_clients_without_a_password_that_do_not_read_are_closed(guarded: NodeProcess, command: bytes) -> None:
    memory = guarded.rss_bytes()
    with guarded.connect(timeout_s=10) as wire:
        with contextlib.suppress(ConnectionError, TimeoutError):
            for _ in range(200):
                wire.send(command * 2000)
        wait_until("it is closed", lambda: is_reset(wire))
    assert guarded.rss_bytes() - memory < 20 * MB


def test_clients_without_a_password_are_sent_little(guarded: NodeProcess) -> None:
    """The small receive buffer limits what the kernel of the client accepts."""
    with guarded.client(password=PASSWORD) as client:
        before = client.info("stats")
        with guarded.connect(timeout_s=10) as wire, contextlib.suppress(ConnectionError):
            wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            for _ in range(50):
                wire.send(packed("PING") * 2000)
            wait_until("it is closed", lambda: client.info("stats")["evicted_clients"] > before["evicted_clients"])
        assert client.info("stats")["total_net_output_bytes"] - before["total_net_output_bytes"] < 400_000
        field = "client_output_buffer_limit_disconnections"
        assert client.info("stats")[field] > before[field]
    assert "bytes of replies unread (before the password was given)" in guarded.log()


def is_reset(wire: Wire) -> bool:
    """Return whether the node has closed the connection, without reading the replies."""
    try:
        wire.send(b"\r\n")
    except ConnectionError:
        return True
    return False


def test_clients_that_give_no_password_in_time_are_closed(guarded: NodeProcess) -> None:
    with guarded.connect() as known:
        assert known.ask("AUTH", PASSWORD) == b"OK"
        assert known.ask("CONFIG", "SET", "unauthenticated-timeout", 1) == b"OK"
        with guarded.connect(timeout_s=20) as stranger:
            assert stranger.bytes_until_close() == b""
        assert known.ask("PING") == b"PONG"
        assert known.ask("CONFIG", "SET", "unauthenticated-timeout", 60) == b"OK"


@pytest.mark.slow
def test_a_node_whose_requirepass_is_missing_keeps_it_until_it_is_set(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        node = cluster[0]

        def restart(*directives: str) -> None:
            if node.is_running:
                node.kill()
            node.start(*directives)
            wait_until("it answers", lambda: node.ask("AUTH", "secret") == b"OK")
            assert is_error(node.ask("PING"), "NOAUTH")
            with node.connect() as wire:
                # This waits until the node has its cluster.
                assert wire.ask_all([("AUTH", "secret"), ("ACL", "SETUSER", "default", "-debug")]) == [b"OK", b"OK"]

        restart("--requirepass", "secret")
        restart()
        restart()
        assert is_error(node.ask("AUTH", "other"), "WRONGPASS")
        with node.connect() as wire:
            assert wire.ask_all([("AUTH", "secret"), ("CONFIG", "SET", "requirepass", "")]) == [b"OK", b"OK"]
        assert node.ask("PING") == b"PONG"


@pytest.mark.slow
def test_users_come_from_a_file_when_it_is_loaded_or_edited(tmp_path: Path) -> None:
    users = tmp_path / "users.acl"
    password = "sesame"
    users.write_text(f"user default off\n\nuser admin on >{password} ~* &* +@all\n")
    admin = ("AUTH", "admin", password)
    with running_cluster(tmp_path / "cluster", count=1, directives=["--aclfile", str(users)], start=False) as cluster:
        node = cluster[0]

        def users_now() -> list[bytes]:
            with node.connect() as wire:
                assert wire.ask(*admin) == b"OK"
                found: list[bytes] = wire.ask("ACL", "USERS")
                return found

        node.start()
        assert wait_until("it knows its users", users_now) == [b"admin", b"default"]
        assert is_error(node.ask("PING"), "NOAUTH")
        with node.connect() as wire:
            assert wire.ask(*admin) == b"OK"
            assert wire.ask("ACL", "SETUSER", "alice", "on", ">hush", "~a") == b"OK"
            assert wire.ask("ACL", "SAVE") == b"OK"
            assert users.stat().st_mode & 0o777 == 0o600
            assert [line.split()[1] for line in users.read_text().splitlines()] == ["admin", "alice", "default"]
            assert password not in users.read_text()
            users.write_text("".join(line + "\n" for line in users.read_text().splitlines() if "alice" not in line))
            assert wire.ask("ACL", "LOAD") == b"OK"
            assert wire.ask("ACL", "USERS") == [b"admin", b"default"]
            assert wire.ask("ACL", "SETUSER", "bob") == b"OK"
            users.write_text("user admin on nosuch")
            assert is_error(wire.ask("ACL", "LOAD"), "ERR users.acl:1: ")
            users.write_text("# No users\n")
            assert is_error(wire.ask("ACL", "LOAD"), "ERR The ACL file users.acl has no users, so nothing was changed")
            users.write_text(f"user admin on >{password} ~* &* +@all\n")
            assert wire.ask_all([("ACL", "LOAD"), ("ACL", "SETUSER", "bob")]) == [b"OK", b"OK"]
            assert is_error(node.ask("PING"), "NOAUTH")
        node.kill()
        users.write_text(f"user admin on >{password} +@all\nuser carol\nuser default off\n")
        node.start()
        assert wait_until("it has started again", users_now) == [b"admin", b"bob", b"carol", b"default"]
        with node.connect() as wire:
            # What ACL SAVE has written is no edit, so it brings back no user.
            commands = [admin, ("ACL", "SETUSER", "dave"), ("ACL", "SAVE"), ("ACL", "DELUSER", "dave")]
            assert wire.ask_all(commands) == [b"OK", b"OK", b"OK", 1]
        node.kill()
        node.start()
        assert wait_until("it has started again", users_now) == [b"admin", b"bob", b"carol", b"default"]
        users.write_text(f"user admin on >{password} +@all\nuser carol\n")
        with node.connect() as wire:
            assert wire.ask_all([admin, ("ACL", "SETUSER", "erin")]) == [b"OK", b"OK"]
        node.kill()
        node.start("--restore-users", "yes")
        assert wait_until("it has started once more", users_now) == [b"admin", b"carol", b"default"]


def test_maxclients(cluster: Cluster) -> None:
    node = cluster[1]
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(node.connect())

        def rejected_count() -> int:
            # Another connection for this could still count as a client when the next ones arrive.
            return int(first.ask("INFO", "stats").decode().split("rejected_connections:")[1].split()[0])

        assert first.ask("CONFIG", "SET", "maxclients", 5) == b"OK"
        rejected = rejected_count()
        wires = [first, *(stack.enter_context(node.connect()) for _ in range(4))]
        assert {wire.ask("PING") for wire in wires} == {b"PONG"}
        with node.connect() as sixth:
            assert sixth.bytes_until_close() == b"-ERR max number of clients reached\r\n"
        wires.pop().socket.close()

        def may_come_in() -> bool:
            with node.connect() as sixth:
                sixth.send(packed("PING"))
                return sixth.received() == b"+PONG\r\n"

        wait_until("there is room again", may_come_in)
        assert rejected_count() > rejected
        assert first.ask("CONFIG", "SET", "maxclients", 10000) == b"OK"
