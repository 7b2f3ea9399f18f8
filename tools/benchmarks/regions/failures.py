"""A cut link, a dead region, and dead nodes.

- `cut`: A client on each node writes about 30 times a second, while the last region is cut off for 20 s. Regions are
  equal when each of them returns all acknowledged writes, and all replicas agree on a sample of the keys. The time
  includes that check.
- `loss`: The last region is cut off and killed, while its clients write: plainly, with `RESPKV QUORUM REGIONS 2`, or
  with a `WAIT` after each write. Then another region is asked for all that was acknowledged.
- `deaths`: Under writes from one region, a node of the other region is killed, and in a second cluster a node of the
  writing one. A network partition of 0.3 s takes what it had in flight. The time is that until the other region returns
  all acknowledged writes; the check begins after 2 s.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from tools.benchmarks.regions.bench import Bench
from tools.benchmarks.regions.clients import LOOK_S, Call, Clients, disturbance, missing, wait_arrived
from tools.benchmarks.rows import Figure, Figures
from tools.cluster.harness import Cluster, NodeProcess

CUT_S = 20.0
BEFORE_S = 2.0
AFTER_S = 8.0
"""How long clients go on after a death: until the others have declared the nodes down, and a little longer."""
EQUAL_S_MAX = 10.0
PATIENCE_S = 30.0
KEYS_COMPARED = 30
LAG_SLACK_S = 0.02
"""What the nodes add to the round trip of a write."""
MOMENT_S = 0.15


def _arrival(name: str, *, lacking: int, count: int, since: float) -> Figure:
    seconds = time.monotonic() - since
    measured = f"{lacking} of {count} missing after {seconds:.0f} s" if lacking else f"{seconds:.1f} s, {count} writes"
    return Figure(name, measured, f"within {EQUAL_S_MAX:g} s", not lacking and seconds <= EQUAL_S_MAX)


def _wait_in_step(node: NodeProcess, calls: Sequence[Call], *, until: float) -> int:
    """Wait until all replicas of all regions agree on a sample of the keys. Return for how many they never do."""
    keys = [call.words[1] for call in calls[:: max(len(calls) // KEYS_COMPARED, 1)]]
    while True:
        with ThreadPoolExecutor(len(keys)) as pool:
            found = zip(keys, pool.map(node.whereabouts, keys), strict=True)
            keys = [key for key, seen in found if any(each["state"] != "in step" for each in seen["replicas"])]
        if not keys or time.monotonic() > until:
            return len(keys)
        time.sleep(LOOK_S)


def _seconds_until(cluster: Cluster, field: str, value: int, *, since: float) -> str:
    """Wait until a field of INFO has a value on all nodes, and return how long that took."""
    for node in cluster.nodes:
        while node.info("respkv", "hints")[f"respkv_{field}"] != str(value):
            if time.monotonic() > since + PATIENCE_S:
                return f"over {PATIENCE_S:g} s"
            time.sleep(LOOK_S)
    return f"{time.monotonic() - since:.1f} s"


def cut(bench: Bench) -> Figures:
    cut_s = CUT_S * bench.scale
    with bench.cluster(bench.regions) as cluster:
        readers = [cluster.region(name)[0] for name in bench.regions]
        with Clients(cluster.nodes) as clients:
            time.sleep(BEFORE_S)
            cluster.link.cut(bench.regions[-1])
            time.sleep(cut_s)
            cluster.link.heal()
            healed, written = time.monotonic(), clients.acknowledged
            linked = _seconds_until(cluster, "nodes_up", len(cluster.nodes), since=healed)
            delivered = _seconds_until(cluster, "hints_held", 0, since=healed)
            lacking = wait_arrived(readers, written, until=healed + PATIENCE_S)
            # Sets go on changing.
            strings = [call for call in written if call.words[0] != "SADD"]
            lacking = lacking or _wait_in_step(cluster[0], strings, until=healed + PATIENCE_S)
            equal = _arrival("after it, all regions are equal", lacking=lacking, count=len(written), since=healed)
        yield disturbance(f"a cut of {cut_s:g} s, clients of all regions", clients.calls)
        yield Figure("after it, all nodes see each other", linked)
        yield Figure("after it, all hints are delivered", delivered)
        yield equal


def loss(bench: Bench) -> Figures:
    with bench.cluster(bench.regions) as cluster:
        dying = cluster.region(bench.regions[-1])
        survivors = [node for node in cluster.nodes if node not in dying]
        copies = min(bench.nodes, int(cluster[0].info("quorum")["respkv_n"]))
        everywhere = int(cluster[0].info("quorum")["respkv_w"]) * (len(bench.regions) - 1) + copies - 1
        with (
            Clients(survivors) as others,
            Clients(dying * 2, pause_s=0.01) as plain,
            Clients(dying * 2, first=("RESPKV", "QUORUM", "REGIONS", 2), pause_s=0.01) as careful,
            Clients(dying * 2, after=("WAIT", everywhere, 5000), pause_s=0.01) as waiting,
        ):
            time.sleep(BEFORE_S + 4 * bench.crossing_s)
            cluster.link.cut(bench.regions[-1])
            died = time.monotonic()
            for node in dying:
                node.signal(signal.SIGKILL)
            time.sleep(AFTER_S * bench.scale)
        yield disturbance("a dead region, clients of the others", others.calls)
        lost = missing(survivors[0], plain.acknowledged)
        age_s, lag_s = max((died - call.ended for call in lost), default=0), bench.crossing_s + LAG_SLACK_S
        measured = f"{len(lost)} of {len(plain.acknowledged)}, the oldest of {max(age_s, 0) * 1000:.0f} ms before"
        yield Figure("its lost writes", measured, f"those of one lag, {lag_s * 1000:.0f} ms", age_s <= lag_s)
        confirmed = [call for call in waiting.acknowledged if call.reply >= everywhere]
        for name, calls in (("with write-regions 2", careful.acknowledged), ("after WAIT", confirmed)):
            count = len(missing(survivors[0], calls))
            yield Figure(f"its lost writes {name}", f"{count} of {len(calls)}", "none", bool(calls) and not count)


def deaths(bench: Bench) -> Figures:
    if bench.nodes == 1:
        yield Figure("a leader or a coordinator dies", "not measured: that is the loss of a region here")
        return
    for name, region in (("a far leader", bench.regions[1]), ("a coordinator", bench.regions[0])):
        with bench.cluster(bench.regions) as cluster:
            victim = cluster.region(region)[0]
            with Clients(cluster.region(bench.regions[0]) * 2, pause_s=0.01) as clients:
                time.sleep(BEFORE_S)
                # The kernel of a killed process would still deliver what it has sent. That of a dead machine does not.
                cluster.link.cut(bench.regions[0])
                time.sleep(MOMENT_S)
                victim.kill()
                died = time.monotonic()
                time.sleep(MOMENT_S)
                cluster.link.heal()
                time.sleep(BEFORE_S)
            written, reader = clients.acknowledged, cluster.region(bench.regions[1])[-1]
            lacking = wait_arrived([reader], written, until=died + PATIENCE_S)
            yield _arrival(f"{name} dies: all writes arrive", lacking=lacking, count=len(written), since=died)
