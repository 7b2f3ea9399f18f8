"""The scenes of `--moves`: nodes join, leave, lose a disk and return, beside a steady client.

The cluster is filled once, and each scene begins where the last one has ended. The first node is never harmed: clients
use it, and it is asked for the status. No key is deleted, and the steady client only overwrites keys. So a scene is
over, with its cleanup, when the nodes together hold exactly three copies of each key.

- `join`: A fourth node joins.
- `leave`: It leaves. Without `join`, it first joins unmeasured.
- `lost-disk`: A node is killed, and starts again without its directory.
- `absence`: A node is killed. New keys are written, a tenth of the data at a time, until hints were dropped. Then the
  node starts again.
- `killed-join`: A node joins. It is killed when it has 40 % of its keys, and started again at once.
- `read-all`: Every key is read and checked.

A steady client sends 200 requests a second to the first node, and never repeats one. Half of them read random keys of
the data, a quarter overwrite 909 keys of its own, and a quarter read these back. It checks every value.

- time: From when the started node listens, or from `RESPKV LEAVE`, until `status` shows nothing to do, all nodes are
  ready, and together they hold exactly three copies of each key. So it includes the cleanup, and a missing copy makes
  the scene fail after 40 minutes.
- new node serves: In a join: until the new node is ready, and a former replica has begun its cleanup.
- written by the cleanup: `write_bytes` of the former replicas, from then until the compaction that follows the last
  deletions has ended. It includes their logs. With `--baseline CHECKOUT`, another release then plays the same join.
- p99: That of the client during this time, over that in the 30 s before the scene. `--scale` multiplies these 30 s.
  Latency counts from when a request was due.
- progress: Twice a second, the percentage in `status` is compared with the share of the moving keys that `INFO
  keyspace` shows on the receiving nodes. "All copied" counts as 100. A node that has not counted its keys after a start
  is not compared.
- errors: Those of the steady client and of the bulk writes, and missing or wrong values among 20,000 random keys
  afterwards.
- memory: The peak of each node during the scene, against the memory bound.
"""

from __future__ import annotations

import shutil
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from tools.benchmarks.returns import Foreground, p99_ms
from tools.benchmarks.rows import Figure, Figures
from tools.benchmarks.size.keys import CheckedRequests, Keys, described
from tools.benchmarks.size.processes import (
    MB,
    STEP_S_MAX,
    Setup,
    allowed_mb,
    forget_peak,
    held_keys,
    is_ready,
    peak_mb,
    respkv_cluster,
    wait_compacted,
    wait_idle,
    written_bytes,
)
from tools.cluster.harness import Cluster, NodeProcess, wait_until
from tools.cluster.wire import packed

COPIES = 3
USUAL_S = 30.0
WARM_UP_S = 2.0
CATCHING_UP_S = 10.0
LOOK_S = 0.5
SCENE_S_MAX = 1200
SERVING_S_MAX, JOIN_S_MAX = 120, 360
CLEANUP_BYTES_RATIO_MAX = 1 / 3
P99_RATIO_MAX = 3
PROGRESS_GAP_MAX = 10
KILLED_AT_SHARE, KILLED_BEFORE_SHARE = 0.4, 0.9


class Look(NamedTuple):
    """The cluster at one moment."""

    shown_percent: int | None
    """How much `status` says is copied. None if it shows no change of the ring."""
    held: dict[str, int]
    """The keys of each node, by its name. A node is left out while it is down, or has not counted all its keys."""
    is_settled: bool
    """Whether `status` shows all nodes as complete members, and nothing to do."""


