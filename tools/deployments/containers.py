"""Runs the services of conf/compose.yaml from the image, without a container engine.

Each has its command, its files and its health check from that file, an unprivileged user, and a network namespace of
its own. A bridge in a further namespace connects them, so nothing listens on the machine's own network.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from tools.deployments.checks import Workspace, expect, need, probe, run, running, wait_for
from tools.deployments.compose import composition
from tools.deployments.image import Buildah, built_image

USER = 1000
PROBE_S_MAX = 0.1
ASK = """
import sys, redis
options = dict(protocol=2, decode_responses=True, retry=None, socket_timeout=100)
client = redis.Redis(port=int(sys.argv[1]), password=sys.argv[2], **options)
client.response_callbacks.clear()
print(client.execute_command(*sys.argv[3:]))
"""
"""A program for the image, which has no redis-cli."""
_TIME = """
import resource, subprocess, sys
def used_s():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
times = []
for _ in range(9):
    before = used_s()
    subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
    times.append(used_s() - before)
print(sorted(times)[4])
"""
_FETCH = "import sys, urllib.request as web; print(web.build_opener(web.ProxyHandler({})).open(sys.argv[1]).read())"


def check_containers(workspace: Workspace) -> None:
    """The services of conf/compose.yaml form a cluster from that image, as an unprivileged user."""
    composed, buildah = workspace.once(composition), workspace.once(built_image)
    services, folder, password = composed["services"], workspace.subfolder("containers"), secrets.token_hex()
    addresses = {name: f"192.0.2.{number}" for number, name in enumerate(services, start=1)}
    (folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{at} {name}\n" for name, at in addresses.items()))
    (folder / "respkv.conf").write_text(composed["configs"]["respkv.conf"]["content"])
    (folder / "secret.conf").write_text(f"cluster-secret {secrets.token_hex()}\nrequirepass {password}\n")
    for file in folder.iterdir():
        shutil.chown(file, USER, USER)
    with ExitStack() as stack:
        networks, inside, processes = _networks(addresses, stack), {}, {}
        for name, service in services.items():
            inside[name] = [*networks[name], *_container(buildah, service, folder)]
            words = [*inside[name], "respkv", *service["command"]]
            processes[name] = stack.enter_context(running(*words, log=folder / f"{name}.log"))
        nodes = [name for name in services if "healthcheck" in services[name]]
        health = services[nodes[0]]["healthcheck"]["test"][1:]
        for name in nodes:
            wait_for(f"{name} passes its health check", partial(run, *inside[name], *health), "ready")

        def ask(name: str, *words: str) -> str:
            return run(*inside[name], "python", "-c", ASK, "6379", password, *words)

        wait_for("a node acknowledges a write", lambda: ask(nodes[0], "SET", "k", "v"), "OK")
        expect(
            "a script on another reads it", ask(nodes[2], "EVAL", "return redis.call('GET', KEYS[1])", "1", "k"), "v"
        )
        info = dict(line.split(":", 1) for line in ask(nodes[1], "INFO", "everything").splitlines() if ":" in line)
        expect("it runs as an unprivileged user", Path("/proc", info["process_id"]).stat().st_uid, USER)
        code = "compiled" if workspace.compiles else "interpreted"
        expect(f"it runs {code} code", info["respkv_code"], code)
        fetch = [*inside[nodes[0]], "python", "-c", _FETCH, "http://metrics:9121/metrics"]
        wait_for("the metrics show all nodes", lambda: run(*fetch).count("\\nrespkv_up{"), len(nodes))
        used_s = float(run(*inside[nodes[0]], "python", "-c", _TIME, *health))
        expect(f"the health check takes {used_s:.3f} s of processor time, below {PROBE_S_MAX}", used_s < PROBE_S_MAX)
        # buildah would turn the signal into SIGKILL.
        assert os.getsid(int(info["process_id"])) == processes[nodes[1]].pid
        os.kill(int(info["process_id"]), signal.SIGTERM)
        wait_for("a node stops at SIGTERM", processes[nodes[1]].poll, 0)
        expect("the others still have the key", ask(nodes[0], "GET", "k"), "v")


def _container(buildah: Buildah, service: Any, folder: Path) -> list[str]:
    """Return the words that come before a command in the container of a service."""
    mounts = [f"{folder}/hosts:/etc/hosts:ro"]
    mounts += [f"{folder}/{each['source']}:{each['target']}:ro" for each in service.get("configs", [])]
    mounts += [f"{folder}/{each['source']}:{each['target']}:ro" for each in service["secrets"]]
    for volume in service.get("volumes", []):
        (folder / volume["source"]).mkdir()
        shutil.chown(folder / volume["source"], USER, USER)
        mounts.append(f"{folder}/{volume['source']}:{volume['target']}")
    options = "--no-hosts", f"--user={USER}:{USER}", *(f"--volume={each}" for each in mounts)
    return buildah.inside(buildah.container(), *options)


def _networks(addresses: dict[str, str], stack: ExitStack) -> dict[str, list[str]]:
    """Return the words that come before a command in the network of each service."""
    ip, hub = need("ip", debian="iproute2"), _namespace(stack)
    probe("a bridge", *_entering(hub), ip, "link", "add", "bridge0", "up", "type", "bridge")
    networks = {}
    for name, address in addresses.items():
        own = _namespace(stack)
        pair = "type", "veth", "peer", "name", "eth0", "netns", str(own)
        probe("a virtual cable", *_entering(hub), ip, "link", "add", name, "up", "master", "bridge0", *pair)
        networks[name] = _entering(own)
        steps = f"link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0\n"
        run(*networks[name], ip, "-batch", "-", stdin=steps)
    return networks


def _namespace(stack: ExitStack) -> int:
    """Return the id of a process that has a new network namespace, until its standard input is closed."""
    unshare = need("unshare", debian="util-linux")
    probe("a network namespace", unshare, "--net", "true")
    holder = stack.enter_context(
        subprocess.Popen([unshare, "--net", "sh", "-c", "echo; cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    )
    # Until it prints, it may still be in the network of the machine.
    assert holder.stdout is not None
    assert holder.stdout.readline()
    return holder.pid


def _entering(process: int) -> list[str]:
    return [need("nsenter", debian="util-linux"), f"--target={process}", "--net"]
