"""Runs Docker in network, mount and PID namespaces of its own, which have no route out.

Its programs are unpacked into `.programs/docker`, and not installed: Debian's package would start a daemon that changes
the machine's firewall.
"""

from __future__ import annotations

import ctypes
import os
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from tools.deployments.checks import (
    PATIENCE_S,
    SkippedError,
    Workspace,
    attempt,
    expect,
    need,
    probe,
    run,
    running,
    wait_for,
)
from tools.programs import SERVERS_FOLDER

PROGRAMS = SERVERS_FOLDER / "docker"
NEWER_RELEASE = "trixie"
"""Compose refuses the Docker of Debian 12. That of Debian 13 runs there too, except for its runc."""
NEWER_PACKAGES = "docker.io", "docker-cli", "docker-buildx", "containerd"
OWN_PACKAGES = "runc", "tini"
BRIDGE = "172.17.0.1"
"""The engine's own address, which stands in for a name server. Nothing listens there."""
CLONE_NEWNET = 0x40000000
START = """
mount -t tmpfs tmpfs /run
mount --bind -o ro /proc/sys/kernel /proc/sys/kernel
mount --make-rshared /
mount --bind "$0/resolv.conf" /etc/resolv.conf
ip link set lo up
containerd --config "$0/containerd.toml" &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
exec dockerd --config-file "$0/daemon.json" --data-root "$0/data" --host "unix://$0/socket" --group root "$@" \\
    --containerd /run/containerd/containerd.sock --exec-opt native.cgroupdriver=cgroupfs
"""
"""The first mount keeps its sockets apart, and the second keeps it from changing settings of the kernel."""


class Engine:
    """A running Docker."""

    def __init__(self, folder: Path, variables: dict[str, str], *, first_process: int) -> None:
        self.folder, self._variables, self._first_process = folder, variables, first_process

    def _words(self, script: str, folder: Path | None) -> list[str]:
        entering = need("nsenter", debian="util-linux"), f"--target={self._first_process}", "--net"
        return [*entering, f"--wd={folder or self.folder}", "sh", "-ec", script]

    def shell(self, script: str, *, folder: Path | None = None, within_s: float = PATIENCE_S) -> str:
        """Run commands on the engine's host, and return their output. They have to succeed."""
        return run(*self._words(script, folder), variables=self._variables, within_s=within_s)

    def succeeds(self, script: str) -> bool:
        return not attempt(*self._words(script, None), variables=self._variables).returncode

    def inspect(self, name: str, field: str) -> str:
        return self.shell(f"docker inspect --format '{{{{{field}}}}}' {name}")

    def begin[T](self, function: Callable[[], T]) -> Future[T]:
        """Call a function in a thread whose sockets are on the engine's host."""

        def enter_and_call() -> T:
            with Path(f"/proc/{self._first_process}/ns/net").open("rb") as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
            return function()

        pool = ThreadPoolExecutor(1)
        future = pool.submit(enter_and_call)
        pool.shutdown(wait=False)
        return future

    def call[T](self, function: Callable[[], T]) -> T:
        return self.begin(function).result()

    def remove_all(self) -> None:
        """Remove all containers, volumes and networks."""
        self.succeeds("docker ps -aq | xargs -r docker rm -fv; docker volume prune -af; docker network prune -f")


