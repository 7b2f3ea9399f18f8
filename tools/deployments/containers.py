"""Runs the Docker commands of docs/containers.md, and then puts the Compose cluster through faults and upgrades."""

from __future__ import annotations

import http.client
import re
import secrets
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import redis

from respkv import __version__
from tools.deployments.builds import BUILD_S, clone, empty_engine, last_release
from tools.deployments.checks import ROOT, Workspace, expect, wait_for
from tools.deployments.engine import Engine
from tools.deployments.image import PASSWORD, ask, client

PORTS = (7001, 7002, 7003)
COMPOSE = "docker compose -f conf/compose.yaml"
PAUSE_S_MAX = 3.0
INSIDE = f"""
import redis
cluster = redis.RedisCluster("node1", password="{PASSWORD}")
sentinel = redis.Sentinel([("node1", 6379)], sentinel_kwargs={{"password": "{PASSWORD}"}}, password="{PASSWORD}")
assert all(cluster.set(key, 1) for key in "abcdefgh") and sentinel.master_for("db1").set("a", 1)
"""


def manual_commands() -> list[str]:
    """Return the blocks of the manual that need Docker."""
    text = (ROOT / "docs" / "containers.md").read_text().replace("PASSWORD", PASSWORD)
    return re.findall(r"(?s)<!-- not run: Docker is needed -->\n```sh\n(.*?)```", text)


def _node_by_node() -> str:
    """Return the manual's upgrade, without its build."""
    (block,) = [each for each in manual_commands() if "respkv ready --wait --conf" in each]
    return block.partition("\n")[2]


class Project:
    """A copy of conf/compose.yaml, and the writes that its nodes have acknowledged."""

    def __init__(self, engine: Engine, folder: Path) -> None:
        self.engine, self.folder = engine, folder
        self._keys: list[str] = []

    def shell(self, script: str) -> str:
        return self.engine.shell(script, folder=self.folder, within_s=BUILD_S)

    def compose(self, words: str) -> str:
        return self.shell(f"{COMPOSE} {words}")

    def edit(self, old: str, new: str) -> None:
        path = self.folder / "conf" / "compose.yaml"
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def _write(self, is_over: threading.Event) -> float:
        """Write new keys through whichever node answers, and return the longest pause."""
        clients, last, pause_s = [client(port, timeout_s=1.0) for port in PORTS], time.monotonic(), 0.0
        while not is_over.wait(0.01):
            key = secrets.token_hex(8)
            try:
                clients[0].set(key, key)
            except redis.RedisError:
                clients.append(clients.pop(0))
            else:
                self._keys.append(key)
                pause_s, last = max(pause_s, time.monotonic() - last), time.monotonic()
        return max(pause_s, time.monotonic() - last)

    @contextmanager
    def under_load(self, what: str, *, stays_available: bool = True) -> Iterator[None]:
        is_over = threading.Event()
        writer = self.engine.begin(partial(self._write, is_over))
        try:
            yield
            ready = f"exec -T node1 respkv ready --wait -a {PASSWORD}"
            wait_for(f"{what}: the cluster is ready again", lambda: self.compose(ready) is not None)
        finally:
            is_over.set()
        pause_s = writer.result()
        expect(f"  writes paused for {pause_s:.1f} s", pause_s < PAUSE_S_MAX or not stays_available)
        values = partial(ask, self.engine, "MGET", *self._keys, port=PORTS[0])
        wait_for(
            f"  all {len(self._keys)} acknowledged keys are there", lambda: values() == [*map(str.encode, self._keys)]
        )


def check_containers(workspace: Workspace) -> None:
    """The Docker commands of the manual work, and the Compose cluster loses no write through faults."""
    engine = empty_engine(workspace)
    project = Project(engine, workspace.once(clone))
    for block in manual_commands():
        output = project.shell(block)
        expect(f"the manual's `{block.splitlines()[-1]}` works", not re.search(r"(?m)^(ERR|NOAUTH|WRONGPASS)", output))
    _check_clients(project)
    _check_console(project)
    with project.under_load("an edit, node by node"):
        project.edit("maxmemory 1gb", "maxmemory 900mb")
        project.shell(_node_by_node())
    found = {ask(engine, "CONFIG", "GET", "maxmemory", port=port)[1] for port in PORTS}
    expect("  it is in force", found, {b"%d" % (900 << 20)})
    for old, new in ("7002", "7012"), ("7012", "7002"):
        project.edit(f"client-port {old}", f"client-port {new}")
        project.compose("up -d --wait node2")
        found = ask(engine, "CONFIG", "GET", "cluster-announce-client-port", port=PORTS[1])[1]
        expect("  so is an edit for one node", found, new.encode())
    for what, script in {
        "kill one": "kill node1; sleep 3; @ start",
        "pause one": "pause node1; sleep 9; @ unpause node1",
    }.items():
        with project.under_load(what):
            project.compose(script.replace("@", COMPOSE))
    for what, script in {"kill all": "kill; @ start", "down and up": "down; @ up -d --wait"}.items():
        with project.under_load(what, stays_available=False):
            project.compose(script.replace("@", COMPOSE))
    _check_second_copy(project)
    _check_fourth_node(project)


