"""The scenes of `--backlog`: one key of twenty times `maxmemory` is filled, repaired, moved, saved and drained.

The node that is harmed is always the leader of the key. No request is in flight when it is killed, because nobody could
know whether such a request has taken a job. So every job has to come exactly once.

Each type of key gets a new cluster of three nodes (N=3, R=W=2), and these scenes:

- `fill`: The producer adds all jobs.
- `absence`: The leader of the key is killed. A twentieth as many jobs are added, and as many are taken. Then the node
  starts again, and catches up.
- `join`: The leader is killed again, and a new node replaces it.
- `backup`: `respkv backup` saves the key.
- `restore`: After `FLUSHALL`, `respkv restore` loads the file.
- `drain`: A worker at each node takes jobs until none is left.

While a node catches up or joins, a producer and a worker each handle up to 200 jobs a second. Each reply must hold
consecutive jobs, all later than those that any worker had got before. The run also fails if a request gets an error, or
if a node, its child or the command exceeds the memory bound. `respkv-TYPE-*/progress.txt` in the temporary directory
follows what `status` shows.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from tools.benchmarks.backups import measure_command
from tools.benchmarks.rows import Figure, Figures
from tools.benchmarks.size.jobs import KEY, KINDS, Jobs, misdelivered
from tools.benchmarks.size.keys import REPLY_S, described
from tools.benchmarks.size.processes import (
    MB,
    STEP_S_MAX,
    Setup,
    allowed_mb,
    forget_peak,
    is_ready,
    peak_mb,
    respkv_cluster,
    rows_count,
)
from tools.benchmarks.size.scenes import COPIES, LOOK_S, shows_settled
from tools.cluster.harness import Cluster, NodeProcess, wait_until

MEMORY_RATIO = 20
MISSED_SHARE = 20
"""While a node is away, this part of the jobs is added, and as many are taken."""


class Backlog:
    """The cluster and its jobs. The scenes return the figures that only they have."""

    def __init__(self, cluster: Cluster, jobs: Jobs, *, count: int, folder: Path) -> None:
        self._cluster = cluster
        self._jobs = jobs
        self._count = count
        self._file = folder / "backup" / "backlog.rdb"
        self._trace = folder / "progress.txt"
        self._percents: set[int] = set()

    def _kill_leader(self) -> NodeProcess:
        by_id = {node.id: node for node in self._cluster.running}
        leader = by_id[self._cluster.running[0].whereabouts(KEY)["preference_list"][0]]
        leader.kill()
        self._cluster.wait_seen_down(leader)
        return leader

    def _wait_settled(self, nodes: Sequence[NodeProcess]) -> None:
        def is_settled() -> bool:
            for node in nodes:
                assert node.is_running, f"{node.name} has ended\n{node.log_tail()}"
            status = nodes[0].status()
            change = status["cluster"]["change"]
            if change and change["stage"] == "copying":
                self._percents.add(change["percent"])
            with self._trace.open("a") as trace:
                print(time.strftime("%X"), change, [each["hints_held_for"] for each in status["nodes"]], file=trace)
            return shows_settled(status, COPIES) and all(map(is_ready, nodes))

        wait_until("the nodes have nothing to do", is_settled, within_s=STEP_S_MAX, every_s=LOOK_S)

    def _wait_equal(self) -> None:
        """Wait until the replicas have seen the same writes. No client may write meanwhile."""

        def are_equal() -> bool:
            replicas = self._cluster.running[0].whereabouts(KEY)["replicas"]
            versions = [replica["version"] for replica in replicas if replica["role"] == "primary"]
            return versions == versions[:1] * COPIES

        self._wait_settled(self._cluster.running)
        wait_until("the replicas are equal", are_equal, within_s=STEP_S_MAX, every_s=LOOK_S)

    def fill(self) -> Figures:
        self._jobs.produce(self._cluster[0], self._count)
        self._wait_equal()
        yield Figure("jobs", f"{self._count:,}")

    def absence(self) -> Figures:
        leader = self._kill_leader()
        others, missed = self._cluster.running, self._count // MISSED_SHARE
        self._jobs.produce(others[0], missed)
        self._jobs.consume(others, missed)
        returned = time.monotonic()
        with self._jobs.steady_clients(others[0]):
            leader.start()
            self._wait_settled([*others, leader])
        self._wait_equal()
        yield Figure(f"time to catch up with {missed:,} new and as many taken jobs", _seconds_since(returned))

    def join(self) -> Figures:
        """A new node replaces a dead one, so it has to copy the key."""
        dead = self._kill_leader()
        first = self._cluster.running[0]
        with self._jobs.steady_clients(first):
            new = self._cluster.add()
            wait_until("the new node is known", lambda: new.id in [member.node for member in first.ring().members])
            wait_until("the dead node leaves", lambda: isinstance(first.ask("RESPKV", "LEAVE", dead.id), bytes))
            self._wait_settled(self._cluster.running)
        wait_until("the dead node is forgotten", lambda: isinstance(first.ask("RESPKV", "FORGET", dead.id), bytes))
        self._cluster.nodes.remove(dead)
        self._wait_equal()
        yield Figure("different percentages that status has shown", str(len(self._percents)))

    def _command(self, *arguments: str) -> Figures:
        used, _ = measure_command(self._cluster, *arguments)
        bound = self._allowed_mb()
        for title, peak in (("the command", used.command_mb), ("the largest child of a node", used.child_mb)):
            yield Figure(f"peak of resident memory of {title}", f"{peak:.0f} MB").at_most(round(bound), peak)

    def backup(self) -> Figures:
        self._file.parent.mkdir()
        yield from self._command("backup", str(self._file))
        yield Figure("size of the file", f"{self._file.stat().st_size / MB:,.0f} MB")

    def restore(self) -> Figures:
        with self._cluster.running[0].connect(timeout_s=REPLY_S) as wire:
            replies = wire.ask_all([("FLUSHALL",), ("EXISTS", KEY)])
        assert replies == [b"OK", 0], replies
        yield from self._command("restore", str(self._file))
        self._file.unlink()
        self._wait_equal()

    def drain(self) -> Figures:
        self._jobs.consume(self._cluster.running)
        problems = misdelivered(self._jobs.taken, added_count=self._jobs.added_count)
        title = f"of {self._jobs.added_count:,} jobs, those that did not come exactly once"
        yield Figure(title, described(problems), "none", not problems)

    def _allowed_mb(self) -> float:
        node = self._cluster.running[0]
        return allowed_mb(node, keys=rows_count(node))

    def measure(self, scene: Callable[[], Figures]) -> Figures:
        """Play a scene, and judge what must hold in each."""
        jobs, began = self._jobs, time.monotonic()
        jobs.problems, jobs.longest_s = Counter(), 0.0
        for node in self._cluster.running:
            forget_peak(node)
        yield from scene()
        yield Figure("time", _seconds_since(began))
        if jobs.longest_s:
            yield Figure("longest request", f"{jobs.longest_s * 1000:,.0f} ms")
            yield Figure("errors and wrong replies", described(jobs.problems), "none", not jobs.problems)
        peaks, bound = {node.name: peak_mb(node) for node in self._cluster.running}, self._allowed_mb()
        shown = ", ".join(f"{name} {peak:.0f} MB" for name, peak in peaks.items())
        yield Figure("peak of resident memory", shown, f"at most {bound:.0f} MB", max(peaks.values()) <= bound)


def _seconds_since(began: float) -> str:
    return f"{time.monotonic() - began:.0f} s"


def play(setup: Setup, name: str, folder: Path) -> Figures:
    """Play all scenes with one of `jobs.KINDS`. An exception ends the run, because scenes build on each other."""
    job_bytes = -(-MEMORY_RATIO * setup.maxmemory_mb * MB // setup.elements)
    jobs = Jobs(KINDS[name], job_bytes=job_bytes, expected_count=setup.elements + setup.elements // MISSED_SHARE)
    with respkv_cluster(folder / "cluster", setup, count=COPIES) as cluster:
        backlog = Backlog(cluster, jobs, count=setup.elements, folder=folder)
        for scene in (backlog.fill, backlog.absence, backlog.join, backlog.backup, backlog.restore, backlog.drain):
            for figure in backlog.measure(scene):
                yield figure._replace(name=f"{name}, {scene.__name__}: {figure.name}")
