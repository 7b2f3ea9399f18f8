"""The faults of `tools/chaos.py --matrix`. Each harms the first machine, which leads the keys, for some seconds.

A fault may last until `Stage.heal`, which removes all rules of the firewall. So use both only in a network namespace
that ends with the run.
"""

from __future__ import annotations

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tools.cluster.harness import NodeProcess
from tools.faults.contenders import IN_REGIONS, ON_DISK
from tools.faults.scenes import Clock, kill, signal_all
from tools.faults.systems import Machine, System

ESTABLISHED = "01"
"""A state in /proc/net/tcp."""
STALL_US = 600_000_000


@dataclass
class Stage:
    """A system whose first machine is the victim. The second one would take over its keys."""

    system: System
    clocks: dict[str, Clock] = field(default_factory=dict)
    """By the address of the machine. Only a fault that needs them has them."""

    @property
    def victim(self) -> Machine:
        return self.system.machines[0]

    @property
    def successor(self) -> Machine:
        return self.system.machines[1]

    @property
    def host(self) -> str:
        return self.victim[0].host

    def heal(self) -> None:
        """Stop dropping packets, and continue the victim. A killed one stays down, and a shifted clock stays wrong."""
        subprocess.run(["iptables", "--flush"], check=True)
        signal_all(self.victim, signal.SIGCONT)


Harm = Callable[[Stage, float], None]


@dataclass(frozen=True)
class Fault:
    """A row of the tables, and the programs that it needs."""

    title: str
    harm: Harm
    programs: tuple[str, ...]
    shifts_clock: bool
    variant: str
    """If this is not empty, only systems that have this variant can suffer the fault."""


FAULTS: dict[str, Fault] = {}


def fault(title: str, *programs: str, shifts_clock: bool = False, variant: str = "") -> Callable[[Harm], Harm]:
    """Add a row to the matrix. Its name is that of the function, which returns when the seconds have passed."""

    def add(harm: Harm) -> Harm:
        FAULTS[harm.__name__.replace("_", "-")] = Fault(title, harm, programs, shifts_clock, variant)
        return harm

    return add


def _drop(*matches: str) -> None:
    """Begin to drop several kinds of packets at the same moment. Those between the nodes of etcd are forwarded."""
    rules = [f"-A {chain} {match} -j DROP" for chain in ("INPUT", "FORWARD") for match in matches]
    text = "\n".join(["*filter", *rules, "COMMIT", ""])
    subprocess.run(["iptables-restore", "--noflush"], input=text, text=True, check=True)


