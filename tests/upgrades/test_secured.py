"""A secured cluster of the last release is upgraded under load and rolled back, by the steps of the manual.

It has only TLS ports, client certificates, a cluster secret, a password, a restricted user, and default timeouts.
"""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from respkv import __version__
from tests.support.certificates import Authority
from tests.upgrades.releases import FORMAT_9
from tools.cluster.harness import PATIENCE_S, PROGRAM, ROOT, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release, pytest.mark.stock("openssl")]

PASSWORD = "the password of default"
DATABASES = (0, 1, 2)
"""Distributed, single-leader and linearizable."""


class SecuredCluster:
    def __init__(self, cluster, folder):
        self.nodes = cluster.nodes
        self.stops = dict.fromkeys(self.nodes, 0)
        """For each node, a number that rises before each stop and after each start. It is odd in between."""
        authority = Authority(folder / "ca")
        authority.issue("node")
        authority.issue("client")
        self._path = path = authority.path
        for node in self.nodes:
            node.arguments[node.arguments.index("--port")] = "--tls-port"
            node.arguments += ["--port", "0", "--tls-cluster", "yes", "--tls-ca-cert-file", path("ca.crt")]
            node.arguments += ["--tls-cert-file", path("node.crt"), "--tls-key-file", path("node.key")]
            node.arguments += ["--cluster-secret", "s" * 32, "--requirepass", PASSWORD, "--edit-quorum", "majority"]

    def connect(self, node, *, username="default", password=PASSWORD, db=0):
        files = {"ssl_ca_certs": "ca.crt", "ssl_certfile": "client.crt", "ssl_keyfile": "client.key"}
        paths = {option: self._path(name) for option, name in files.items()}
        return node.client(ssl=True, username=username, password=password, db=db, **paths)

    def wait_ready(self, node, program):
        files = [
            "--cacert",
            self._path("ca.crt"),
            "--cert",
            self._path("client.crt"),
            "--key",
            self._path("client.key"),
        ]
        command = [*program, "ready", "--wait", "-p", str(node.port), "--tls", *files]
        subprocess.run(command, cwd=ROOT, env=os.environ | {"REDISCLI_AUTH": PASSWORD}, check=True, timeout=PATIENCE_S)

    def restart(self, node, program):
        self.stops[node] += 1
        node.signal(signal.SIGTERM)
        assert node.wait_ended() == 0
        node.entry = [*program, "server"]
        node.start()
        self.wait_ready(node, program)
        self.stops[node] += 1


class Shop:
    """A client that knows each reply in advance, so it notices errors, and commands that are lost or run twice."""

    def __init__(self, secured, *, home, database):
        self._secured, self._home, self._database = secured, home, database
        self._prefix = f"shop:{home}:"
        self._nodes = deque(secured.nodes)
        self._client = None
        self.count = 0

    def _connect(self):
        if self._client:
            self._client.close()
        self._stops = self._secured.stops[self._nodes[0]]
        self._client = self._secured.connect(self._nodes[0], username="shop", password="sells", db=self._database)

    def _ask(self, *words):
        """A stopping node closes its clients, and has not run a command without a reply. That goes to the next node."""
        while True:
            try:
                return self._client.execute_command(*words)
            except redis.ConnectionError as error:
                was_stopped = self._stops % 2 or self._secured.stops[self._nodes[0]] != self._stops
                # Its subclasses stand for error replies.
                if type(error) is not redis.ConnectionError or not was_stopped:
                    raise
                self._nodes.rotate()
                self._connect()

    def run(self, ended):
        ask, prefix, home = self._ask, self._prefix, self._secured.nodes[self._home]
        while not ended.wait(0.02):
            if self._client is None or (self._nodes[0] is not home and not self._secured.stops[home] % 2):
                self._nodes.rotate(-self._nodes.index(home))
                self._connect()
            number = self.count + 1
            assert ask("SET", f"{prefix}{number}", number)
            assert ask("GET", f"{prefix}{number}") == b"%d" % number
            assert ask("INCR", f"{prefix}count") == number
            assert ask("EVAL", "return redis.call('HINCRBY', KEYS[1], 'n', 1)", 1, f"{prefix}hash") == number
            assert ask("SADDEX", f"{prefix}set", "EX", 3600, "MEMBERS", 1, number) == 1
            assert ask("RPUSH", f"{prefix}queue", number) == 1
            assert ask("BLPOP", f"{prefix}queue", 10)[1] == b"%d" % number
            self.count = number

    def check(self):
        numbers = range(1, self.count + 1)
        assert self._ask("MGET", *[f"{self._prefix}{each}" for each in numbers]) == [b"%d" % each for each in numbers]
        assert sorted(map(int, self._ask("SMEMBERS", f"{self._prefix}set"))) == list(numbers)
        self._client.close()


def check_access(secured, node, *, revoked):
    with (
        secured.connect(node, username="shop", password="sells") as shop,
        pytest.raises(redis.exceptions.NoPermissionError),
    ):
        shop.get("other")
    for username, password in [(None, None), *[(name, "leaked") for name in revoked]]:
        with (
            secured.connect(node, username=username, password=password) as client,
            pytest.raises(redis.AuthenticationError),
        ):
            client.get("other")


def wait_for_progress(runs):
    goals = {shop: shop.count + 30 for shop in runs}
    for shop, run in runs.items():
        wait_until("the clients make progress", lambda shop=shop, run=run: run.done() or shop.count >= goals[shop])
        assert not run.done(), run.result()


def test_no_client_gets_an_error_and_no_revoked_user_returns(tmp_path, release):
    earlier, present = release(FORMAT_9), PROGRAM[:-1]
    directives = ["--db2-consistency", "linearizable"]
    with running_cluster(tmp_path, count=3, directives=directives, start=False) as cluster:
        secured, ended, revoked = SecuredCluster(cluster, tmp_path), threading.Event(), []
        for node in cluster.nodes:
            node.entry = [*earlier, "server"]
            node.start()
        secured.wait_ready(cluster[0], earlier)
        wait_until("database 2 is linearizable", lambda: all(node.ring().linearizable for node in cluster.nodes))
        steps = [(node, *each) for each in [(present, __version__), (earlier, "0.9.0")] for node in cluster.nodes]
        with secured.connect(cluster[0]) as admin:
            admin.execute_command("ACL", "SETUSER", "shop", "on", ">sells", "~shop:*", "+@all", "-@dangerous")
            for number in range(len(steps)):
                admin.execute_command("ACL", "SETUSER", f"guest{number}", "on", ">leaked", "~*", "+@read")
        shops = [Shop(secured, home=home, database=database) for home in range(3) for database in DATABASES]
        with ThreadPoolExecutor(len(shops)) as threads:
            runs = {shop: threads.submit(shop.run, ended) for shop in shops}
            try:
                wait_for_progress(runs)
                for node, program, version in steps:
                    secured.restart(node, program)
                    revoked.append(f"guest{len(revoked)}")
                    with secured.connect(node) as admin:
                        assert admin.info("everything")["respkv_version"] == version
                        assert admin.acl_deluser(revoked[-1]) == 1
                    wait_for_progress(runs)
                    for each in cluster.nodes:
                        check_access(secured, each, revoked=revoked)
            finally:
                ended.set()
        for shop, run in runs.items():
            run.result()
            shop.check()
