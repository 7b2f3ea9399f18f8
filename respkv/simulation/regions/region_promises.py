"""What regions promise beyond the checks of `promises`: when a write has reached the others, and local service.

- inside a region: its clients get all that is checked without regions. As after a network partition, a removed element
  may return if the key has expired and another region has written it after that time.
- between regions: the promises of a network partition. Without faults, a write can be read everywhere half a round trip
  later.
- a healthy region: its clients get no error and never wait for the WAN link, whatever happens to that link and to other
  regions.
- the WAN link: it carries no read or write of a quorum, and no region sends on what another has written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from respkv.config.quorums import resolve_quorum
from respkv.repair.anti_entropy.collection_sync import DIVIDE
from respkv.simulation.features import Feature
from respkv.simulation.history import EXPIRING, NEVER, Request
from respkv.simulation.network import Link
from respkv.simulation.scenario import Scenario
from respkv.simulation.workload import ALONE
from respkv.simulation.world import World
from respkv.transport import frames

ORDINARY_ERRORS = ("WRONGTYPE", "NOGROUP", "BUSYGROUP", "TOOMANYSIBLINGS", "OOM")
"""Errors that depend only on what the keys hold."""
HOPS = 10
"""No command needs more messages one after the other, including those of the batch that it waits for."""
COMPARISON_HOPS = 4
"""What a request for ranges of a large collection adds: there and back, and the turns in which both sides hash them."""
LOCAL_KINDS = frozenset(
    (frames.WRITE, frames.FALLBACK_WRITE, frames.READ, frames.FALLBACK_READ, frames.COMPARE, frames.FALLBACK_COMPARE)
)
"""The messages of quorums, which never leave a region."""


def local_s(scenario: Scenario) -> float:
    """Return how long a command may take in a healthy region."""
    sync_s = scenario.sync_s[1] if scenario.directives.get("appendfsync") == "always" else 0.0
    # With either limit, keys leave memory.
    read_s = scenario.read_s[1] if scenario.directives.keys() & {"maxmemory", "max-dead-keys-size"} else 0.0
    return HOPS * (scenario.delay_s[1] + scenario.turn_s[1] + (sync_s + read_s) / 2)


def passage_s(scenario: Scenario) -> float:
    """Return how long after its reply a write has W copies in every region, if nothing fails."""
    return (scenario.round_trip_s + scenario.jitter_s) / 2 + local_s(scenario)


def written_regions(scenario: Scenario, words: str | None = None) -> int:
    """Return how many regions have a write at its reply, by the words of a connection or else by `write-regions`."""
    count = len(set(scenario.regions))
    # A region that comes or goes does not count all the time.
    count -= bool(scenario.moves or scenario.loses_disks)
    return min(resolve_quorum(words or scenario.directives.get("write-regions", "1"), count), count)


def note_spreading(world: World, requests: Iterable[Request]) -> None:
    """Note in the requests what other regions must have of them."""
    scenario = world.scenario
    regions_count = written_regions(scenario)
    keeps_copies = not (scenario.moves or scenario.factors or scenario.loses_power or world.wipes())
    # A write that has missed an expiry is refused, and arrives later.
    expiring = {request.words[1] for request in world.history.requests if request.words[0] in EXPIRING}
    for request in requests:
        is_delayed = scenario.faults or not expiring.isdisjoint(request.words[1:2])
        # A region holds back the writes of others while a long script has their key.
        is_delayed = is_delayed or Feature.LONG_SCRIPTS in scenario.features
        arrived_at = NEVER if is_delayed else request.replied + passage_s(scenario)
        if keeps_copies:
            request.spread_at = request.replied if regions_count == len(set(scenario.regions)) else arrived_at
        elif scenario.newcomers and arrived_at < _first_start(world, scenario.newcomers):
            request.spread_at = arrived_at
        lost_at = min(process.lost_at for process in world.processes)
        is_confirmed = scenario.directives.get("write-regions", "1") != "1"
        request.is_mirrored = is_confirmed or arrived_at < lost_at


def _first_start(world: World, newcomers: int) -> float:
    return min(process.starts[0] for process in world.processes[-newcomers:])


class Comparisons:
    """When replicas of one region have compared ranges of large collections. Commands on such a key wait for that."""

    def __init__(self, world: World) -> None:
        self._schedule = world.schedule
        self._requests: list[tuple[str, float]] = []
        if world.scenario.regions:
            world.network.on_near_frame = self._on_frame

    def _on_frame(self, link: Link, frame: bytes) -> None:
        for kind, _, body in frames.messages(frame):
            if kind == frames.REQUEST and msgspec.msgpack.decode(body)[0] == DIVIDE.name.encode():
                self._requests.append((link.source.region, self._schedule.now))

    def count(self, region: str, *, start: float, end: float) -> int:
        return sum(where == region and start <= when <= end for where, when in self._requests)


def _is_ordinary_error(request: Request) -> bool:
    text = str(request.reply)
    lacks_memory = request.is_prolonged and "a copy of its collections does not fit in maxmemory" in text
    return lacks_memory or text.startswith(ORDINARY_ERRORS)


def check_local_service(world: World, comparisons: Comparisons) -> Iterator[str]:
    """Check that the clients of a healthy region get no error, and never wait for another region."""
    scenario = world.scenario
    if scenario.directives.get("write-regions", "1") != "1" or scenario.factors:
        return
    for request in world.history.requests:
        if not scenario.within(request.region).is_healthy or request.words[0] in ALONE:
            continue
        begun = max(request.invoked, request.expected_after)
        if world.scripts_between(begun - local_s(scenario), request.replied):
            continue  # It may have waited for a long script, or got -BUSY from it.
        if isinstance(request.reply, Exception) and not _is_ordinary_error(request):
            yield f"an error in the healthy region {request.region}: {request}"
        waited_s = request.replied - begun
        allowed_s = local_s(scenario) * (1 + len(request.transaction or ()))
        rounds = comparisons.count(request.region, start=begun, end=request.replied)
        allowed_s += rounds * local_s(scenario) * COMPARISON_HOPS / HOPS
        # A command that needs the switch to a newer format waits for all regions, and holds up those behind it.
        is_switching = begun <= world.processes[request.node].switched_at <= request.replied
        if allowed_s < waited_s < NEVER and not request.is_queued and not is_switching:
            took = f"{waited_s * 1000:.0f} ms (bound {allowed_s * 1000:.0f} ms)"
            yield f"a command took {took} in the healthy region {request.region}: {request}"
