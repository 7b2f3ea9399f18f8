"""Play scenes on a large simulated cluster under load, check them, and show the turns that took the most CPU time.

python tools/large_cluster.py zone restart start growth   # on 64 nodes
python tools/large_cluster.py --nodes 24 hang isolation   # any fault of `simulate.py --gray`

zone     one of three zones loses its power, and returns
restart  the nodes are stopped and started in turn
start    all nodes are killed, and started at the same time
growth   half of the nodes found the cluster, and the others join at the same time

Checks: running nodes serve in time and are never unfit, no result is given twice, no acknowledged write is lost, the
cluster comes to rest, and no turn takes more than 0.1 s. Run `respkv compile` first: that bound is for compiled code.
"""

from __future__ import annotations

import argparse
import gc
import heapq
import math
import random
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from respkv.compilation import load_compiled

if __name__ == "__main__":
    load_compiled()

from respkv.node.turns import Departures
from respkv.simulation.clients import Reader
from respkv.simulation.gray.gray_probes import Packets, Probe
from respkv.simulation.gray.gray_results import repeated_results
from respkv.simulation.gray.gray_run import DRAIN_S, GrayRun
from respkv.simulation.gray.gray_scenario import FAILOVER_S, OF_REGIONS, PROMISES, gray_scenario
from respkv.simulation.history import Outcome
from respkv.simulation.mortal_keys import MortalKeys
from respkv.simulation.process import Process
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import STEP_S, World

SCENES = ("zone", "restart", "start", "growth")
RING_SIZE = 1024
ZONES = 3
TURN_MAX_S = 0.1
LINES_SHOWN = 4
PROGRESS_S = 15.0
REST_S = 60.0
OUTAGE_S = 3.0
DOWN_S = 0.3
KEYS = 1000
"""Written before the scene, and read after it."""
PROBES = 12
THINK_S = (0.05, 0.15)


class TimedWorld(World):
    """Keeps the longest turns, in CPU time of the thread.

    Compiled nodes cannot be wrapped, so a turn counts from the end of the previous one. That is an upper bound: it
    includes what the simulated network and disks did meanwhile.
    """

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self.longest: list[tuple[float, str]] = []
        """A heap of the CPU time and a description of each turn."""
        self._began_s = time.thread_time()
        self._show_at = time.monotonic() + PROGRESS_S
        self._seen: dict[int, tuple[int, int]] = {}
        """The epoch of the ring and the identity of the route table after the last turn of each node."""
        for process in self.processes:
            process.on_turn, process.on_start = partial(self._on_turn, process), self._begin

    def wait(self, find_obstacle: Callable[[], str], seconds: float, *, step_s: float = STEP_S) -> str:
        def find_untimed() -> str:
            obstacle = find_obstacle()
            if obstacle and time.monotonic() >= self._show_at:
                self._show_at = time.monotonic() + PROGRESS_S
                print(f"  ... at {self.schedule.now:.1f} virtual s: {obstacle}", file=sys.stderr, flush=True)
            # A collection takes as long as the objects of all nodes need, so it must not run in the turn of one.
            gc.collect(0)
            self._begin()
            return obstacle

        return super().wait(find_untimed, seconds, step_s=step_s)

    def _begin(self) -> None:
        self._began_s = time.thread_time()

    def _on_turn(self, process: Process, departures: Departures) -> None:
        seconds, node = time.thread_time() - self._began_s, process.node
        assert node is not None
        before = self._seen.get(process.index, (0, 0))
        epoch, table = self._seen[process.index] = node.cluster.ring.epoch, id(node.coordinator.table)
        if len(self.longest) < LINES_SHOWN or seconds > self.longest[0][0]:
            facts = [f"n{process.index} at {self.schedule.now:.2f} s"]
            facts += [f"new ring {epoch}"] * (epoch != before[0]) + ["new routes"] * (table != before[1])
            facts.append(f"{len(departures.frames) + len(departures.control)} frames sent")
            facts += [f'logged "{text[:70]}"' for _, text in departures.events[:1]]
            keep = heapq.heappush if len(self.longest) < LINES_SHOWN else heapq.heapreplace
            keep(self.longest, (seconds, ", ".join(facts)))
        self._begin()


