"""Boots the image with systemd-nspawn in a private network, and follows the steps of docs/cluster.md there."""

from __future__ import annotations

import os
import secrets
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from tools.deployments.builds import BUILD_S, PATH, built_image
from tools.deployments.checks import SkippedError, Workspace, attempt, expect, need, run, running, wait_for

PASSWORD = "sesame"
ARCHIVE = "/srv/archive"
PORT = 6390
PORTS = (6379, 6380, 6381)
ASK = """
import sys, redis
options = dict(protocol=2, decode_responses=True, retry=None, socket_timeout=100)
client = redis.Redis(port=int(sys.argv[1]), password=sys.argv[2], **options)
client.response_callbacks.clear()
print(client.execute_command(*sys.argv[3:]))
"""


class Machine:
    """A booted image."""

    def __init__(self, init: int) -> None:
        self._entering = [need("nsenter", debian="util-linux"), f"--target={init}", "--all"]

    def shell(self, script: str, *, stdin: str = "") -> str:
        return run(*self._entering, "env", "-i", f"PATH={PATH}", "sh", "-ec", script, stdin=stdin)

    def write(self, path: str, *lines: str) -> None:
        self.shell(f"install -o respkv -m 600 /dev/stdin {path}", stdin="".join(f"{line}\n" for line in lines))

    def ask(self, port: int, *words: str) -> str:
        return self.shell(_asking(port, *words))

    def show(self, unit: str, *names: str) -> list[str]:
        return [self.shell(f"systemctl show --value --property={name} {unit}") for name in names]

    def install(self, unit: str) -> None:
        """Install a unit, with the line that an archive in a folder needs."""
        self.shell(f"""
            install -d -o respkv /etc/respkv {ARCHIVE}
            /opt/respkv/bin/respkv conf {unit} > /etc/systemd/system/{unit}
            mkdir /etc/systemd/system/{unit}.d
            printf '[Service]\\nReadWritePaths={ARCHIVE}\\n' > /etc/systemd/system/{unit}.d/archive.conf
        """)


def check_unit(workspace: Workspace) -> None:
    """conf/respkv.service runs a node under a real systemd."""
    with _booted(workspace, "unit") as machine:
        machine.install("respkv.service")
        conf, log = "/etc/respkv/respkv.conf", "/var/log/respkv/respkv.log"
        lines = f"port {PORT}", f"requirepass {PASSWORD}", "unixsocket /run/respkv/socket", f"logfile {log}"
        machine.write(conf, *lines, f"archive-url {ARCHIVE}")
        machine.shell("systemctl enable --now respkv")
        expect("the start returns when the node listens", "Ready to accept connections" in machine.shell(f"cat {log}"))
        ready = partial(machine.shell, f"respkv ready --conf {conf}")
        wait_for("`respkv ready --conf` finds the port", ready, "ready")
        expect("its socket works", machine.shell(f"respkv ready --conf {conf} -s /run/respkv/socket"), "ready")
        for command in ("SET k v", "CONFIG REWRITE", "SAVE"):
            expect(f"{command} works", machine.ask(PORT, *command.split()), "OK")
        machine.shell("systemctl kill --signal=KILL --kill-who=main respkv")
        wait_for("it is restarted after kill -9, with its data", lambda: machine.ask(PORT, "GET", "k"), "v")
        _stop_with_archive(machine, ["respkv"], [PORT])
        machine.shell("systemctl start respkv")
        _shut_down(machine)
        machine.shell(f"echo no-such-directive 1 >> {conf}; ! systemctl start respkv")
        expect(
            "a bad directive causes no restart", machine.show("respkv", "SubState", "ExecMainStatus"), ["failed", "1"]
        )


def check_template(workspace: Workspace) -> None:
    """conf/respkv@.service runs a cluster under a real systemd."""
    with _booted(workspace, "template") as machine:
        machine.install("respkv@.service")
        founders = " ".join(f"127.0.0.1:{port}" for port in PORTS)
        shared = f"cluster-nodes {founders}", f"cluster-secret {secrets.token_hex()}", f"requirepass {PASSWORD}"
        machine.write("/etc/respkv/respkv.conf", *shared, f"archive-url {ARCHIVE}")
        for port in PORTS:
            own = f"port {port}", f"logfile /var/log/respkv/{port}.log"
            machine.write(f"/etc/respkv/{port}.conf", "include /etc/respkv/respkv.conf", *own)
        units = [f"respkv@{port}" for port in PORTS]
        machine.shell(f"systemctl enable --now {' '.join(units)}")
        for port in PORTS:
            ready = partial(machine.shell, f"respkv ready --conf /etc/respkv/{port}.conf")
            wait_for(f"respkv@{port} is ready", ready, "ready")
        expect("each has its log", machine.shell("ls /var/log/respkv").split(), [f"{port}.log" for port in PORTS])
        zone = machine.ask(PORTS[0], "CONFIG", "GET", "availability-zone")
        expect("the host name is the zone", zone, str(["availability-zone", machine.shell("uname -n")]))
        _stop_with_archive(machine, units, list(PORTS))