def _check_clients(project: Project) -> None:
    def use_all_nodes() -> bool:
        cluster = redis.RedisCluster("127.0.0.1", PORTS[0], password=PASSWORD)
        sentinel = redis.Sentinel([("127.0.0.1", PORTS[0])], sentinel_kwargs={"password": PASSWORD}, password=PASSWORD)
        masters = [sentinel.master_for(f"db{number}") for number in range(8)]
        return all(cluster.set(key, 1) for key in "abcdefgh") and all(master.set("a", 1) for master in masters)

    expect("cluster and Sentinel clients on the host work", project.engine.call(use_all_nodes))
    expect("so do those in a container", project.compose(f"run --rm --no-deps -T metrics python -c '{INSIDE}'"), "")
    wait_for("the metrics show all nodes", lambda: _fetch(project, 9121, "/metrics")[1].count("\nrespkv_up{"), 3)


def _fetch(project: Project, port: int, path: str, **headers: str) -> tuple[int, str]:
    def fetch() -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
        try:
            connection.request("GET", path, headers={name.replace("_", "-"): text for name, text in headers.items()})
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError as error:
            return 0, str(error)
        finally:
            connection.close()

    return project.engine.call(fetch)


def _check_console(project: Project) -> None:
    project.compose("up -d console")
    wait_for("the console serves its page", lambda: _fetch(project, 7000, "/")[0], 200)
    token = re.findall(r"http://127.0.0.1:7000/#(\S+)", project.compose("logs console"))[-1]
    expect("it shows a stranger nothing", [_fetch(project, 7000, path)[0] for path in ("/data", "/metrics")], [403] * 2)
    expect("its token works", _fetch(project, 7000, "/data", x_console_token=token)[0], 200)
    project.compose("rm -sf console")


def _check_second_copy(project: Project) -> None:
    other = project.folder.with_name("second-clone")
    shutil.copytree(project.folder / "conf", other / "conf", ignore=shutil.ignore_patterns(".env"))
    with project.under_load("`down -v` in another clone"):
        project.engine.shell(f"{COMPOSE} down -v; sleep 1", folder=other)


def _check_fourth_node(project: Project) -> None:
    text = (project.folder / "conf" / "compose.yaml").read_text()
    for part in re.findall(r"(?m)^  node3:.*\n(?:    .*\n)*", text):
        project.edit(part, part + part.replace("node3", "node4").replace("7003", "7004"))
    project.edit("node3: }", "node3: , node4: }")
    with project.under_load("a fourth node"):
        project.compose("up -d")
        status = partial(project.compose, f"exec -T node1 respkv status -a {PASSWORD} || true")
        wait_for("it takes its share", lambda: len(re.findall(r"(?m)^up .* 2\d\.\d%", status())), 4)


def check_upgrade(workspace: Workspace) -> None:
    """The Compose cluster of the last release is upgraded node by node under load, and rolled back."""
    engine, folder = empty_engine(workspace), workspace.once(last_release)
    project, path = Project(engine, folder), folder / "conf" / "compose.yaml"
    (folder / "conf" / "secret.conf").write_text(f"cluster-secret {secrets.token_hex()}\nrequirepass {PASSWORD}\n")
    (folder / "conf" / "secret.conf").chmod(0o600)
    # That release publishes no port for clients.
    for number, port in enumerate(PORTS, start=1):
        volumes = f'    volumes: ["node{number}:/data"]\n'
        project.edit(volumes, f'{volumes}    ports: ["127.0.0.1:{port}:6379"]\n')
    files = {"old": path.read_text(), "new": (ROOT / "conf" / "compose.yaml").read_text()}
    project.shell(f"docker tag respkv:old respkv; {COMPOSE} up -d --wait")
    for image, file in ("new", "old"), ("new", "new"), ("old", "new"), ("old", "old"), ("new", "new"):
        with project.under_load(f"the {image} image with the {file} file"):
            path.write_text(files[file])
            project.shell(f"docker tag respkv:{image} respkv\n{_node_by_node()}")
        versions = [ask(engine, "INFO", port=port)["respkv_version"] == __version__ for port in PORTS]
        expect("  all nodes run that image", versions, [image == "new"] * len(PORTS))