class LargeRun:
    """Plays one of `SCENES`, while clients use an available and a linearizable database."""

    def __init__(self, world: World, scene: str, *, restarts: int) -> None:
        self._world, self._scene = world, scene
        self._rng = random.Random(f"large run {world.scenario.seed}")
        self._victims = {
            "zone": world.processes[::ZONES],
            "restart": world.processes[:restarts],
            "start": world.processes,
            "growth": world.processes[world.scenario.nodes - world.scenario.newcomers :],
        }[scene]
        self._harmed: set[Process] = set()
        """The nodes that may be unfit."""
        self._false_failovers: dict[int, str] = {}
        self._probes: list[Probe] = []

    def play(self) -> Iterator[str]:
        """Yield the violations."""
        world = self._world
        world.start()
        if obstacle := world.wait(lambda: world.unrest() if world.is_bootstrapped() else "it is not founded", REST_S):
            yield f"{REST_S} s after the start: {obstacle}"
            return
        keys = [b"key%d" % number for number in range(KEYS)]
        if self._ask(0, [[b"SET", key, key] for key in keys]) != [b"OK"] * KEYS:
            yield "a write failed before the scene"
        self._start_probes()
        self._wait(lambda: "the load begins", 0.3)
        scenes = {"zone": self._cut_power, "restart": self._restart, "start": self._kill_all, "growth": self._grow}
        if obstacle := scenes[self._scene]():
            yield obstacle
        yield from self._false_failovers.values()
        yield from self._check_service()
        if obstacle := world.wait(world.unrest, REST_S):
            yield f"not at rest {REST_S} s after the load: {obstacle}"
        if self._ask(0, [[b"GET", key] for key in keys]) != keys:
            yield "a key that was written before the scene cannot be read"
        yield from repeated_results(world.history.requests)
        yield from self._check_counters()

    def _ask(self, database: int, commands: list[list[bytes]]) -> list[object]:
        reader = Reader(self._world, self._world.processes[0])
        reader.select(database)
        # Small packets keep these turns out of the longest ones.
        replies = [reply for at in range(0, len(commands), 50) for reply in reader.ask(*commands[at : at + 50])]
        reader.close()
        return replies

    def _start_probes(self) -> None:
        world = self._world
        gateways = [process for process in world.present if process not in self._victims] or world.present
        for number in range(PROBES):
            # Two clients share each pair of tags.
            packets = Packets([b"{a%d}" % (number // 2), b"{b%d}" % (number // 2)], self._rng)
            process, database = self._rng.choice(gateways), int(number < 2)
            for packet in (packets.led, packets.plain):
                self._probes.append(Probe(world, process, self._rng, database=database, packet=packet, think_s=THINK_S))
                self._probes[-1].hurry()

    def _wait(self, find_obstacle: Callable[[], str], seconds: float) -> str:
        """Wait like `World.wait`, and note the nodes that become unfit without a reason."""
        world = self._world

        def look() -> str:
            healthy = {process.me: process.index for process in world.present if process not in self._harmed}
            for process, node in world.nodes():
                for unfit in healthy.keys() & node.membership.fitness.unfit if process.me in healthy else ():
                    text = f"n{healthy[unfit]} was unfit for n{process.index} at {world.schedule.now:.2f} s"
                    self._false_failovers.setdefault(healthy[unfit], f"a false failover: {text}")
            return find_obstacle()

        return world.wait(look, seconds)

    # --- The scenes. Each returns what has not happened in time, or nothing.

    def _cut_power(self) -> str:
        return self._interrupt(OUTAGE_S, power_lost=True)

    def _kill_all(self) -> str:
        return self._interrupt(DOWN_S, power_lost=False)

    def _interrupt(self, seconds: float, *, power_lost: bool) -> str:
        self._harmed = set(self._victims)
        for process in self._victims:
            process.kill(power_lost=power_lost)
        self._wait(lambda: "they are down", seconds)
        for process in self._victims:
            process.start()
        obstacle = self._wait(self._why_not_back, REST_S)
        again = [
            f"n{process.index}" for process in self._victims if process.node and process.node.membership.fitness.term
        ]
        return obstacle or (f"the new processes of {', '.join(again)} were declared unfit" if again else "")

    def _restart(self) -> str:
        for process in self._victims:
            self._harmed = {process}
            process.terminate(restart_after_s=DOWN_S)
            if obstacle := self._wait(partial(self._why_not_restarted, process, process.incarnation), REST_S):
                return obstacle
        return ""

    def _grow(self) -> str:
        for process in self._victims:
            process.start()
        return self._wait(self._why_not_grown, REST_S)

    def _why_not_restarted(self, process: Process, incarnation: int) -> str:
        return f"n{process.index} has not restarted" if process.incarnation == incarnation else self._why_not_back()

    def _why_not_back(self) -> str:
        if not self._world.is_connected():
            return "the nodes are not connected again"
        for process, node in self._world.nodes():
            if node.schedule.is_starting or node.membership.fitness.unfit or node.hints.rows:
                return f"n{process.index} still starts, holds hints, or knows of an unfit node"
        return ""

    def _why_not_grown(self) -> str:
        for process, node in self._world.nodes():
            ring = node.cluster.ring
            if ring.stage or ring.is_due or len(ring.holders) < self._world.scenario.nodes:
                return f"for n{process.index}, {len(ring.holders)} nodes hold partitions, at stage {ring.stage}"
        return ""

    # --- Checks.

    def _check_service(self) -> Iterator[str]:
        for probe in self._probes:
            pause_s, request = probe.longest_pause()
            if probe.process not in self._victims and pause_s > FAILOVER_S:
                yield f"not served for {pause_s:.2f} s (bound {FAILOVER_S} s), since {request}"
            probe.is_stopped = True
        if self._world.wait(lambda: "waiting" * any(probe.is_waiting for probe in self._probes), DRAIN_S):
            yield f"a client has no reply {DRAIN_S} s after the load"

    def _check_counters(self) -> Iterator[str]:
        world = self._world
        for database in (0, 1):
            prefix, highest = world.scenario.prefix(database), dict[bytes, int]()
            for request in world.history.requests:
                if request.words[0] == b"INCR" and request.prefix == prefix and request.outcome is Outcome.DONE:
                    assert isinstance(request.reply, int)
                    highest[request.words[1]] = max(highest.get(request.words[1], 0), request.reply)
            if not highest:
                yield f"no INCR has succeeded in database {database}"
            for key, reply in zip(highest, self._ask(database, [[b"GET", key] for key in highest]), strict=True):
                if (int(reply) if isinstance(reply, bytes) else -math.inf) < highest[key]:
                    yield f"INCR {key!r} in database {database} has replied {highest[key]}, but GET replies {reply!r}"


def play_scene(scene: str, options: argparse.Namespace) -> bool:
    """Play a scene or a gray failure, and print the result. Return whether it has passed."""
    began_s = time.process_time()
    sizes = {"seed": options.seed, "nodes": options.nodes, "ring_size": RING_SIZE, "zones": ZONES}
    if scene in SCENES:
        newcomers = options.nodes // 2 * (scene == "growth")
        scenario = gray_scenario("none", newcomers=newcomers, **sizes)
        world = TimedWorld(scenario.configured({"appendfsync": "always"} if scene == "zone" else {}))
        found = list(LargeRun(world, scene, restarts=options.restarts or options.nodes).play())
    else:
        world = TimedWorld(gray_scenario(scene, **sizes))
        found = list(GrayRun(world).play(MortalKeys(world)))
    found += world.trace.problems
    if max(world.longest)[0] > TURN_MAX_S:
        found.insert(0, f"a turn took more than {TURN_MAX_S} s")
    figures = f"{world.schedule.now:.1f} virtual s in {time.process_time() - began_s:.0f} s"
    figures += f", {len(world.history.requests)} requests"
    print(f"{scene} on {options.nodes} nodes: {f'{len(found)} VIOLATIONS' if found else 'ok'}, {figures}")
    turns = [f"turn of {seconds * 1000:.0f} ms: {text}" for seconds, text in sorted(world.longest, reverse=True)]
    print(*[f"    {line}" for line in found[: 2 * LINES_SHOWN] + turns], sep="\n", flush=True)
    return not found


def main(arguments: list[str]) -> int:
    """Play the scenes. The exit code is 1 if any of them failed."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter, allow_abbrev=False
    )
    faults = [fault for fault in PROMISES if fault not in OF_REGIONS]
    parser.add_argument("scenes", nargs="+", choices=[*SCENES, *faults], metavar="SCENE", help="a scene or a fault")
    parser.add_argument("--nodes", type=int, choices=range(6, 65), default=64, metavar="N", help="6 to 64 (default)")
    parser.add_argument("--restarts", type=int, choices=range(1, 65), metavar="N", help="restart only this many nodes")
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="play another order of events")
    options = parser.parse_args(arguments)
    gc.disable()
    failed = 0
    for scene in options.scenes:
        failed += not play_scene(scene, options)
        gc.collect()
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