def _stop_with_archive(machine: Machine, units: list[str], ports: list[int]) -> None:
    for port in ports:
        wait_for(f"the archive of port {port} is shipped", partial(_is_uploading, machine, port))
    last = secrets.token_hex(8)
    machine.shell(f"{_asking(ports[0], 'SET', 'last', last)}; systemctl stop {' '.join(units)}")
    expect("a stop is clean", {machine.show(unit, "Result")[0] for unit in units}, {"success"})
    machine.shell(f"respkv archive {ARCHIVE} --rdb /root/last.rdb")
    expect("the archive has the last write before it", machine.shell(f"grep -c {last} /root/last.rdb || true"), "1")


def _is_uploading(machine: Machine, port: int) -> bool:
    info = dict(line.split(":", 1) for line in machine.ask(port, "INFO", "everything").splitlines() if ":" in line)
    return info["respkv_archive"] == "ok"


def _shut_down(machine: Machine) -> None:
    """A node waits some seconds for its child process, so stopping that one makes the stop long enough to be seen."""
    wait_for("it ships again after a start", partial(_is_uploading, machine, PORT))
    (node,) = machine.show("respkv", "MainPID")
    state = machine.shell(f"""
        kill -STOP $(grep -ls '^PPid:.{node}$' /proc/[0-9]*/status | cut -d/ -f3)
        {_asking(PORT, "SHUTDOWN")} > /dev/null 2>&1 &
        while systemctl is-active --quiet respkv; do sleep 0.1; done
        # The end of the process passes through this state too, but within milliseconds.
        sleep 1
        systemctl is-active respkv || true
    """)
    expect("systemd learns of SHUTDOWN when the stop begins", state, "deactivating")
    wait_for("the node stays down", lambda: machine.show("respkv", "SubState", "Result"), ["dead", "success"])


def _asking(port: int, *words: str) -> str:
    return shlex.join(["python", "-c", ASK, str(port), PASSWORD, *words])


@contextmanager
def _booted(workspace: Workspace, name: str) -> Iterator[Machine]:
    """No unit of respkv is installed yet, so a boot that fails skips the check."""
    nspawn = need("systemd-nspawn", debian="systemd-container")
    engine, root = workspace.once(built_image), workspace.subfolder(name)
    engine.shell(f"docker export $(docker create respkv:new) | tar -C {root} -x", within_s=BUILD_S)
    (root / ".dockerenv").unlink()
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "opt/respkv/bin").mkdir(parents=True)
    (root / "opt/respkv/bin/respkv").symlink_to("/usr/local/bin/respkv")
    options = "--quiet", "--private-network", "--register=no", "--keep-unit", "--console=passive", "--boot"
    place = f"--directory={root}", f"--machine=respkv-{secrets.token_hex(4)}"
    log = workspace.folder / f"{name}.log"
    # At SIGTERM, systemd-nspawn lets the machine shut down.
    with _removing_cgroups(), running(nspawn, *options, *place, "systemd.unit=basic.target", log=log) as process:
        wait_for("systemd has booted", partial(_has_booted, process, log))
        machine = Machine(_init_of(process))
        print(f"  {machine.shell('systemctl --version').splitlines()[0]}")
        yield machine


@contextmanager
def _removing_cgroups() -> Iterator[None]:
    """systemd-nspawn leaves two empty groups below that of this process. The kernel keeps one that is in use."""
    own = {line.split(":", 2)[2].strip("/") for line in Path("/proc/self/cgroup").read_text().splitlines()}
    places = [
        Path("/sys/fs/cgroup", hierarchy, group, name)
        for hierarchy in ("", "unified", "systemd")
        for group in own
        for name in ("payload", "supervisor")
    ]
    new = [place for place in places if not place.exists()]
    try:
        yield
    finally:
        for folder in [folder for place in new for folder, _, _ in os.walk(place, topdown=False)]:
            with suppress(OSError):
                Path(folder).rmdir()


def _init_of(nspawn: subprocess.Popen[bytes]) -> int:
    """Return the process that has become the machine's systemd, or 0."""
    return int(attempt(need("pgrep", debian="procps"), "--parent", str(nspawn.pid), "--exact", "systemd").stdout or 0)


def _has_booted(nspawn: subprocess.Popen[bytes], log: Path) -> bool:
    if nspawn.poll() is not None:
        raise SkippedError(f"this machine refuses systemd-nspawn: {' / '.join(log.read_text().splitlines()[-3:])}")
    init = _init_of(nspawn)
    return bool(init) and Machine(init).show("basic.target", "ActiveState") == ["active"]