class Stage:
    """The cluster and its keys, and what is observed during the present scene."""

    def __init__(self, cluster: Cluster, keys: Keys, *, trace: Path) -> None:
        """Each look is appended to the file `trace`, to follow a long scene or to explain one that fails."""
        self._trace = trace
        self.cluster = cluster
        self.keys = keys
        self.looks: list[Look] = []
        self.peaks_mb: dict[str, float] = {}
        self.began = 0.0
        self.notes: list[Figure] = []
        """Figures that only this scene has."""
        self.written_before_cleanup: dict[NodeProcess, int] = {}
        """The bytes that each former replica had written when the copy of a join ended."""
        self.cleanup_bytes = 0

    def copies(self) -> int:
        return COPIES * (len(self.keys.numbers) + CheckedRequests.OWN_KEYS)

    def reset(self) -> None:
        self.peaks_mb, self.notes, self.written_before_cleanup = {}, [], {}
        for node in self.cluster.running:
            forget_peak(node)

    def begin(self, started: NodeProcess | None = None) -> None:
        """Start the clock, once a node that was just started listens."""
        if started:
            wait_until(f"{started.name} listens", lambda: started.ask("PING"), within_s=STEP_S_MAX, every_s=0.1)
        self.looks, self.began = [], time.monotonic()

    def note_peak(self, node: NodeProcess) -> None:
        self.peaks_mb[node.name] = max(self.peaks_mb.get(node.name, 0), peak_mb(node))

    def kill(self, node: NodeProcess) -> None:
        self.note_peak(node)
        node.kill()

    def look(self, nodes: Sequence[NodeProcess]) -> Look:
        """Ask these nodes, which must all be running."""
        held = {}
        for node in nodes:
            assert node.is_running, f"{node.name} has ended\n{node.log_tail()}"
            try:
                info = node.info("keyspace", "repair")
            except OSError:
                continue
            if info["respkv_tree_partitions_unread"] == "0":
                held[node.name] = held_keys(info)
        status = self.cluster[0].status()
        change = status["cluster"]["change"]
        percent = change and (change["percent"] if change["stage"] == "copying" else 100)
        self.looks.append(Look(percent, held, shows_settled(status, len(nodes))))
        with self._trace.open("a") as trace:
            print(time.strftime("%X"), self.looks[-1], file=trace)
        return self.looks[-1]

    def wait_for(self, what: str, condition: Callable[[Look], bool], nodes: Sequence[NodeProcess]) -> None:
        deadline = time.monotonic() + STEP_S_MAX
        while not condition(look := self.look(nodes)):
            assert time.monotonic() < deadline, f"{what}: not within {STEP_S_MAX:g} s; last seen: {look}"
            time.sleep(LOOK_S)

    def wait_over(self, *, leaving: NodeProcess | None = None) -> None:
        nodes = [node for node in self.cluster.running if node is not leaving]
        self.wait_for(
            f"the nodes hold {self.copies():,} copies",
            lambda look: look.is_settled and sum(look.held.values()) == self.copies() and all(map(is_ready, nodes)),
            nodes,
        )


def shows_settled(status: dict[str, Any], count: int) -> bool:
    """Return whether `status` shows this many complete members, and nothing to do."""
    nodes = [node for node in status["nodes"] if node["standing"] != "left"]
    return (
        not (status["cluster"]["change"] or status["cluster"]["waits"])
        and len(nodes) == count
        and all(node["state"] == "up" and node["standing"] == "member" for node in nodes)
        and not any(node["rebuilding"] or node["behind"] or node["hints_held_for"] for node in nodes)
    )