def _dialled(process: NodeProcess) -> Iterator[tuple[int, int]]:
    """Yield the local and the remote port of each connection of a process."""
    files = set()
    for path in Path(f"/proc/{process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.add(str(path.readlink()))
    for line in Path(f"/proc/{process.pid}/net/tcp").read_text(encoding="ascii").splitlines()[1:]:
        _, local, remote, state, _, _, _, _, _, inode, *_ = line.split()
        if state == ESTABLISHED and f"socket:[{inode}]" in files:
            yield int(local.partition(":")[2], 16), int(remote.partition(":")[2], 16)


def _drop_connections(system: System, *, source: Machine, target: Machine) -> None:
    """Drop the packets of the connections that one machine has opened to another, as a NAT that has forgotten them."""
    ports = system.peer_ports(target)
    pairs = [(local, remote) for process in source for local, remote in _dialled(process) if remote in ports]
    assert pairs, f"{source[0].name} has no connection to {target[0].name}"
    _drop(*(f"-s {source[0].host} -p tcp --sport {local} --dport {remote}" for local, remote in pairs))


def _stutter(machine: Machine, seconds: float, *, stopped_s: float, running_s: float) -> None:
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        signal_all(machine, signal.SIGSTOP)
        time.sleep(stopped_s)
        signal_all(machine, signal.SIGCONT)
        time.sleep(running_s)


@fault("`kill -9`")
def killed(stage: Stage, seconds: float) -> None:
    kill(stage.victim)
    time.sleep(seconds)


@fault("silent death")
def silent_death(stage: Stage, seconds: float) -> None:
    signal_all(stage.victim, signal.SIGSTOP)
    _drop(f"-s {stage.host}", f"-d {stage.host}")
    time.sleep(seconds)


@fault("a pause of 1 s")
def paused(stage: Stage, seconds: float) -> None:
    _stutter(stage.victim, seconds, stopped_s=1.0, running_s=max(0.0, seconds - 1.0))


@fault("a dead connection to it")
def dead_connection_in(stage: Stage, seconds: float) -> None:
    _drop_connections(stage.system, source=stage.successor, target=stage.victim)
    time.sleep(seconds)


@fault("a dead connection from it")
def dead_connection_out(stage: Stage, seconds: float) -> None:
    _drop_connections(stage.system, source=stage.victim, target=stage.successor)
    time.sleep(seconds)


@fault("its cluster port is closed")
def port_closed(stage: Stage, seconds: float) -> None:
    ports = stage.system.peer_ports(stage.victim)
    _drop(*(f"! -s {stage.host} -d {stage.host} -p tcp --dport {port}" for port in ports))
    time.sleep(seconds)


@fault("it cannot dial")
def cannot_dial(stage: Stage, seconds: float) -> None:
    ports = [port for machine in stage.system.machines[1:] for port in stage.system.peer_ports(machine)]
    _drop(*(f"-s {stage.host} -p tcp --dport {port}" for port in ports))
    time.sleep(seconds)


@fault("partitioned from one peer")
def pair_partitioned(stage: Stage, seconds: float) -> None:
    other = stage.successor[0].host
    _drop(f"-s {stage.host} -d {other}", f"-s {other} -d {stage.host}")
    time.sleep(seconds)


@fault("it alone loses the other region", variant=IN_REGIONS)
def region_lost(stage: Stage, seconds: float) -> None:
    far = [node.host for (node,) in stage.system.machines if node.region != stage.victim[0].region]
    _drop(*(match for other in far for match in (f"-s {stage.host} -d {other}", f"-s {other} -d {stage.host}")))
    time.sleep(seconds)


@fault("hangs 4 s, runs 1 s")
def flapping(stage: Stage, seconds: float) -> None:
    _stutter(stage.victim, seconds, stopped_s=4.0, running_s=1.0)


@fault("30 % packet loss")
def packet_loss(stage: Stage, seconds: float) -> None:
    host, some = stage.host, "-m statistic --mode random --probability 0.3"
    _drop(f"-s {host} ! -d {host} {some}", f"! -s {host} -d {host} {some}")
    time.sleep(seconds)


@fault("very slow: runs 50 of 500 ms")
def very_slow(stage: Stage, seconds: float) -> None:
    _stutter(stage.victim, seconds, stopped_s=0.45, running_s=0.05)


@fault("mildly slow: runs 10 of 100 ms")
def mildly_slow(stage: Stage, seconds: float) -> None:
    _stutter(stage.victim, seconds, stopped_s=0.09, running_s=0.01)


def _stall(server: NodeProcess, seconds: float, *, calls: str) -> str:
    """Let some system calls hang, and return their trace.

    A preloaded library would not reach etcd, which makes its own system calls.
    """
    trace = server.folder.with_suffix(".trace")
    options = ["-f", "-qq", "-o", str(trace), "-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter={STALL_US}"]
    tracer = subprocess.Popen(["strace", *options, "-p", str(server.pid)])
    try:
        time.sleep(seconds)
        assert tracer.poll() is None, "strace has ended"
    finally:
        tracer.kill()
        tracer.wait()
    return trace.read_text()


@fault("fsync stalls", "strace")
def fsync_stalls(stage: Stage, seconds: float) -> None:
    assert "sync(" in _stall(stage.victim[0], seconds, calls="fsync,fdatasync"), "the server has not called fsync"


@fault("its disk hangs, with more data than memory", "strace", variant=ON_DISK)
def disk_hangs(stage: Stage, seconds: float) -> None:
    """Writes still go to the page cache, as they do for a while when a network volume hangs."""
    trace = _stall(stage.victim[0], seconds, calls="fsync,fdatasync,pread64")
    assert "pread64(" in trace, "the server has not read from its disk"


@fault("its clock jumps an hour ahead", "cc", shifts_clock=True)
def clock_ahead(stage: Stage, seconds: float) -> None:
    stage.clocks[stage.host].shift(3600)
    time.sleep(seconds)
