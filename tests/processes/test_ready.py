"""The probes and the exporter of conf/compose.yaml and conf/kubernetes.yaml, with the command lines of these files."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from respkv.cli.processes import dying_with
from tests.support.certificates import Authority
from tests.support.command_line import respkv
from tests.support.http_client import request
from tools.cluster.harness import HOST, PATIENCE_S, ROOT, free_ports, running_cluster, wait_until

pytestmark = pytest.mark.cluster


def command_in_both_files(name: str, *, folder: Path) -> list[str]:
    """Return the words of a command that reads its configuration from a folder and stays on loopback."""
    found = []
    for file in ("compose.yaml", "kubernetes.yaml"):
        (line,) = re.findall(rf"{name},? --[^]\n]*", (ROOT / "conf" / file).read_text())
        line = re.sub(r"(--host|--bind) \S+", rf"\1 {HOST}", line.replace(",", ""))
        found.append(re.sub(r"/etc/respkv[-\w]*", str(folder), line).split())
    # The probe of a pod takes only the password from a file.
    assert [word.replace("respkv.conf", "secret.conf") for word in found[0]] == found[1]
    return found[0]


def write_files(folder: Path) -> list[str]:
    """Write files like those in a container, and return the directives for a node."""
    (folder / "secret.conf").write_text("cluster-secret 0123456789abcdef\nrequirepass 'open sesame'\n")
    (folder / "respkv.conf").write_text(f"bind *\ncluster-nodes node1:6379\ninclude {folder}/secret.conf\n")
    return ["--include", str(folder / "secret.conf")]


def test_only_a_node_that_serves_passes_the_probe(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with running_cluster(tmp_path, count=2, directives=write_files(tmp_path), start=False) as cluster:
        node, other = cluster.nodes
        probe = [*command_in_both_files("ready", folder=tmp_path), "-p", str(node.port)]

        def answer() -> tuple[int, str]:
            return respkv(*probe), capsys.readouterr().out.strip()

        assert answer() == (2, "")
        node.start()
        wait_until("it waits for the other", lambda: answer() == (1, "not ready: this node belongs to no cluster"))
        other.start()
        wait_until("it is ready", lambda: answer() == (0, "ready"))
        with node.client(password="open sesame") as client:
            assert client.set("k", "v")
        assert respkv("ready", "-p", node.port) == 2
        other.kill()
        wait_until(
            "it is alone",
            lambda: answer() == (1, "not ready: 16384 of 16384 slots have no quorum, and 1 of 2 nodes count"),
        )
        (tmp_path / "respkv.conf").unlink()
        assert respkv(*probe) == 1
        assert "respkv.conf" in capsys.readouterr().err


@pytest.mark.slow
def test_the_probe_loads_no_large_library(tmp_path: Path) -> None:
    """They take ten times as long as all else, and the probe runs every few seconds."""
    with running_cluster(tmp_path, count=1) as cluster:
        wait_until("it is ready", lambda: respkv("ready", "-p", cluster[0].port) == 0)
        (tmp_path / "respkv.conf").write_text(f"port {cluster[0].port}\n")
        words = ["ready", "--conf", str(tmp_path / "respkv.conf"), "-p", str(cluster[0].port)]
        command = [sys.executable, "-X", "importtime", "-m", "respkv", *words]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "ready\n")
    loaded = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "socket" in loaded
    large = {"redis", "typer", "rich", "msgspec", "trio", "ssl", "dataclasses", "respkv.compilation"}
    assert loaded & large == set()


@pytest.mark.stock("openssl")
@pytest.mark.slow
@pytest.mark.parametrize("way", ["port", "socket", "tls"])
def test_the_probe_finds_the_node_of_a_file(tmp_path: Path, way: str, capsys: pytest.CaptureFixture[str]) -> None:
    port, cluster_port = free_ports(2)
    authority = Authority(tmp_path / "ca")
    authority.issue("node", passphrase="of the key")
    tls = f"tls-cert-file {authority.path('node.crt')}\ntls-key-file {authority.path('node.key')}\n"
    tls += f"tls-key-file-pass 'of the key'\ntls-ca-cert-file {authority.path('ca.crt')}\n"
    lines = {
        "port": f"port {port}\ncluster-port {cluster_port}\nbind 127.0.0.2",
        "socket": "port 0\nunixsocket s",
        "tls": f"port 0\ntls-port {port}\ncluster-port {cluster_port}\n{tls}",
    }
    conf = tmp_path / "respkv.conf"
    # The path of a socket has at most 107 bytes.
    with tempfile.TemporaryDirectory() as folder:
        conf.write_text(f"dir {folder}\nrequirepass sesame\n{lines[way]}\n")
        command = [sys.executable, "-m", "respkv", "server", str(conf)]
        with subprocess.Popen(command, cwd=ROOT, preexec_fn=dying_with(os.getpid())) as node:  # noqa: PLW1509
            try:
                wait_until("it is ready", lambda: respkv("ready", "--conf", conf) == 0)
                # An edit must not take all nodes out of service at once.
                conf.write_text(f"{conf.read_text()}no-such-directive 1\n")
                assert respkv("ready", f"--conf={conf}") == 0
                capsys.readouterr()
                assert respkv("ready", "--conf", conf, "-a", "wrong") == 2
                assert "refused the password: invalid username-password pair" in capsys.readouterr().err
            finally:
                node.kill()


@pytest.mark.slow
def test_the_exporter_waits_for_the_nodes_and_serves_only_their_figures(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=write_files(tmp_path), start=False) as cluster:
        node = cluster[0]
        words = [*command_in_both_files("metrics", folder=tmp_path), "-p", str(node.port), "--listen", "0"]
        command = [sys.executable, "-m", "respkv", *words]
        with subprocess.Popen(
            command,
            cwd=ROOT,
            stdout=subprocess.PIPE,
            text=True,
            preexec_fn=dying_with(os.getpid()),  # noqa: PLW1509
        ) as exporter:
            try:
                assert exporter.stdout is not None
                place = urlsplit(exporter.stdout.readline().strip()).netloc
                assert request(place, "/metrics")[0] == 503
                node.start()
                up = f'respkv_up{{node="{HOST}:{node.port}"}} 1.0'
                wait_until("it has figures", lambda: up in request(place, "/metrics", Host="respkv-metrics:9121")[1])
                assert [request(place, path)[0] for path in ("/", "/data", "/key?name=k")] == [404] * 3
                assert respkv("metrics", "--listen", place.rpartition(":")[2], "-p", node.port) == 1
            finally:
                exporter.terminate()
            assert exporter.wait(PATIENCE_S) == 0
