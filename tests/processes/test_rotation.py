"""The secret, TLS between nodes and the CA change node by node, while clients get no error."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import msgspec
import pytest

from respkv.cli.link_warnings import link_warnings
from respkv.commands.cluster.reports import Status
from respkv.ids import NO_CLUSTER
from respkv.transport.duplicate_ids import Process
from respkv.transport.handshake import CHALLENGE_BYTES, NONCE_BYTES, Dialler
from tests.support.certificates import Authority
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import wire_to

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.stock("openssl")]

OLD, NEW = "the-secret-of-last-year", "the-secret-of-this-year"
BOTH = ["--cluster-secret", NEW, "--cluster-secret-previous", OLD]


@contextlib.contextmanager
def counting(*nodes: NodeProcess) -> Iterator[None]:
    """Increment counters through some nodes. No reply may be an error, and no increment may be lost or repeated."""
    stop, wrong, rounds = threading.Event(), [], []

    def count(node: NodeProcess) -> None:
        keys, number = [f"{node.name}:{index}" for index in range(12)], 0
        with node.connect() as wire:
            wire.ask("DEL", *keys)
            while not stop.wait(0.005):
                number += 1
                wrong.extend(reply for reply in wire.ask_all([("INCR", key) for key in keys]) if reply != number)
        rounds.append(number)

    threads = [threading.Thread(target=count, args=(node,)) for node in nodes]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert wrong[:3] == []
    assert len(rounds) == len(nodes)
    assert all(rounds)


def roll(cluster: Cluster, *directives: str) -> None:
    """Restart one node at a time, with a client on the next one."""
    for index, node in enumerate(cluster.nodes):
        with counting(cluster[index - 1]):
            node.signal(signal.SIGTERM)
            assert node.wait_ended() == 0
            node.start(*directives)
            cluster.wait_ready()


def accepts(node: NodeProcess, *words: str) -> bool:
    return bool(node.ask("CONFIG", "SET", *words) == b"OK")


def set_on_all(cluster: Cluster, *words: str) -> None:
    """A step is refused until the links were renewed after the step before it."""
    for node in cluster.running:
        wait_until(f"{node.name} accepts {words[0]}", partial(accepts, node, *words))


def shows(cluster: Cluster, field: str, value: int) -> Callable[[], bool]:
    return lambda: all(node.info("respkv")[f"respkv_{field}"] == str(value) for node in cluster.running)


def warned(node: NodeProcess) -> str:
    return " ".join(line.plain for line in link_warnings(msgspec.convert(node.status(), Status)))


def files_of(authority: Authority, *, trusted: Path | None = None) -> list[str]:
    own = ["--tls-cert-file", authority.path("node.crt"), "--tls-key-file", authority.path("node.key")]
    return [*own, "--tls-ca-cert-file", str(trusted or authority.path("ca.crt"))]


def as_pairs(options: list[str]) -> list[str]:
    return [word.removeprefix("--") for word in options]


@pytest.fixture(scope="module")
def authorities(tmp_path_factory: pytest.TempPathFactory) -> tuple[Authority, Authority, Path]:
    """The old CA, the new one, and a file with both."""
    folder = tmp_path_factory.mktemp("authorities")
    old, new = Authority(folder / "old"), Authority(folder / "new")
    old.issue("node")
    new.issue("node", days=25)
    (folder / "both.crt").write_bytes(b"".join((each.folder / "ca.crt").read_bytes() for each in (old, new)))
    return old, new, folder / "both.crt"


def test_restarts_change_the_secret_and_turn_tls_on(tmp_path: Path, authorities: tuple[Authority, ...]) -> None:
    files = files_of(authorities[0])
    with running_cluster(tmp_path, count=3, directives=["--cluster-secret", OLD]) as cluster:
        roll(cluster, *BOTH, *files, "--tls-cluster", "optional")
        roll(cluster, "--cluster-secret", NEW, *files, "--tls-cluster", "yes")
        wait_until("status has no warning", lambda: not warned(cluster[0]))


def test_restarts_change_the_ca(tmp_path: Path, authorities: tuple[Authority, Authority, Path]) -> None:
    old, new, both = authorities
    directives = [*files_of(old, trusted=both), "--tls-cluster", "yes"]
    with running_cluster(tmp_path, count=3, directives=directives) as cluster:
        roll(cluster, *files_of(new, trusted=both))
        roll(cluster, *files_of(new))


def test_config_set_changes_the_secret(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3, directives=["--slowlog-log-slower-than", "0"]) as cluster:
        first, _, late = cluster.nodes
        with counting(*cluster.nodes):
            assert "would cut off node" in str(first.ask("CONFIG", "SET", "cluster-secret", OLD))
            set_on_all(cluster, "cluster-secret", OLD, "cluster-secret-previous", "none")
            wait_until("status warns", lambda: "remove cluster-secret-previous" in warned(first))
            set_on_all(cluster, "cluster-secret-previous", "")
        late.kill()
        cluster.wait_seen_down(late)
        set_on_all(cluster, *as_pairs(BOTH))
        shown = [first.ask("SLOWLOG", "GET", -1), first.ask("CONFIG", "GET", "*"), first.info(), first.status()]
        assert "the-secret-of" not in str(shown)
        set_on_all(cluster, "cluster-secret-previous", "")
        wait_until("the log names it", lambda: f"cannot return without the same change: {late.id[:8]}" in first.log())
        late.start("--cluster-secret", OLD)
        wait_until("it says what is wrong", lambda: "missed a change needs the new cluster-secret" in late.log())
        assert first.info("respkv")["respkv_nodes_up"] == "2"
        assert accepts(late, "cluster-secret", NEW)
        cluster.wait_ready()
    for file in filter(Path.is_file, tmp_path.rglob("*")):
        assert b"the-secret-of" not in file.read_bytes(), file


def test_the_old_secret_stops_working_for_open_links(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=BOTH) as cluster, wire_to(cluster[0].cluster_port) as wire:
        dialler = Dialler(OLD.encode(), NO_CLUSTER, "ab" * 20, bytes(NONCE_BYTES), Process(is_new=True, started_ms=1))
        wire.send(dialler.hello())
        challenge = b""
        while len(challenge) < CHALLENGE_BYTES:
            challenge += wire.socket.recv(CHALLENGE_BYTES)
        wire.send(dialler.answer(challenge))
        wait_until("the link is open", shows(cluster, "links_with_previous_secret", 1))
        assert accepts(cluster[0], "cluster-secret-previous", "")
        assert wire.bytes_until_close() == b""
        assert "closing a link of node abababab" in cluster[0].log()


def test_config_set_turns_tls_on_and_off(tmp_path: Path, authorities: tuple[Authority, ...]) -> None:
    with running_cluster(tmp_path, count=3, directives=files_of(authorities[0])) as cluster, counting(*cluster.nodes):
        assert "first set tls-cluster optional" in str(cluster[0].ask("CONFIG", "SET", "tls-cluster", "yes"))
        set_on_all(cluster, "tls-cluster", "optional")
        wait_until("status warns", lambda: "links without TLS are still accepted" in warned(cluster[0]))
        set_on_all(cluster, "tls-cluster", "yes")
        wait_until("all links have TLS", shows(cluster, "links_without_tls", 0))
        set_on_all(cluster, "tls-cluster", "optional")
        set_on_all(cluster, "tls-cluster", "no")
        wait_until("no link has TLS", shows(cluster, "links_without_tls", 4))
        assert not any("the link to it broke" in node.log() for node in cluster.nodes)


def test_a_node_that_demands_tls_never_does_without(tmp_path: Path, authorities: tuple[Authority, ...]) -> None:
    directives = [*files_of(authorities[0]), "--tls-cluster", "yes"]
    with running_cluster(tmp_path, count=2, directives=directives) as cluster:
        strict, plain = cluster.nodes
        assert "which demands TLS" in str(plain.ask("CONFIG", "SET", "tls-cluster", "no"))
        plain.kill()
        cluster.wait_seen_down(plain)
        plain.start("--tls-cluster", "no")
        for node in cluster.nodes:
            wait_until("it names the step", lambda node=node: "first set tls-cluster optional" in node.log())
        assert strict.info("respkv")["respkv_nodes_up"] == "1"


def test_config_set_changes_the_ca(tmp_path: Path, authorities: tuple[Authority, Authority, Path]) -> None:
    old, new, both = authorities
    directives = [*files_of(old), "--tls-cluster", "yes"]
    with running_cluster(tmp_path, count=3, directives=directives) as cluster, counting(*cluster.nodes):
        first = cluster[0]
        assert 0 < int(first.info("tls")["tls_server_cert_expires_in_seconds"]) <= 20 * 86400
        # The other nodes do not trust the new CA yet.
        assert accepts(first, *as_pairs(files_of(new, trusted=both)))
        assert int(first.info("tls")["tls_server_cert_expires_in_seconds"]) > 24 * 86400
        wait_until("status warns", lambda: "cannot be renewed" in warned(first))
        assert "keeping the old link" in first.log()
        set_on_all(cluster, "tls-ca-cert-file", str(both))
        set_on_all(cluster, *as_pairs(files_of(new, trusted=both)))
        set_on_all(cluster, *as_pairs(files_of(new)))
        wait_until("all links were renewed", shows(cluster, "links_not_renewed", 0))