def _join(stage: Stage) -> dict[str, int]:
    old = stage.cluster.running
    stage.written_before_cleanup = {node: written_bytes(node) for node in old}
    new = stage.cluster.add(entry=old[0].entry)
    stage.begin(new)
    most = {node.name: stage.copies() // len(old) for node in old}

    def is_cleaning(look: Look) -> bool:
        return any(look.held.get(name, count) < count for name, count in most.items())

    # The cleanup begins when the new node serves reads. Bytes are counted from the look before it.
    def has_copied(look: Look) -> bool:
        if not is_cleaning(look):
            stage.written_before_cleanup = {node: written_bytes(node) for node in old}
        return is_cleaning(look) and is_ready(new)

    stage.wait_for("the new node serves", has_copied, stage.cluster.running)
    took_s = time.monotonic() - stage.began
    goal = f"at most {SERVING_S_MAX} s"
    stage.notes.append(Figure("time until the new node serves", f"{took_s:.0f} s", goal, took_s <= SERVING_S_MAX))
    stage.wait_over()
    return {new.name: 0}


def _killed_join(stage: Stage) -> dict[str, int]:
    new = stage.cluster.add()
    stage.begin(new)
    nodes = stage.cluster.running
    share = stage.copies() / len(nodes)
    stage.wait_for("the copy is under way", lambda look: look.held.get(new.name, 0) >= KILLED_AT_SHARE * share, nodes)
    stage.kill(new)
    arrived = stage.looks[-1].held[new.name] / share
    stage.notes.append(
        Figure("its share of the keys at the kill", f"{arrived:.0%}", "during the copy", arrived < KILLED_BEFORE_SHARE)
    )
    new.start()
    stage.wait_over()
    return {new.name: 0}


def _leave(stage: Stage) -> dict[str, int]:
    *staying, leaving = stage.cluster.running
    before = stage.look(staying).held
    stage.begin()
    reply = staying[0].ask("RESPKV", "LEAVE", leaving.id)
    assert isinstance(reply, bytes), reply
    stage.wait_over(leaving=leaving)
    stage.kill(leaving)
    reply = staying[0].ask("RESPKV", "FORGET", leaving.id)
    assert isinstance(reply, bytes), reply
    return before


def _lost_disk(stage: Stage) -> dict[str, int]:
    node = stage.cluster[2]
    stage.kill(node)
    shutil.rmtree(node.folder)
    node.start()
    stage.begin(node)
    stage.wait_over()
    return {node.name: 0}


def _absence(stage: Stage) -> dict[str, int]:
    """Write new keys while a node is down, a tenth of the data at a time, until hints were dropped."""

    def dropped() -> int:
        return sum(int(each.info("hints")["respkv_hints_dropped"]) for each in stage.cluster.running)

    node, keys = stage.cluster[2], stage.keys
    stage.kill(node)
    count, dropped_before = len(keys.numbers), dropped()
    while dropped() == dropped_before:
        if len(keys.numbers) >= 2 * count:
            raise RuntimeError(f"the hints hold all {count:,} missed writes: use more keys, or a lower max-hints-size")
        keys.grow(len(keys.numbers) + count // 10)
    missed = f"{len(keys.numbers) - count:,}, of which {dropped() - dropped_before:,} have no hint"
    stage.notes.append(Figure("writes missed", missed))
    # The bulk load has put the steady client behind its schedule. That backlog is no effect of the return.
    time.sleep(CATCHING_UP_S)
    node.start()
    stage.begin(node)
    stage.wait_over()
    return {}


SCENES: dict[str, Callable[[Stage], dict[str, int]]] = {
    "join": _join,
    "leave": _leave,
    "lost-disk": _lost_disk,
    "absence": _absence,
    "killed-join": _killed_join,
}
"""Each returns the nodes that a change of the ring has given keys, and how many keys these had before."""
ROWS = (*SCENES, "read-all")


def progress_gap(looks: Sequence[Look], before: dict[str, int]) -> float | None:
    """Return by how many percentage points `status` differed at most from the share of the keys that had arrived.

    Return None if it has shown no progress.
    """

    def arrived(look: Look) -> int:
        return sum(look.held[name] - count for name, count in before.items())

    gaps = [
        abs(look.shown_percent - 100 * arrived(look) / arrived(looks[-1]))
        for look in looks
        if before and look.shown_percent is not None and before.keys() <= look.held.keys()
    ]
    return max(gaps, default=None)


def _promises(name: str, stage: Stage, problems: Counter[str]) -> Figures:
    problems += stage.keys.take_problems()
    yield Figure(f"{name}: errors, missing keys and wrong values", described(problems), "none", not problems)
    for node in stage.cluster.running:
        stage.note_peak(node)
    peaks, bound = stage.peaks_mb, allowed_mb(stage.cluster[0], keys=len(stage.keys.numbers))
    shown = ", ".join(f"{node} {peak:.0f} MB" for node, peak in sorted(peaks.items()))
    yield Figure(f"{name}: peak of resident memory", shown, f"at most {bound:.0f} MB", max(peaks.values()) <= bound)


def _play(name: str, stage: Stage, *, usual_s: float) -> Figures:
    # The compactions after a load would raise the usual p99, and so hide the effect of the scene.
    wait_idle(*stage.cluster.running)
    stage.reset()
    with Foreground(stage.cluster[0].port, request=CheckedRequests(stage.keys.numbers)) as client:
        time.sleep(WARM_UP_S)
        # The nodes are asked as often as during the scene, because that costs time too.
        usual_from = time.monotonic()
        stage.wait_for("time passes", lambda _: time.monotonic() > usual_from + usual_s, stage.cluster.running)
        usual_until = time.monotonic()
        before = SCENES[name](stage)
        took_s = time.monotonic() - stage.began
        latencies, _ = client.stop()
    limit_s = JOIN_S_MAX if name == "join" else SCENE_S_MAX
    yield Figure(f"{name}: time, with cleanup", f"{took_s:.0f} s", f"at most {limit_s} s", took_s <= limit_s)
    if written := stage.written_before_cleanup:
        wait_compacted(*written)
        stage.cleanup_bytes = sum(written_bytes(node) - count for node, count in written.items())
        yield Figure(f"{name}: written by the cleanup, on all former replicas", f"{stage.cleanup_bytes / MB:.0f} MB")
    yield from (note._replace(name=f"{name}: {note.name}") for note in stage.notes)
    usual_ms = p99_ms([latency for due, latency in latencies if usual_from <= due <= usual_until])
    during_ms = p99_ms([latency for due, latency in latencies if due >= stage.began])
    shown = f"{during_ms:.1f} ms / {usual_ms:.1f} ms = {during_ms / usual_ms:.2f}"
    yield Figure(f"{name}: p99 / p99 before", shown).at_most(P99_RATIO_MAX, during_ms / usual_ms)
    title = f"{name}: greatest error of the progress in status"
    if (gap := progress_gap(stage.looks, before)) is None:
        yield Figure(title, "it has shown no percentage")
    else:
        yield Figure(title, f"{gap:.1f} points").at_most(PROGRESS_GAP_MAX, gap)
    yield Figure(f"{name}: copies afterwards", ", ".join(f"{at} {n:,}" for at, n in stage.looks[-1].held.items()))
    stage.keys.check(stage.keys.sample())
    yield from _promises(name, stage, Counter(client.failures))


def _fill(stage: Stage, count: int) -> None:
    stage.begin()
    stage.keys.send(packed("SET", name, "new") for name in CheckedRequests.own_names())
    stage.keys.grow(count)
    stage.wait_over()


def _compare_join(setup: Setup, folder: Path, *, cleanup_bytes: int, usual_s: float) -> Figures:
    """Play the join with the baseline, and compare what the cleanups have written."""
    with respkv_cluster(folder / "baseline", setup, count=COPIES, entry=setup.baseline_entry()) as cluster:
        stage = Stage(cluster, Keys(cluster[0]), trace=folder / "progress.txt")
        _fill(stage, setup.keys)
        for figure in _play("join", stage, usual_s=usual_s):
            yield figure._replace(name=f"baseline, {figure.name}", goal="", is_met=None)
    ratio = cleanup_bytes / stage.cleanup_bytes
    is_met = ratio <= CLEANUP_BYTES_RATIO_MAX
    yield Figure("join: written by the cleanup / the baseline", f"{ratio:.2f}", "at most a third", is_met)


def play_all(setup: Setup, names: Collection[str], folder: Path, *, usual_s: float = USUAL_S) -> Figures:
    """Fill three nodes, and play these of `ROWS`. An exception ends the run, because scenes build on each other."""
    cleanup_bytes = 0
    with respkv_cluster(folder / "cluster", setup, count=COPIES) as cluster:
        stage = Stage(cluster, Keys(cluster[0]), trace=folder / "progress.txt")
        _fill(stage, setup.keys)
        yield Figure(f"writing {setup.keys:,} keys: time", f"{time.monotonic() - stage.began:.0f} s")
        yield from _promises("writing", stage, Counter())
        for name in SCENES:
            if name not in names:
                continue
            if name == "leave" and len(cluster.running) == COPIES:
                _join(stage)
            yield from _play(name, stage, usual_s=usual_s)
            if name == "join":
                cleanup_bytes = stage.cleanup_bytes
        if "read-all" in names:
            stage.reset()
            stage.keys.check(stage.keys.numbers)
            yield from _promises(f"reading all {len(stage.keys.numbers):,} keys", stage, Counter())
    if setup.baseline and "join" in names:
        yield from _compare_join(setup, folder, cleanup_bytes=cleanup_bytes, usual_s=usual_s)
