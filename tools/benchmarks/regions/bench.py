"""What all rows share: the layout, and fresh clusters.

The default is two regions of three nodes with default settings. A row that fails or misses a goal keeps the logs of its
nodes.

Connections between regions pass a process that delays, counts or holds their bytes (`respkv/cli/forwarder.py`). A round
trip takes 80 ms, give or take 10. A network partition is silent: as in TCP, bytes are sent again after pauses that
double. No packet is lost otherwise, and only a window of 4 MiB for each connection limits the width. Nodes of one
region reach each other directly. All regions share the cores of one machine, so their work shows in each other's
latencies and rates.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

REGIONS = ("eu", "us", "asia", "africa", "oceania")
SETTLING_S = 2.0
"""New nodes compare their data once, and learn how fast the others answer."""


@dataclass(frozen=True, kw_only=True)
class Bench:
    """The options of a run."""

    regions: Sequence[str]
    nodes: int
    """In each region."""
    round_trip_ms: float
    jitter_ms: float
    rounds: int
    scale: float
    """Multiplies durations and counts."""
    baseline: Path | None
    """A checkout of another release."""
    folder: Path
    """Where the clusters keep their data and logs."""

    @property
    def crossing_s(self) -> float:
        """The longest round trip."""
        return (self.round_trip_ms + self.jitter_ms) / 1000

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def rest(self) -> None:
        """Let what is under way arrive."""
        time.sleep(0.5 + 3 * self.crossing_s)

    @contextlib.contextmanager
    def cluster(self, regions: Sequence[str], *directives: str, entry: Sequence[str] = ()) -> Iterator[Cluster]:
        """Run a fresh cluster. Without `regions` it has the size of one, and knows nothing of them."""
        folder, count = Path(tempfile.mkdtemp(dir=self.folder)), self.nodes * max(len(regions), 1)
        with running_cluster(folder, count=count, directives=directives, regions=regions, start=False) as cluster:
            if regions:
                cluster.link.set_delay(round_trip_ms=self.round_trip_ms, jitter_ms=self.jitter_ms)
            for node in cluster.nodes:
                node.entry = entry or node.entry
                node.start()
            wait_until("the cluster is at rest", lambda: is_at_rest(cluster.nodes), every_s=0.2)
            time.sleep(SETTLING_S)
            yield cluster


def is_at_rest(nodes: Sequence[NodeProcess]) -> bool:
    """Return whether these nodes are the members that hold data, all are up, and nothing moves."""
    for node in nodes:
        assert node.is_running, f"{node.name} has ended\n{node.log_tail()}"
        status = node.status()
        present = [each for each in status["nodes"] if each["standing"] != "left"]
        if len(present) != len(nodes) or status["cluster"]["change"] or status["cluster"]["waits"]:
            return False
        if any((each["standing"], each["state"], each["rebuilding"]) != ("member", "up", False) for each in present):
            return False
        if status["cluster"]["agreed"] != f"{len(nodes)}/{len(nodes)}":
            return False
    return True


def total(nodes: Sequence[NodeProcess], field: str) -> int:
    """Return the sum of a field of INFO."""
    return sum(int(node.info()[f"respkv_{field}"]) for node in nodes)
