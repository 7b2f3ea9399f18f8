"""Finds what has happened to the cluster, by comparing each sample with the one before. Pure."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from typing import Final, Literal

import msgspec

from respkv.cli.console.history import Readings, separated
from respkv.cli.node_lists import ALIKE_LINES_MAX, show_names
from respkv.commands.cluster.reports import Cluster, Node, Status

EVENTS_MAX: Final = 100

Kind = Literal["fault", "recovery", "change"]
Finding = tuple[Kind, str]
STANDINGS: Final = {"joining": "is joining", "leaving": "is leaving", "left": "has left", "member": "is a member"}
PLURALS: Final = {
    "is a member": "are members",
    "is no member": "are no members",
    "is": "are",
    "has": "have",
    "runs": "run",
    "stores": "store",
}
"""How the events of a node go on after its name, and the same for several nodes. The first match counts."""


class Event(msgspec.Struct, frozen=True):
    """Something that the console has noticed or done."""

    time: float
    kind: Kind
    text: str


class Events:
    """The last events, oldest first."""

    def __init__(self) -> None:
        self.recent: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._status: Status | None = None
        self._is_answering = True
        self._actors: dict[str, str] = {}
        """The run of each node that has not been down since it last answered."""
        self._unheard: set[tuple[str, str]] = set()
        self._cuts: set[tuple[str, str]] = set()
        """The pairs that were reported. They stay while one of the two does not answer."""

    def add(self, now: float, kind: Kind, text: str) -> None:
        self.recent.append(Event(now, kind, text))

    def compare(self, now: float, status: Status | None, readings: Readings) -> None:
        """Add what differs from the last sample. `status` is None if no node answers."""
        before, was_answering, self._is_answering = self._status, self._is_answering, status is not None
        if status is None:
            if was_answering:
                self.add(now, "fault", "No node answers")
            return
        self._status = status
        found: list[Finding] = [] if was_answering else [("recovery", "The cluster answers again")]
        if before is not None:
            found += [*_folded(_of_members(before, status)), *_of_cluster(before.cluster, status.cluster)]
        for kind, text in (*found, *_folded(self._restarts(status, readings)), *self._of_network(status, readings)):
            self.add(now, kind, text)

    def _restarts(self, status: Status, readings: Readings) -> list[Finding]:
        """Find the nodes that were back before the others considered them down."""
        before = self._actors
        self._actors = {
            node.id: readings[node.id].info.get("respkv_actor", "") if node.id in readings else before[node.id]
            for node in status.nodes
            if node.state != "down" and (node.id in readings or node.id in before)
        }
        return [
            ("fault", f"{node.name} has restarted")
            for node in status.nodes
            if node.id in before and self._actors.get(node.id, before[node.id]) != before[node.id]
        ]

    def _of_network(self, status: Status, readings: Readings) -> list[Finding]:
        """Find cuts. A cut between regions is one event, however many nodes they have."""
        nodes = {node.id: node for node in status.nodes}

        def sides(pairs: set[tuple[str, str]]) -> set[str]:
            return {_sides(nodes[one], nodes[other]) for one, other in pairs if one in nodes and other in nodes}

        # A node that has just started is not heard for a moment, so a cut must be in two samples.
        earlier, self._unheard = self._unheard, set(separated(readings))
        lasting = {pair for pair in self._cuts if not readings.keys() >= set(pair) and nodes.keys() >= set(pair)}
        before = sides(self._cuts)
        self._cuts = (self._unheard & (earlier | self._cuts)) | lasting
        after = sides(self._cuts)
        found: list[Finding] = [("fault", f"{each} cannot reach each other") for each in _few(after - before)]
        return found + [("recovery", f"{each} reach each other again") for each in _few(before - after)]


def _few(pairs: set[str]) -> list[str]:
    return sorted(pairs) if len(pairs) <= ALIKE_LINES_MAX else [f"{len(pairs)} pairs of nodes"]


def _folded(findings: Iterable[Finding]) -> list[Finding]:
    """Make one event of what has happened to many nodes, so that it does not push the earlier events out.

    Each text is the name of a node, what has happened, and perhaps a colon and a reason.
    """
    alike: defaultdict[Finding, dict[str, str]] = defaultdict(dict)
    for kind, text in findings:
        name, _, said = text.partition(" ")
        alike[kind, said.partition(":")[0]][name] = text
    folded: list[Finding] = []
    for (kind, said), texts in alike.items():
        if len(texts) <= ALIKE_LINES_MAX:
            folded += [(kind, text) for text in texts.values()]
        else:
            plural = next((said.replace(one, many, 1) for one, many in PLURALS.items() if said.startswith(one)), said)
            folded.append((kind, f"{len(texts)} nodes {plural}: {show_names(texts)}"))
    return folded


def _sides(one: Node, other: Node) -> str:
    names = (one.name, other.name) if one.region == other.region else (one.region, other.region)
    return " and ".join(sorted(names))


def _of_members(before: Status, after: Status) -> Iterator[Finding]:
    earlier = {node.id: node for node in before.nodes}
    for node in after.nodes:
        if node.id in earlier:
            yield from _of_node(earlier.pop(node.id), node)
        else:
            yield "change", f"{node.name} {STANDINGS.get(node.standing, node.standing)}"
    for node in earlier.values():
        yield "change", f"{node.name} is no member any more"


def _of_node(before: Node, after: Node) -> Iterator[Finding]:
    """A node that is suspected for a moment makes no event."""
    name, is_down = after.name, after.state == "down"
    if before.standing != after.standing:
        yield "change", f"{name} {STANDINGS.get(after.standing, after.standing)}"
    if after.has_left:
        return
    if is_down != (before.state == "down"):
        yield ("fault", f"{name} is down") if is_down else ("recovery", f"{name} is up")
    if is_down:
        return
    if before.release and after.release and before.release != after.release:
        yield "change", f"{name} runs release {after.release}"
    if before.rebuilding != after.rebuilding and after.standing == "member":
        yield ("fault", f"{name} is rebuilding") if after.rebuilding else ("recovery", f"{name} is rebuilt")
    if after.unfit and after.problem and not before.unfit:
        yield "fault", f"{name} is unfit to lead: {after.problem.text}"
    elif before.unfit and not after.unfit:
        yield "recovery", f"{name} is fit to lead again"
    if after.refuses_writes and not before.refuses_writes:
        yield "fault", f"{name} stores no writes: {after.refuses_writes}"
    elif before.refuses_writes and not after.refuses_writes:
        yield "recovery", f"{name} stores writes again"


def _of_cluster(before: Cluster, after: Cluster) -> Iterator[Finding]:
    quorums = [f"N={each.n} R={each.r} W={each.w} sloppy={each.sloppy}" for each in (before, after)]
    # Regions can have different quorums, and another one is asked when a whole region is down.
    if quorums[0] != quorums[1] and before.region == after.region:
        yield "change", f"The quorums are {quorums[1]}"
    if after.epoch > before.epoch:
        yield "change", f"The ring has epoch {after.epoch}"
    if after.format > before.format:
        yield "change", f"The cluster uses format {after.format}"
