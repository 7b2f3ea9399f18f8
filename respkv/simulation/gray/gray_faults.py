"""Gray failures: faults of one node that its peers cannot see as a closed socket, or that leave it half alive.

- one connection: it is black-holed until it is dialled again or permanently, or it is refused.
- the network: the cluster port drops or refuses, the node cannot dial, 30 % of its packets are lost, or a pair, the
  node or its region is partitioned, or the node loses the other regions. A lost packet stalls its connection for 0.2 s,
  and each further loss doubles that.
- the process: it dies, hangs, pauses for 0.3 to 1.5 s, runs a tenth of the time, flaps (also around the end of its
  probation), or has a long turn with or without heartbeats.
- single messages: the commands of a linearizable database arrive late, or their replies are lost.
- the disk: a sync of the log stalls, reads hang, or each read takes up to two seconds.
- the clock: it jumps by an hour or two days, on one node or on all.

A quarter of the mixed seeds, and three in ten of the linearizable and regional seeds with faults, draw these faults
too, except for the jumps of clocks and the faults of reads.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final

from respkv.node.membership.probation import PROBATION_MIN_S
from respkv.simulation.gray.late_commands import LateCommands
from respkv.simulation.network import Pairs
from respkv.simulation.process import Process
from respkv.simulation.world import World

LOSS_RATIO: Final = 0.3
PAUSE_S: Final = (0.3, 1.5)
SLOW_READ_S: Final = (0.2, 2.0)
HOUR_MS: Final = 3_600_000
JUMPS_MS: Final = (HOUR_MS, HOUR_MS, 48 * HOUR_MS)


class GrayFault:
    """One fault of the node `victim`. Each public method but `begin` and `heal` is a kind of fault."""

    def __init__(self, world: World, rng: random.Random, *, victim: Process, peer: Process, seconds: float) -> None:
        """`peer` is the other end, if only one link fails. The caller calls `heal` after at most `seconds`."""
        self._world = world
        self._rng = rng
        self._victim = victim
        self._seconds = seconds
        self._inward, self._outward = (peer.index, victim.index), (victim.index, peer.index)
        others = [each.index for each in world.processes if each is not victim]
        self._all_inward = [(other, victim.index) for other in others]
        self._all_outward = [(victim.index, other) for other in others]
        self._healings: list[Callable[[], object]] = []
        self._is_healed = False

    def begin(self, kind: str) -> None:
        """`kind` is the name of a method, with hyphens."""
        self._world.trace.note(f"{kind} of n{self._victim.index}, with the peer n{self._inward[0]}")
        getattr(self, kind.replace("-", "_"))()

    def heal(self) -> None:
        self._world.trace.note(f"the fault of n{self._victim.index} ends")
        self._is_healed = True
        while self._healings:
            self._healings.pop()()

    def none(self) -> None:
        """Nothing fails."""

    # --- The process and its machine.

    def crash(self) -> None:
        """The process is killed, and the kernel closes its sockets."""
        self._victim.kill()
        self._healings.append(self._victim.start)

    def silent_death(self) -> None:
        self._victim.kill(power_lost=True)
        self._healings.append(self._victim.start)

    def hang(self) -> None:
        self._cycle(lambda: (self._seconds, self._seconds))

    def flapping(self) -> None:
        """It hangs for 4 s and runs for 1 s."""
        self._cycle(lambda: (4.0, 1.0))

    def relapses(self) -> None:
        """It hangs again just before or after the end of its probation, which begins when the complaints end."""
        self._cycle(lambda: (1.2, PROBATION_MIN_S + self._rng.uniform(0.5, 1.7)))

    def pauses(self) -> None:
        """It pauses for about as long as its peers wait for an answer."""
        self._cycle(lambda: (self._rng.uniform(*PAUSE_S), self._rng.uniform(0.1, 1.5)))

    def crawling(self) -> None:
        """It runs for 50 of every 500 ms."""
        self._cycle(lambda: (0.45, 0.05))

    def stuttering(self) -> None:
        """It runs for 10 of every 100 ms."""
        self._cycle(lambda: (0.09, 0.01))

    def _cycle(self, draw: Callable[[], tuple[float, float]]) -> None:
        """`draw` returns for how long the process is stopped, and for how long it runs afterwards."""
        victim, incarnation = self._victim, self._victim.incarnation

        def stop() -> None:
            if not self._is_healed and victim.is_running(incarnation):
                stopped_s, running_s = draw()
                victim.stop(stopped_s)
                self._world.schedule.after(stopped_s + running_s, stop)

        stop()
        self._healings.append(victim.go_on)

    def long_turn(self) -> None:
        self._work(sends_busy=True)

    def mute_turn(self) -> None:
        """A long turn without heartbeats, as inside one call of a library."""
        self._work(sends_busy=False)

    def _work(self, *, sends_busy: bool) -> None:
        self._victim.work(self._seconds, sends_busy=sends_busy)
        self._healings.append(self._victim.end_work)

    def stalled_sync(self) -> None:
        disk = self._victim.disk
        disk.stalls_syncs = True
        self._healings.append(disk.resume_syncs)

    def hung_disk(self) -> None:
        """No load finishes, and in most seeds no sync either."""
        disk = self._victim.disk
        disk.stall_loads()
        self._healings.append(disk.resume_loads)
        if self._rng.random() < 0.7:
            self.stalled_sync()

    def slow_reads(self) -> None:
        disk = self._victim.disk
        self._healings.append(partial(setattr, disk, "read_s", disk.read_s))
        disk.read_s = SLOW_READ_S

    # --- Connections.

    def dead_link_in(self) -> None:
        """The connection from the peer is black-holed until the peer dials again."""
        self._black_hole(self._inward)

    def dead_link_out(self) -> None:
        self._black_hole(self._outward)

    def _black_hole(self, pair: tuple[int, int]) -> None:
        self._world.network.black_hole(pair)
        self._healings.append(partial(self._world.network.end_black_hole, pair))

    def blocked_link_in(self) -> None:
        """The connection from the peer is black-holed, and so are new ones."""
        self._block([self._inward], refuses=False)

    def blocked_link_out(self) -> None:
        self._block([self._outward], refuses=False)

    def refused_link(self) -> None:
        """The connection from the peer is reset, and new ones are refused."""
        self._block([self._inward], refuses=True)

    def dropping_port(self) -> None:
        self._block(self._all_inward, refuses=False)

    def refusing_port(self) -> None:
        self._block(self._all_inward, refuses=True)

    def no_dialling(self) -> None:
        self._block(self._all_outward, refuses=self._rng.random() < 0.5)

    def _block(self, pairs: Pairs, *, refuses: bool) -> None:
        self._world.network.block(pairs, refuses=refuses)
        self._healings.append(partial(self._world.network.unblock, pairs, refuses=refuses))

    def split_pair(self) -> None:
        self._cut([self._inward, self._outward])

    def isolation(self) -> None:
        self._cut(self._all_inward + self._all_outward)

    def split_regions(self) -> None:
        """The victim's region is cut off from the others, in one direction or both."""
        pairs, region = self._world.network.wide_pairs, self._victim.region
        there, back = pairs(source=region), pairs(target=region)
        self._cut(self._rng.choice((there + back, there, back)))

    def lost_regions(self) -> None:
        """Only the victim is cut off from the other regions, in one direction or both."""
        far = {each.index for each in self._world.processes if each.region != self._victim.region}
        there = [pair for pair in self._all_outward if pair[1] in far]
        back = [pair for pair in self._all_inward if pair[0] in far]
        self._cut(self._rng.choice((there + back, there, back)))

    def _cut(self, pairs: Pairs) -> None:
        breaks = self._rng.random() < 0.5
        self._world.network.cut(pairs, breaks=breaks)
        self._healings.append(partial(self._world.network.mend, pairs, breaks=breaks))

    def packet_loss(self) -> None:
        loss = self._world.network.loss
        for pair in self._all_inward + self._all_outward:
            loss[pair] = LOSS_RATIO
            self._healings.append(partial(loss.pop, pair, None))

    # --- Single messages.

    def late_commands(self) -> None:
        self._healings.append(LateCommands(self._world.network, self._victim, loses_replies=False).end)

    def lost_replies(self) -> None:
        self._healings.append(LateCommands(self._world.network, self._victim, loses_replies=True).end)

    # --- Clocks.

    def clock_ahead(self) -> None:
        self._jump(self._victim, self._rng.choice(JUMPS_MS))

    def clock_behind(self) -> None:
        self._jump(self._victim, -self._rng.choice(JUMPS_MS))

    def _jump(self, process: Process, milliseconds: int) -> None:
        process.clock.offset_ms += milliseconds
        self._healings.append(lambda: setattr(process.clock, "offset_ms", process.clock.offset_ms - milliseconds))

    def all_clocks(self) -> None:
        """An operator sets all clocks ahead, and they stay so."""
        milliseconds = self._rng.choice(JUMPS_MS)
        for process in self._world.processes:
            process.clock.offset_ms += milliseconds
