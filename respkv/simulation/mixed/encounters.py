"""Counts what happens while a node scans, copies or cleans up, and crashes nodes at those times.

That work takes a small part of a run, so faults at random times would hardly ever hit it.

In most seeds, a node that starts with enough rows serves first and scans its tables afterwards. The simulated disk
gives the startup scan one to four rows at a time, so it lasts up to seconds. A `-LOADING` about uncounted keys fails
the seed unless the node was scanning. At rest, all counts and hash trees must match the records.
"""

from __future__ import annotations

import random
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

import msgspec

from respkv.node.node import Node
from respkv.node.turns import Departures
from respkv.repair.anti_entropy.differences import MEET, ROOTS
from respkv.repair.rebalancing.cleanup import LACKING
from respkv.repair.rebalancing.partition_transfer import ROWS
from respkv.simulation.features import Encounter
from respkv.simulation.history import Request
from respkv.simulation.process import Process
from respkv.simulation.world import World
from respkv.transport import frames

CRASH_RATIOS: Final = {
    Encounter.STARTUP_SCAN_CRASH: 0.03,
    Encounter.SOURCE_CRASH: 0.15,
    Encounter.RECEIVER_CRASH: 0.15,
    Encounter.CLEANUP_CRASH: 0.2,
}
"""The chance of a crash at each step of the work."""
CRASHES_MAX: Final = 2
"""The most crashes of each kind in one run, so that the work ends."""
DOWN_S: Final = (0.02, 0.5)
WATCHED_RPCS: Final = tuple(method.name.encode() for method in (ROWS, LACKING, ROOTS, MEET))

_find_watched_rpc = re.compile(b"|".join(map(re.escape, WATCHED_RPCS))).search
_decode_request = msgspec.msgpack.Decoder(tuple[bytes, bytes]).decode


class Encounters:
    """Looks at each node after each of its turns."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = random.Random(f"aimed crashes {world.scenario.seed}")
        self._crashes: Counter[Encounter] = Counter()
        self._figures: dict[tuple[int, int], dict[Encounter, object]] = {}
        """By index and incarnation: what `_figures_of` returned after the last turn, if the node scanned then."""
        self._startup_scans: defaultdict[int, list[list[float]]] = defaultdict(list)
        """When the scans of each machine began, and when they were last seen."""
        self.aims = False
        """Whether nodes are crashed now."""
        for process in world.processes:
            process.on_turn = partial(self._on_turn, process, process.on_turn)

    def _on_turn(self, process: Process, earlier_hook: Callable[[Departures], None], departures: Departures) -> None:
        earlier_hook(departures)
        assert process.node is not None
        self._watch_startup_scan(process, process.node, departures)
        if process.node.statistics.unloaded_records_total:
            self._world.effects.encounters.add(Encounter.UNLOADING)
        if process.section_faults:
            self._watch_sections(process.node)
        for peer, frame in departures.frames:
            if _find_watched_rpc(frame):
                for kind, _, body in frames.messages(frame):
                    if kind == frames.REQUEST:
                        self._on_rpc(process, self._world.processes[self._world.index_of[peer]], body)

    def _watch_sections(self, node: Node) -> None:
        elements, encounters = node.store.elements, self._world.effects.encounters
        if elements.cache.reads_total:
            encounters.add(Encounter.SECTION_READ)
        if Encounter.COLD_ROOT not in encounters and any(elements.stored.cold_bytes):
            encounters.add(Encounter.COLD_ROOT)
        if elements.dropped_rows.waiting_count() and not elements.dropped_rows.has_work():
            encounters.add(Encounter.PINNED_ROWS)
        if elements.lagging:
            encounters.add(Encounter.LAGGING)

    def note_sections(self) -> None:
        """Count what has happened outside the turns that ended. Call it at the end of a run."""
        for process in self._world.processes:
            if faults := process.section_faults:
                counts = {
                    Encounter.FAILED_READ: faults.failures_count,
                    Encounter.SECTIONS_CRASH: faults.crashes_count,
                    Encounter.SPILL: process.disk.scratch_count,
                }
                self._world.effects.encounters.update(each for each, count in counts.items() if count)

    def _watch_startup_scan(self, process: Process, node: Node, departures: Departures) -> None:
        now, encounters = self._world.schedule.now, self._world.effects.encounters
        before = self._figures.pop((process.index, process.incarnation), None)
        if before is not None:
            self._startup_scans[process.index][-1][1] = now
        if not node.store.residency.unread:
            return
        figures = self._figures[process.index, process.incarnation] = _figures_of(node)
        if before is None:
            self._startup_scans[process.index].append([now, now])
        else:
            encounters.update(each for each in figures if figures[each] != before[each])
        if departures.replies:
            encounters.add(Encounter.STARTUP_SCAN_CLIENT)
        if departures.scans:
            self._perhaps_crash(process, Encounter.STARTUP_SCAN_CRASH)

    def _on_rpc(self, sender: Process, target: Process, body: bytes) -> None:
        name = _decode_request(body)[0].decode()
        if name == ROWS.name:
            self._perhaps_crash(sender, Encounter.RECEIVER_CRASH)
            self._perhaps_crash(target, Encounter.SOURCE_CRASH)
        elif name == LACKING.name:
            self._perhaps_crash(sender, Encounter.CLEANUP_CRASH)
        elif name in {ROOTS.name, MEET.name} and any(
            each.node and each.node.store.residency.unread for each in (sender, target)
        ):
            self._world.effects.encounters.add(Encounter.STARTUP_SCAN_COMPARISON)

    def _perhaps_crash(self, process: Process, crash: Encounter) -> None:
        """The crash follows the present turn, so the work is surely unfinished."""
        is_spared = bool(process.region) and process.region == self._world.scenario.spared
        if self.aims and not is_spared and self._rng.random() < CRASH_RATIOS[crash]:
            self._world.schedule.after(0.0, self._crash, process, process.incarnation, crash)

    def _crash(self, process: Process, incarnation: int, crash: Encounter) -> None:
        world = self._world
        if process.is_running(incarnation) and self._crashes[crash] < CRASHES_MAX:
            self._crashes[crash] += 1
            world.effects.encounters.add(crash)
            world.trace.note(f"n{process.index}: {crash}")
            process.kill(power_lost="power" in world.scenario.faults and self._rng.random() < 0.7)
            world.start_again(process, after_s=self._rng.uniform(*DOWN_S))

    def check_loading(self, requests: Iterable[Request]) -> Iterator[str]:
        """Check that a node which was said to be counting its keys was scanning during the request."""
        for request in requests:
            text = str(request.reply) if isinstance(request.reply, Exception) else ""
            if text.startswith("LOADING") and "count" in text:
                named = {index for node, index in self._world.index_of.items() if node[:8] in text}
                spans = [span for index in named or list(self._startup_scans) for span in self._startup_scans[index]]
                if not any(began <= request.replied and request.invoked <= ended for began, ended in spans):
                    yield f"a node is said to count its keys, but it has counted them: {request}"


def _figures_of(node: Node) -> dict[Encounter, object]:
    """Return figures whose change during a startup scan is an encounter."""
    return {
        Encounter.STARTUP_SCAN_FLUSH: max(node.store.flush_stamps),
        Encounter.STARTUP_SCAN_EXPIRY: node.statistics.expired_keys,
        Encounter.STARTUP_SCAN_RING: node.cluster.ring.epoch,
    }
