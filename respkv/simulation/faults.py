"""The faults of a run, and how they are healed. Each method of `Faults` that a scenario may name causes one of them."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable

from respkv.simulation.features import Feature
from respkv.simulation.gray.gray_faults import GrayFault
from respkv.simulation.network import Pairs
from respkv.simulation.process import Process
from respkv.simulation.scenario import JUMP_MS
from respkv.simulation.world import World

AWAY_S = (9.0, 15.0)
AWAY_TOGETHER_S = 3.0
PAUSES = 9
LEADER_RATIO = 0.6
"""How often a fault of one process is aimed at the leader of the linearizable database."""
FREE_BYTES = 1 << 40
GRAY_S = (1.0, 8.0)
GRAY_OF_A_NODE = ("pauses", "flapping", "crawling", "stuttering", "long-turn", "mute-turn", "stalled-sync")
GRAY_OF_LINKS = (
    *("dead-link-in", "dead-link-out", "blocked-link-in", "blocked-link-out", "refused-link", "dropping-port"),
    *("refusing-port", "no-dialling", "packet-loss", "packet-loss"),
)
GRAY_OF_SERIES = ("late-commands", "lost-replies") * 4


class Faults:
    """Causes random faults during the load, and heals them at the end."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self._world = world
        self._rng = rng
        spared = world.scenario.spared
        self._exposed = [process for process in world.processes if not spared or process.region != spared]
        """The machines that may fail."""
        self._healings: list[Callable[[], None]] = []
        """The actions that will heal the current faults."""
        self._is_over = False

    def start(self) -> None:
        if self._world.scenario.random_faults:
            self._pause()
            self._aim_at_bulk_work()
        if paging := self._world.scenario.paging:
            self._arm_sections(is_armed=True)
            self._world.schedule.after(paging.switch_s, self._want_pages)

    def _aim_at_bulk_work(self) -> None:
        """Draw the faults that random times would hardly ever hit: during a join, and right after a purge."""
        scenario = self._world.scenario
        rng = random.Random(f"bulk work {scenario.seed}")
        newcomers = self._world.processes[len(self._world.processes) - scenario.newcomers :]
        for process in self._exposed:
            if "slow-disk" in scenario.random_faults and process in newcomers and rng.random() < 0.7:
                self._world.trace.note(f"the disk of n{process.index} is slow")
                process.disk.slowness = rng.choice((10.0, 50.0))
                self._healings.append(functools.partial(setattr, process.disk, "slowness", 1.0))
            if "kill" in scenario.random_faults and rng.random() < 0.3:
                process.disk.after_deleting_flushed = functools.partial(self._kill_after_purge, process, rng)

    def _kill_after_purge(self, process: Process, rng: random.Random) -> None:
        """Kill a process once, before its deletions are durable."""

        def kill() -> None:
            if not self._is_over and process.node is not None:
                process.kill(power_lost="power" in self._world.scenario.random_faults and rng.random() < 0.5)
                self._heal_after(rng.uniform(0.05, 2.0), process.start)

        process.disk.after_deleting_flushed = lambda: None
        self._world.schedule.after(rng.uniform(0.0, 0.05), kill)

    def _arm_sections(self, *, is_armed: bool) -> None:
        for process in self._exposed:
            if process.section_faults:
                process.section_faults.is_armed = is_armed

    def _want_pages(self) -> None:
        for process in self._world.processes:
            if process.section_faults:
                process.section_faults.wants_pages = True

    def end(self) -> None:
        """Heal all faults and cause no more."""
        self._is_over = True
        self._arm_sections(is_armed=False)
        for heal in list(self._healings):
            heal()
        for process in self._world.processes:
            process.go_on()
        self._world.mend_clocks()

    def _pause(self) -> None:
        pause_s = self._rng.expovariate(1.0 / self._world.scenario.fault_pause_s)
        self._world.schedule.after(pause_s, self._happen)

    def _happen(self) -> None:
        if not self._is_over:
            self.cause_one()
            self._pause()

    def cause_one(self) -> None:
        if not self._is_over:
            kind = self._rng.choice(self._world.scenario.random_faults)
            getattr(self, kind.replace("-", "_"))()

    def harm(self, process: Process | None) -> bool:
        """Kill a process or cut it off, if the scenario has such faults. Returns whether that has happened."""
        world, rng = self._world, self._rng
        kinds = [kind for kind in world.scenario.random_faults if kind in {"kill", "cut", "isolate"}]
        if self._is_over or not kinds or process is None or process not in self._living():
            return False
        if rng.choice(kinds) == "kill":
            process.kill()
            self._heal_after(rng.choice((0.05, 0.5, 2.0)), process.start)
        else:
            there = [(process.index, other.index) for other in world.processes if other is not process]
            self._cut(there + [(other, one) for one, other in there], breaks=rng.random() < 0.8)
        return True

    def _heal_after(self, seconds: float, healing: Callable[[], None]) -> None:
        def heal() -> None:
            if heal in self._healings:
                self._healings.remove(heal)
                healing()

        self._healings.append(heal)
        self._world.schedule.after(seconds * self._world.scenario.fault_length_ratio, heal)

    def _living(self) -> list[Process]:
        return [process for process in self._exposed if process.node is not None]

    def _victims(self) -> list[Process]:
        """Return a random process that runs, or nothing if all nodes are down."""
        living = self._living()
        return [self._one_of(living)] if living else []

    def _one_of(self, living: list[Process]) -> Process:
        if self._world.scenario.linearizable is not None and self._rng.random() < LEADER_RATIO:
            living = [each for each in living if each.node and each.node.linearizable.leaderships.led()] or living
        return self._rng.choice(living)

    # --- Processes and machines.

    def kill(self, *, power_lost: bool = False) -> None:
        """A process is killed (SIGKILL) and restarted."""
        living = self._living()
        if not living:
            return
        # Sometimes all nodes die at once, as when a rack fails.
        victims = living if self._rng.random() < 0.1 else [self._one_of(living)]
        for process in victims:
            process.kill(power_lost=power_lost)
            self._heal_after(self._rng.choice((0.05, 0.5, 2.0, 6.0)) * self._rng.uniform(0.5, 1.5), process.start)

    def power(self) -> None:
        """A machine loses its power and gets it back."""
        self.kill(power_lost=True)

    def wipe(self) -> None:
        """A process is killed and its directory is deleted.

        The other replicas have what one node loses, but copying it back takes time. Copies that fallbacks held and
        hints are not copied back, so with a sloppy quorum only one directory is deleted. The only voter keeps its own:
        that would need `respkv recover`.
        """
        world = self._world
        may_again = world.scenario.is_strict and "power" not in world.scenario.faults and world.is_whole()
        if world.scenario.linearizable is not None:
            if may_again or not world.wipes() or not world.scenario.clients:
                self._lose_data(wiped=True)
        elif may_again or not world.wipes():
            for process in self._victims():
                process.kill(wiped=all(node.cluster.ring.voters != {process.me} for _, node in world.nodes()))
                self._heal_after(self._rng.uniform(0.05, 3.0), process.start)

    def damage(self) -> None:
        """A process is killed, and half of its log is unreadable."""
        self._lose_data(damaged=True)

    def empty(self) -> None:
        """A process is killed, and loses its log and tables. It keeps its id, and is rebuilt."""
        self._lose_data(emptied=True)

    def _lose_data(self, **how: bool) -> None:
        """Take the data of as many nodes as a linearizable database and the voters of the ring can lose."""
        world = self._world
        if not world.is_whole() or any(node.cluster.ring.is_due for _, node in world.nodes()):
            return
        if world.scenario.regions and world.scenario.linearizable is None:
            # Another region has a copy.
            for process in self._victims():
                process.kill(**how)
                self._heal_after(self._rng.uniform(0.05, 3.0), process.start)
            return
        count = min(quorum.n for quorum in world.scenario.all_quorums)
        count = (min(count, *(len(node.cluster.ring.voters) for _, node in world.nodes())) - 1) // 2
        for _ in range(count if not world.scenario.clients else min(count, 1)):
            process = self._one_of(self._living())
            process.kill(**how)
            self._heal_after(self._rng.uniform(0.05, 3.0), process.start)

    def away(self) -> None:
        """A process is down for longer than `max-downtime`, so that the others remove tombstones without it."""
        living = self._living()
        if len(living) == len(self._world.processes):
            process = self._rng.choice(living)
            process.kill()
            self._heal_after(self._rng.uniform(*AWAY_S), process.start)

    def term(self) -> None:
        """A process is terminated (SIGTERM) and restarted."""
        for process in self._victims():
            process.terminate(restart_after_s=self._rng.uniform(0.05, 2.0))

    def stop(self) -> None:
        """A process is paused (SIGSTOP)."""
        for process in self._victims():
            seconds = self._rng.choice((0.1, 0.5, 2.0, 5.0)) * self._rng.uniform(0.5, 1.5)
            process.stop(seconds * self._world.scenario.fault_length_ratio)

    def returns(self) -> None:
        """Pause the other replicas in turn, so that two that lack the same hinted writes are the first to answer."""
        living, rng = self._living(), self._rng
        if len(living) < len(self._world.processes):
            return
        rng.shuffle(living)
        unreachable, others = living[:2], living[2:]
        for process in unreachable:
            process.kill()
            self._heal_after(AWAY_TOGETHER_S, process.start)
        for number in range(PAUSES):
            self._world.schedule.after(AWAY_TOGETHER_S + 0.3 * number, others[number % len(others)].stop, 0.25)

    def flap(self) -> None:
        for process in self._victims():
            self._flap_until(process, process.incarnation, self._world.schedule.now + self._rng.uniform(1.0, 12.0))

    def _flap_until(self, process: Process, incarnation: int, end: float) -> None:
        schedule, rng = self._world.schedule, self._rng
        if self._is_over or schedule.now >= end or not process.is_running(incarnation):
            return
        seconds = rng.choice((0.05, 0.3, 1.0, 3.0)) * rng.uniform(0.5, 1.7)
        process.stop(seconds)
        schedule.after(
            seconds + rng.choice((0.02, 0.2, 1.0)) * rng.uniform(0.5, 1.5), self._flap_until, process, incarnation, end
        )

    def gray(self) -> None:
        """One of the gray failures. It often lasts long enough for a verdict, even where other faults are short."""
        world, rng = self._world, self._rng
        for victim in self._victims():
            others = [process for process in world.processes if process is not victim]
            ratio = world.scenario.fault_length_ratio
            seconds = max(rng.uniform(*GRAY_S) * ratio, rng.uniform(0.3, 1.5))
            fault = GrayFault(world, rng, victim=victim, peer=rng.choice(others or [victim]), seconds=seconds)
            of_links = GRAY_OF_LINKS + GRAY_OF_SERIES * (world.scenario.linearizable is not None)
            fault.begin(rng.choice(GRAY_OF_A_NODE + of_links * bool(others)))
            for tenths in range(0, int(10 * seconds), 5):
                world.schedule.after(tenths / 10, self._note_gray)
            self._heal_after(seconds / ratio, fault.heal)

    def _note_gray(self) -> None:
        if not self._is_over:
            self._world.effects.note(Feature.GRAY, self._world.schedule.now)

    def clock(self) -> None:
        """A wall clock jumps."""
        process = self._rng.choice(self._world.processes)
        skew_ms = max(self._world.scenario.skew_ms, JUMP_MS)
        process.clock.put(self._rng.uniform(-skew_ms, skew_ms), now=self._world.schedule.now)
        self._world.trace.note(f"the clock of n{process.index} jumps to {process.clock.offset_ms:+.0f} ms")

    # --- Disks.

    def full(self) -> None:
        for process in self._victims():
            process.press(free_bytes=0)
            self._world.trace.note(f"the disk of n{process.index} is full")
            self._heal_after(self._rng.uniform(0.2, 4.0), functools.partial(process.press, free_bytes=FREE_BYTES))

    def slow_disk(self) -> None:
        """Syncs and reads of one node take much longer."""
        process = self._rng.choice(self._exposed)
        self._world.trace.note(f"the disk of n{process.index} is slow")
        process.disk.slowness = self._rng.choice((10.0, 50.0))
        self._heal_after(self._rng.uniform(0.5, 5.0), lambda: setattr(process.disk, "slowness", 1.0))

    # --- The network.

    def cut(self) -> None:
        """One node, several nodes or one direction between two nodes is cut off."""
        self._cut(self._sides(), breaks=self._rng.random() < 0.5)

    def isolate(self) -> None:
        """One node, most often a leader, is cut off from all others or from all but one."""
        rng = self._rng
        for process in self._victims():
            others = [other.index for other in self._world.processes if other is not process]
            others = rng.sample(others, max(1, len(others) - (rng.random() < 0.3)))
            there, back = [(process.index, other) for other in others], [(other, process.index) for other in others]
            self._cut(rng.choice((there + back, there + back, there, back)), breaks=rng.random() < 0.8)

    def _cut(self, pairs: Pairs, *, breaks: bool) -> None:
        world, rng = self._world, self._rng
        pairs = self._unspared(pairs)
        seconds = rng.choice((0.2, 1.0, 5.0)) * rng.uniform(0.5, 1.5)
        world.trace.note(f"cut {'(breaking links)' if breaks else '(stalling)'} for {seconds:.2f} s: {pairs}")
        world.network.cut(pairs, breaks=breaks)

        def mend() -> None:
            world.trace.note(f"mended: {pairs}")
            world.network.mend(pairs, breaks=breaks)

        self._heal_after(seconds, mend)

    def _unspared(self, pairs: Pairs) -> Pairs:
        exposed = {process.index for process in self._exposed}
        return [pair for pair in pairs if not exposed.isdisjoint(pair)]

    def _sides(self) -> Pairs:
        rng = self._rng
        names = list(range(len(self._world.processes)))
        rng.shuffle(names)
        kind = rng.random()
        if kind < 0.2:
            return [(names[0], names[1])]
        left = names[:1] if kind < 0.5 else names[: rng.randint(1, len(names) - 1)]
        right = names[len(left) :]
        if kind > 0.9:
            # Leave out one node, which then still reaches both sides.
            right = right[1:] or right
        there = [(a, b) for a in left for b in right]
        return there + [(b, a) for a, b in there]

    def reset(self) -> None:
        """The connection from one node to another is reset."""
        living = [process for process, _ in self._world.nodes()]
        if len(living) < 2:
            return
        source, target = self._rng.sample(living, 2)
        if self._unspared([(source.index, target.index)]):
            self._world.trace.note(f"the link n{source.index} -> n{target.index} is reset")
            self._world.network.reset(source, target)

    def slow_link(self) -> None:
        """Messages between two nodes take much longer."""
        a, b = self._rng.sample(range(len(self._world.processes)), 2)
        pairs = [(a, b)] if self._rng.random() < 0.5 else [(a, b), (b, a)]
        self._slow_down(self._unspared(pairs), factors=(20.0, 100.0, 1000.0))

    def _slow_down(self, pairs: Pairs, *, factors: tuple[float, ...]) -> None:
        world, rng = self._world, self._rng
        slowness = world.network.slowness
        world.trace.note(f"slow: {pairs}")
        for pair in pairs:
            slowness[pair] = rng.choice(factors)

        def mend() -> None:
            for pair in pairs:
                slowness.pop(pair, None)

        self._heal_after(rng.uniform(0.5, 5.0), mend)

    # --- Regions.

    def wide_cut(self) -> None:
        """A region is cut off from another one or from all, in one direction or both."""
        self._cut(self._wide_pairs(), breaks=self._rng.random() < 0.6)

    def stall(self, *, source: str, target: str) -> None:
        """What one region sends to another is held up. For programs that aim a fault."""
        if not self._is_over:
            self._cut(self._world.network.wide_pairs(source=source, target=target), breaks=False)

    def wide_jam(self) -> None:
        """Messages between regions take longer, on each link by another factor."""
        self._slow_down(self._wide_pairs(), factors=(1.5, 3.0, 10.0))

    def _wide_pairs(self) -> Pairs:
        rng, pairs = self._rng, self._world.network.wide_pairs
        one, other = rng.sample(sorted(set(self._world.scenario.regions)), 2)
        far = rng.choice((other, None))
        there, back = pairs(source=one, target=far), pairs(source=far, target=one)
        return rng.choice((there + back, there + back, there, back))

    def outage(self) -> None:
        """All nodes of a region die at once, and return one by one."""
        rng = self._rng
        region = rng.choice(self._exposed).region
        power_lost = "power" in self._world.scenario.faults
        seconds = rng.choice((0.5, 2.0, 6.0))
        for process in self._living():
            if process.region == region:
                process.kill(power_lost=power_lost)
                self._heal_after(seconds * rng.uniform(0.5, 1.5), process.start)
