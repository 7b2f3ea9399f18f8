"""Real nodes in the pods of the Helm chart, with all options on."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

import pytest
import redis

from respkv.cli.console.web import listen
from tests.processes.namespaces import UNSHARE, needs_namespace, run_in_namespace
from tests.processes.pods import ISOLATION, KERNEL_FILES, METRICS_HOST, Kubelet, Pod
from tests.support.certificates import Authority
from tools.chart import ALL_ON, objects_in, render
from tools.cluster.harness import PATIENCE_S, PROGRAM, ROOT, wait_until
from tools.cluster.s3 import KEY_ID, SECRET, running_s3
from tools.programs import find

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.stock("helm", "bubblewrap", "seaweedfs", "openssl")]

FIRST_PASSWORD, PASSWORD = ALL_ON["secret"]["password"], "the second password"
DOMAIN = "shop.default.svc.cluster.local"
TLS_PORT, STANDALONE_PORT, SENTINEL_PORT, SHARD_PORT = 6380, 6479, 26379, 6679


class Shop:
    """The release, and its clients."""

    def __init__(self, folder: Path, *, endpoint: str) -> None:
        self._authority = authority = Authority(folder / "ca")
        authority.issue("tls")
        secrets = {
            "certificate": {name: Path(authority.path(name)).read_bytes() for name in ("tls.crt", "tls.key", "ca.crt")},
            "s3": {"AWS_ACCESS_KEY_ID": KEY_ID.encode(), "AWS_SECRET_ACCESS_KEY": SECRET.encode()},
            "watcher": {"password": b"watching"},
        }
        self.kubelet = Kubelet(folder, secrets)
        self._values = ALL_ON | {"archive": ALL_ON["archive"] | {"endpoint": endpoint}}
        # A guarded stop takes five seconds, so only the pods after the rollout have the guard.
        self.upgrade(nodes=3, quorumGuard={"waitSeconds": 0})
        self.pods = [self.start(number) for number in range(3)]

    def upgrade(self, **changes: object) -> None:
        self._values |= changes
        self.kubelet.apply(objects_in(render(self._values)))

    def start(self, number: int) -> Pod:
        return self.kubelet.start_node(number, zone="abc"[number % 3])

    def ask(self, pod: Pod, *words: str, port: int = TLS_PORT, password: str = PASSWORD):
        path = self._authority.path
        files = {"ssl_ca_certs": path("ca.crt"), "ssl_certfile": path("tls.crt"), "ssl_keyfile": path("tls.key")}
        options = {"ssl_check_hostname": False, "decode_responses": True, "protocol": 2, "socket_timeout": 20}
        with redis.Redis(pod.host, port, password=password, ssl=True, **files, **options) as client:
            client.response_callbacks.clear()
            return client.execute_command(*words)

    def respkv(self, *words: str) -> str:
        done = self.pods[0].run("respkv", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def nodes(self, field: str) -> dict[str, str]:
        status = json.loads(self.ask(self.pods[0], "RESPKV", "STATUS"))
        return {node["host"].removesuffix(f".{DOMAIN}"): node[field] for node in status["nodes"]}


def edit_and_roll(shop: Shop) -> None:
    """A directive of the cluster, one of a node, one that is removed, the password, the secret, and TLS."""

    def directives(pod: Pod, password: str) -> list[str]:
        names = ("write-quorum", "request-timeout", "maxclients")
        return [shop.ask(pod, "CONFIG", "GET", name, password=password)[1] for name in names]

    assert directives(shop.pods[0], FIRST_PASSWORD) == ["all", "1000", "10000"]
    config = {"request-timeout": 9000, "maxclients": 500, "shutdown-timeout": 20}
    secret = {"clusterSecret": "the second cluster secret", "previousClusterSecret": ALL_ON["secret"]["clusterSecret"]}
    shop.upgrade(
        config=config | {"user": ["watcher on >watching +info +respkv|status +respkv|latency"]},
        secret=secret | {"password": PASSWORD},
        tls=ALL_ON["tls"] | {"betweenNodes": "optional"},
        metrics={"user": "watcher", "existingSecret": "watcher"},
        quorumGuard={},
    )
    assert all(pod.is_ready() for pod in shop.pods), "the new password must not reach the probes of old pods"
    for number in (2, 1, 0):
        shop.pods[number].delete()
        shop.pods[number] = shop.start(number)
        shop.pods[number].wait_ready()
    assert [directives(pod, PASSWORD) for pod in shop.pods] == [["quorum", "9000", "500"]] * 3
    assert shop.pods[0].run("cat", "/etc/respkv/password").stdout == PASSWORD, "all keys of the Secret are files"


def check_ports(shop: Shop) -> None:
    pod = shop.pods[0]
    assert "redis_mode:standalone" in shop.ask(pod, "INFO", "server", port=STANDALONE_PORT)
    host, port = shop.ask(pod, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster", port=SENTINEL_PORT)
    assert (host.partition(".")[2], int(port)) == (DOMAIN, STANDALONE_PORT)
    masters = {tuple(each[2][:2]) for each in shop.ask(pod, "CLUSTER", "SLOTS", port=SHARD_PORT)}
    assert masters == {(f"shop-{number}.{DOMAIN}", SHARD_PORT) for number in range(3)}


def nodes_up_in_metrics() -> int:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://{METRICS_HOST}:9121/metrics"
    ) as page:
        return sum(line.startswith(b"respkv_up{") and line.endswith(b" 1.0\n") for line in page)


def scale_up_and_down(shop: Shop) -> None:
    """These are the steps of docs/containers.md."""
    shop.upgrade(nodes=4)
    added = shop.start(3)
    wait_until("it has joined", lambda: shop.nodes("standing").get("shop-3") == "member", every_s=0.3)
    assert shop.nodes("zone") == {"shop-0": "a", "shop-1": "b", "shop-2": "c", "shop-3": "a"}
    assert shop.nodes("machine")["shop-3"] == "machine-of-shop-3"
    address = f"shop-3.{DOMAIN}:{TLS_PORT}"
    shop.respkv("leave", address, "--yes", "-a", PASSWORD)
    wait_until("it has left", lambda: shop.nodes("standing")["shop-3"] == "left", every_s=0.3)
    added.delete()
    shop.respkv("forget", address, "--yes", "-a", PASSWORD)


def life_of_a_release(folder: Path) -> None:
    with running_s3(folder / "s3") as s3:
        shop = Shop(folder, endpoint=s3.environment["AWS_ENDPOINT_URL"])
        with closing(shop.kubelet):
            for pod in shop.pods:
                pod.wait_ready()
            assert "Read-only file system" in shop.pods[0].run("touch", "/etc/respkv/file").stderr
            wait_until("it takes a key", lambda: shop.ask(shop.pods[0], "SET", "kept", "yes", password=FIRST_PASSWORD))
            edit_and_roll(shop)
            metrics = shop.kubelet.start_metrics()
            wait_until("the metrics show all nodes", lambda: nodes_up_in_metrics() == 3, every_s=0.3)
            metrics.delete()
            check_ports(shop)
            scale_up_and_down(shop)
            assert shop.ask(shop.pods[1], "GET", "kept") == "yes"
            shop.pods[2].terminate()
            saving = "respkv", "archive", ALL_ON["archive"]["url"], "--rdb", "/data/all.rdb"
            wait_until("the archive can be read", lambda: shop.pods[0].run(*saving).returncode == 0, every_s=1)
            assert b"kept" in (folder / "data-shop-0" / "all.rdb").read_bytes()
            shop.pods[2].wait_ended()
            assert "shutting down once the other nodes are up" in shop.pods[2].log()


def reach_the_metrics_by_all_families(_: Path) -> None:
    addresses = Path("/proc/net/if_inet6")
    has_ipv6 = addresses.exists() and bool(addresses.read_text())
    with listen("*", 9121):
        for host in ["127.0.0.1", "::1"] if has_ipv6 else ["127.0.0.1"]:
            socket.create_connection((host, 9121), PATIENCE_S).close()
    with suppress(OSError):
        Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("1")
    with listen("*", 9122):
        socket.create_connection(("127.0.0.1", 9122), PATIENCE_S).close()


@needs_namespace
def test_the_metrics_listen_with_and_without_ipv6(tmp_path: Path) -> None:
    run_in_namespace(reach_the_metrics_by_all_families, tmp_path)


def child_of(parent: int) -> int:
    for path in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"\nPPid:\t{parent}\n" in path.read_text():
                return int(path.parent.name)
    raise AssertionError(f"{parent} has no child")


@needs_namespace
@pytest.mark.parametrize(("sent", "code"), [(signal.SIGTERM, 128 + signal.SIGTERM), (signal.SIGUSR1, signal.SIGUSR1)])
def test_a_signal_ends_the_first_process_of_a_container_before_it_serves(sent: int, code: int) -> None:
    alone = [*UNSHARE, "--pid", "--kill-child"]
    if subprocess.run([*alone, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this system allows no namespace for process ids")
    with subprocess.Popen([*alone, *PROGRAM, "-"], stdin=subprocess.PIPE, cwd=ROOT) as parent:
        try:
            # This is more than a pipe holds, so the node is reading its configuration afterwards.
            parent.stdin.write(b"#\n" * 200_000)
            parent.stdin.flush()
            os.kill(child_of(parent.pid), sent)
            if sent == signal.SIGTERM:
                # If it arrives between two reads, Python runs the handler only after the last one.
                parent.stdin.close()
            assert parent.wait(PATIENCE_S) == code
        finally:
            parent.kill()


@needs_namespace
def test_pods_found_a_cluster_take_edits_in_a_rolling_restart_and_scale(tmp_path: Path) -> None:
    words = [*UNSHARE, str(find("bubblewrap")), *ISOLATION, "--ro-bind", "/", "/", *KERNEL_FILES, "true"]
    refusal = subprocess.run(words, capture_output=True, text=True, check=False)
    if refusal.returncode:
        pytest.skip(f"this system allows no sandbox of bubblewrap: {refusal.stderr.strip()}")
    run_in_namespace(life_of_a_release, tmp_path, within_s=280)
