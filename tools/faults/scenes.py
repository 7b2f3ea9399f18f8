"""What tools/chaos.py does to a system, and when. The first machine is a master, in the systems that have one."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from random import Random

from tools.cluster.cuts import cut
from tools.cluster.harness import PROGRAM, NodeProcess
from tools.faults.systems import Machine, System

Scene = Callable[[System, float], None]
SCENES: dict[str, Scene] = {}
NODES_AT_FIRST = {"three-five-three": 3}
"""The scenes in which respkv does not begin with its usual number of nodes."""
DISK_BYTES = 400 << 20
DAMAGED_BYTES = 10_000
"""Smaller files are not damaged."""


def scene(play: Scene) -> Scene:
    """Add a scene to the table. Its name is that of the function."""
    SCENES[play.__name__.replace("_", "-")] = play
    return play


def kill(processes: Iterable[NodeProcess]) -> None:
    """Kill processes at the same moment."""
    killed = [process for process in processes if process.is_running]
    for process in killed:
        os.kill(process.pid, signal.SIGKILL)
    for process in killed:
        process.wait_ended()


def signal_all(processes: Iterable[NodeProcess], number: signal.Signals) -> None:
    for process in processes:
        process.signal(number)


def start(processes: Iterable[NodeProcess]) -> None:
    for process in processes:
        if not process.is_running:
            process.start()


class Clock:
    """The time of day of a machine. Its processes must be started afterwards."""

    def __init__(self, machine: Machine) -> None:
        self._path = machine[0].folder.with_suffix(".clock")
        self._path.write_bytes(bytes(8))
        library = self._path.with_name("clock.so")
        if not library.exists():
            subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("clock.c")], check=True)
        for process in machine:
            process.entry = ["env", f"LD_PRELOAD={library}", f"CHAOS_CLOCK={self._path}", *(process.entry or PROGRAM)]

    def shift(self, offset_s: int) -> None:
        """Set how far the clock is ahead."""
        with self._path.open("r+b", buffering=0) as file:
            file.write(offset_s.to_bytes(8, sys.byteorder, signed=True))


@scene
def one_dies(system: System, seconds: float) -> None:
    """A machine dies, and comes back later."""
    time.sleep(seconds / 4)
    kill(system.machines[0])
    time.sleep(seconds / 2)
    start(system.machines[0])
    time.sleep(seconds / 4)


@scene
def one_hangs(system: System, seconds: float) -> None:
    """A machine stops without closing its connections, and goes on later."""
    time.sleep(seconds / 4)
    signal_all(system.machines[0], signal.SIGSTOP)
    time.sleep(seconds / 2)
    signal_all(system.machines[0], signal.SIGCONT)
    time.sleep(seconds / 4)


@scene
def one_hangs_briefly(system: System, seconds: float) -> None:
    """A machine stops again and again, each time for about as long as the others wait before they give it up."""
    ends, random = time.monotonic() + seconds, Random(0)
    while time.monotonic() < ends:
        time.sleep(2.0)
        signal_all(system.machines[0], signal.SIGSTOP)
        time.sleep(random.uniform(2.6, 3.0))
        signal_all(system.machines[0], signal.SIGCONT)
    time.sleep(2.0)


@scene
def network_is_cut(system: System, seconds: float) -> None:
    """A minority is cut off, with clients on both sides."""
    _cut(system, seconds, is_one_way=False)


@scene
def one_is_not_heard(system: System, seconds: float) -> None:
    """Packets from a minority are lost, but it receives those of the others."""
    _cut(system, seconds, is_one_way=True)


@scene
def one_link_is_cut(system: System, seconds: float) -> None:
    """The first machine and its successor do not reach each other, but both reach all others."""
    time.sleep(seconds / 4)
    with cut(system.machines[0], system.machines[system.minority]):
        time.sleep(seconds / 2)
    time.sleep(seconds / 4)


def _cut(system: System, seconds: float, *, is_one_way: bool) -> None:
    time.sleep(seconds / 4)
    parts = system.machines[: system.minority], system.machines[system.minority :]
    left, right = ([process for machine in part for process in machine] for part in parts)
    with cut(left, right, is_one_way=is_one_way):
        time.sleep(seconds / 2)
    time.sleep(seconds / 4)


@scene
def all_restart_in_turn(system: System, seconds: float) -> None:
    """Each machine dies and comes back at once, without a pause for the others to catch up."""
    for machine in system.machines:
        time.sleep(seconds / len(system.machines))
        kill(machine)
        start(machine)


@scene
def all_die(system: System, seconds: float) -> None:
    """All machines die at the same moment, and come back."""
    time.sleep(seconds / 2)
    everything = [process for machine in system.machines for process in machine]
    kill(everything)
    start(everything)
    time.sleep(seconds / 2)


@scene
def one_is_replaced(system: System, seconds: float) -> None:
    """A machine is added, then another one is removed."""
    time.sleep(seconds / 8)
    system.add()
    system.wait_moved()
    system.remove(system.machines[0])
    time.sleep(seconds / 8)


@scene
def one_dies_while_another_is_added(system: System, seconds: float) -> None:
    """A machine dies soon after the start of a new one, and comes back."""
    time.sleep(seconds / 8)
    system.add()
    time.sleep(seconds / 8)
    kill(system.machines[1])
    time.sleep(seconds / 4)
    start(system.machines[1])
    system.wait_moved()
    time.sleep(seconds / 8)


@scene
def three_five_three(system: System, seconds: float) -> None:
    """Two machines are added, then the first one and its successor are removed."""
    time.sleep(seconds / 8)
    leaving = system.machines[0], system.machines[system.minority]
    system.add()
    system.add()
    system.wait_moved()
    for machine in leaving:
        system.remove(machine)
    time.sleep(seconds / 8)


@scene
def disk_is_wiped(system: System, seconds: float) -> None:
    """A machine dies, and comes back without its data."""
    time.sleep(seconds / 4)
    kill(system.machines[0])
    system.wipe(system.machines[0])
    time.sleep(seconds / 2)
    start(system.machines[0])
    system.wait_replaced(system.machines[0])
    time.sleep(seconds / 4)


@scene
def clock_jumps(system: System, seconds: float) -> None:
    """The clock of a machine jumps by seconds, then by an hour, in both directions."""
    kill(system.machines[0])
    clock = Clock(system.machines[0])
    start(system.machines[0])
    system.wait_healed()
    for offset_s in (3, -3, 3600, -3600, 0):
        time.sleep(seconds / 5)
        clock.shift(offset_s)


@scene
def disk_is_full(system: System, seconds: float) -> None:
    """A machine has no space left for a while. If a process ends, it is started again afterwards."""
    machine = system.machines[0]
    kill(machine)
    folder = machine[0].folder
    before = folder.rename(folder.with_name("before"))
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", folder], check=True)
    system.stopped.callback(partial(subprocess.run, ["umount", folder], check=True))
    shutil.copytree(before, folder, dirs_exist_ok=True)
    start(machine)
    time.sleep(seconds / 4)
    filler = folder / "filler"
    ends = time.monotonic() + seconds / 2
    with filler.open("wb", buffering=0) as file:
        while time.monotonic() < ends:
            try:
                file.write(bytes(1 << 20))
            except OSError:
                time.sleep(0.01)
    filler.unlink()
    start(machine)
    time.sleep(seconds / 4)


@scene
def files_are_damaged(system: System, seconds: float) -> None:
    """A machine dies, and some bytes in the middle of each of its logs have changed when it comes back."""
    server = system.machines[0][0]
    time.sleep(seconds / 4)
    kill(system.machines[0])
    for path in server.folder.rglob("*"):
        if path.is_file() and path.stat().st_size > DAMAGED_BYTES and path.suffix != ".conf":
            content = bytearray(path.read_bytes())
            middle = len(content) // 2
            content[middle : middle + 50] = bytes(byte ^ 0x5A for byte in content[middle : middle + 50])
            path.write_bytes(content)
    time.sleep(seconds / 2)
    start(system.machines[0])
    time.sleep(seconds / 4)
    if not server.is_running:
        # redis-server does not start with a damaged log. An operator has to remove it.
        shutil.rmtree(server.folder / "appendonlydir")
        start(system.machines[0])


@scene
def storm(system: System, seconds: float) -> None:
    """Random machines die, hang, are stopped and are cut off, one after the other and without a pause."""
    random = Random(time.time_ns())
    ends = time.monotonic() + seconds
    while (left_s := ends - time.monotonic()) > 0:
        victims = random.sample(system.machines, system.minority)
        harmed = [process for machine in victims for process in machine]
        others = [process for machine in system.machines if machine not in victims for process in machine]
        pause_s = min(left_s, random.uniform(0.1, seconds / 5))
        harm = random.choice(["kill", "terminate", "hang", "cut", "deafen", "silence"])
        print(
            f"{time.strftime('%X')} {harm} {' '.join(each.name for each in harmed)} for {pause_s:.1f} s",
            file=sys.stderr,
        )
        with contextlib.ExitStack() as stack:
            match harm:
                case "kill":
                    kill(harmed)
                    stack.callback(start, harmed)
                case "terminate":
                    signal_all(harmed, signal.SIGTERM)
                    stack.callback(start, harmed)
                    stack.callback(kill, harmed)
                case "hang":
                    signal_all(harmed, signal.SIGSTOP)
                    stack.callback(signal_all, harmed, signal.SIGCONT)
                case "deafen":
                    stack.enter_context(cut(others, harmed, is_one_way=True))
                case _:
                    stack.enter_context(cut(harmed, others, is_one_way=harm == "silence"))
            time.sleep(pause_s)