def started_engine(workspace: Workspace) -> Engine:
    if os.geteuid():
        raise SkippedError("a container engine needs root")
    for program, package in {"iptables": "iptables", "ip": "iproute2", "pgrep": "procps"}.items():
        need(program, debian=package)
    unshare = need("unshare", debian="util-linux"), "--net", "--mount", "--propagation=private", "--pid", "--mount-proc"
    probe("namespaces", *unshare, "--fork", "true")
    folder, group = workspace.subfolder("engine"), f"respkv-{secrets.token_hex(4)}"
    variables = _configure(folder)
    workspace.at_end.callback(_remove_cgroups, group)
    start = "env", f"PATH={variables['PATH']}", "tini-static", "--", "sh", "-ec", START, folder
    options = f"--cgroup-parent={group}", f"--bip={BRIDGE}/16", f"--dns={BRIDGE}"
    words = *unshare, "--fork", "--kill-child", *start, *options
    process = workspace.at_end.enter_context(running(*words, log=folder / "engine.log"))
    # `unshare` ignores SIGTERM. Its death ends every process in the namespace.
    workspace.at_end.callback(process.kill)
    wait_for("Docker has started", lambda: _has_started(process, folder, variables))
    engine = Engine(folder, variables, first_process=int(run("pgrep", "--parent", str(process.pid))))
    workspace.at_end.callback(engine.remove_all)
    expect("it has no route out", engine.shell("ip route show default"), "")
    return engine


def _has_started(process: subprocess.Popen[bytes], folder: Path, variables: dict[str, str]) -> bool:
    if process.poll() is not None:
        lines = (folder / "engine.log").read_text().splitlines()
        raise SkippedError(f"this machine refuses Docker: {' / '.join(lines[-3:])}")
    return not attempt("sh", "-c", "docker info", variables=variables).returncode


def _configure(folder: Path) -> dict[str, str]:
    """Write the engine's files, and return the environment of its clients."""
    if not PROGRAMS.exists():
        _unpack()
    plugins = folder / "client" / "cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(need("docker-compose", conda_forge="docker-compose"))
    (plugins / "docker-buildx").symlink_to(PROGRAMS / "usr/libexec/docker/cli-plugins/docker-buildx")
    (folder / "daemon.json").write_text("{}")
    (folder / "resolv.conf").write_text(f"nameserver {BRIDGE}\n")
    unused = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
    (folder / "containerd.toml").write_text(f"version = 2\nroot = '{folder}/containerd'\ndisabled_plugins = {unused}\n")
    return {
        "PATH": f"{PROGRAMS}/usr/bin:{PROGRAMS}/usr/sbin:{os.environ['PATH']}",
        "DOCKER_HOST": f"unix://{folder}/socket",
        "DOCKER_CONFIG": str(folder / "client"),
        "DOCKER_CONTEXT": "",
        "DOCKER_CLI_HINTS": "false",
    }


def debian_source() -> tuple[str, str]:
    """Return the mirror and the release from which this machine gets Debian's packages."""
    chosen = "--format=$(REPO_URI) $(CODENAME)", "Label: Debian", "Identifier: Packages", "Component: main"
    found = sorted(run(need("apt-get", debian="apt"), "indextargets", *chosen).splitlines(), key=len)
    if not found:
        raise SkippedError("apt knows no packages of Debian: this needs Debian, after `apt-get update`")
    mirror, release = found[0].split()
    return mirror, release


def _unpack() -> None:
    print("  unpacking Docker", flush=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "lists" / "partial").mkdir(parents=True)
        key = "[signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]"
        (folder / "sources.list").write_text(f"deb {key} {debian_source()[0]} {NEWER_RELEASE} main\n")
        places = {"Etc::sourcelist": "sources.list", "Etc::sourceparts": "none", "State::lists": "lists", "Cache": "."}
        newer = "apt-get -qq " + " ".join(f"-o Dir::{option}={folder / place}" for option, place in places.items())
        script = f"""
            cd {folder}; {newer} update; {newer} download {" ".join(NEWER_PACKAGES)}
            apt-get -qq download {" ".join(OWN_PACKAGES)}
            for package in *.deb; do dpkg -x "$package" root; done
            ln -sf tini-static root/usr/bin/docker-init
        """
        probe("to download Docker", "sh", "-ec", script, within_s=10 * PATIENCE_S)
        shutil.move(folder / "root", PROGRAMS)


def _remove_cgroups(group: str) -> None:
    for top in Path("/sys/fs/cgroup").rglob(group):
        for folder, _, _ in os.walk(top, topdown=False):
            with suppress(OSError):
                Path(folder).rmdir()
