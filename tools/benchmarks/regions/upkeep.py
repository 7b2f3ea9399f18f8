"""Hints and tombstones on a healthy cluster, and regions that are added, lost and removed.

- `healthy`: For 90 s, clients write and delete strings and hashes, at the same rate in the regions and in a single one.
- `changes`: Under load, a region with 1,000 values of 1,000 bytes gets a second one. That is killed, and `respkv
  recover --without` removes it. With 20,000 values it is added again, and leaves. All bytes over the link count, also
  those of rings and gossip, and the data is the size of the keys and their records. The first addition shows what rings
  and gossip cost.
"""

from __future__ import annotations

import math
import subprocess
import time
from collections.abc import Sequence
from functools import partial

from respkv.cli.processes import respkv_command
from respkv.config.settings import Settings
from respkv.versions.records import HEADER_BYTES
from tools.benchmarks.regions.bench import Bench, is_at_rest, total
from tools.benchmarks.regions.clients import Clients, Words, disturbance, wait_arrived
from tools.benchmarks.rows import Figure, Figures
from tools.cluster.harness import ROOT, Cluster, NodeProcess, wait_until

REAPING_S = 30
"""The load lasts so much longer than `tombstone-grace`."""
REAPED_RATIO_MIN = 0.8
"""Tombstones are reaped in passes, which do not begin at the same time in two clusters."""
FEW_KEYS = 1000
KEYS = 20_000
VALUE = b"v" * 1000
CROSSED_RATIO_MAX = 1.2
LOOK_S = 0.5
PATIENCE_S = 10.0


def _string_or_field(number: int) -> Words:
    """Return a script that writes a key and deletes it."""
    creation = "'SET', KEYS[1], 1" if number % 2 else "'HSET', KEYS[1], 'field', 1"
    return "EVAL", f"redis.call({creation}) return redis.call('DEL', KEYS[1])", 1, f"gone:{number}"


def healthy(bench: Bench) -> Figures:
    grace_s = bench.scaled(Settings().tombstone_grace)
    seconds, grace = grace_s + REAPING_S, ("--tombstone-grace", str(grace_s))
    with bench.cluster(bench.regions, *grace) as cluster, bench.cluster((), *grace) as single:
        before = total(cluster.nodes, "hints_stored")
        with (
            Clients(cluster.nodes, _string_or_field, pause_s=0.1) as ours,
            Clients(single.nodes * len(bench.regions), _string_or_field, pause_s=0.1) as theirs,
            Clients(cluster.nodes, pause_s=0.1),
        ):
            time.sleep(seconds)
        hints = total(cluster.nodes, "hints_stored") - before
        yield Figure(f"hints in {seconds:g} s of load", str(hints), "none", not hints)
        reaped, alone = (total(each.nodes, "tombstones_reaped") for each in (cluster, single))
        # Each replica counts its own.
        share, share_alone = reaped / len(bench.regions) / len(ours.calls), alone / len(theirs.calls)
        yield Figure(
            "tombstones reaped meanwhile",
            f"{reaped / len(bench.regions):.0f} in each region, {alone} in a single one",
            f"at least {REAPED_RATIO_MIN:g} of a single region",
            reaped > 0 and share >= REAPED_RATIO_MIN * share_alone,
        )


def _operate(node: NodeProcess, *arguments: str) -> None:
    """Run a command as an operator does."""
    command = respkv_command(*arguments, "--yes", "-p", str(node.port))
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"respkv {' '.join(arguments)}: {ran.stderr.strip()}"


def _wait_at_rest(nodes: Sequence[NodeProcess]) -> None:
    wait_until("the change of the ring has ended", lambda: is_at_rest(nodes), every_s=LOOK_S)


def _added(bench: Bench, cluster: Cluster, region: str, *, count: int) -> Figures:
    """Write keys, add a region under load, and check that it has everything.

    Rings and gossip take more bytes than `FEW_KEYS`, so the ratio only has a goal for more.
    """
    old, has_goal, count = cluster.running, count > FEW_KEYS, bench.scaled(count)
    with old[0].connect() as wire:
        assert set(wire.ask_all([("SET", f"key:{number}", VALUE) for number in range(count)])) == {b"OK"}
    with Clients(old, pause_s=0.1) as clients:
        before, began = cluster.link.carried_bytes(), time.monotonic()
        new = [cluster.add(region=region) for _ in range(bench.nodes)]
        _wait_at_rest(old + new)
        crossed, seconds = cluster.link.carried_bytes() - before, time.monotonic() - began
    yield disturbance(f"a region is added to {count:,} keys, in {seconds:.0f} s", clients.calls, longest_s=math.inf)
    lacking = wait_arrived(new[:1], clients.acknowledged, until=time.monotonic() + PATIENCE_S)
    with new[0].connect() as wire:
        keys = range(0, count, 5)
        lacking += sum(reply != VALUE for reply in wire.ask_all([("GET", f"key:{at}") for at in keys]))
    yield Figure("writes that it lacks", f"{lacking} of {len(keys) + len(clients.acknowledged)}", "none", not lacking)
    ratio = crossed / sum(len(f"key:{number}") + HEADER_BYTES + len(VALUE) for number in range(count))
    measured = f"{crossed / 1e6:.1f} MB, {ratio:.2f} times the data"
    figure = Figure("bytes over the link", measured)
    goal = f"at most {CROSSED_RATIO_MAX:g} times"
    yield figure._replace(goal=goal, is_met=ratio <= CROSSED_RATIO_MAX) if has_goal else figure


def changes(bench: Bench) -> Figures:
    home, region = bench.regions[:2]
    with bench.cluster([home]) as cluster:
        staying = list(cluster.nodes)
        yield from _added(bench, cluster, region, count=FEW_KEYS)

        with Clients(staying, pause_s=0.1) as clients:
            began = time.monotonic()
            cluster.link.cut(region)
            for node in cluster.region(region):
                node.kill()
            for node in staying:
                wait_until("the region is down", partial(_sees_down, node, bench.nodes), every_s=LOOK_S)
            _operate(staying[0], "recover", "--without", region)
            _wait_at_rest(staying)
            cluster.link.heal()
        title = f"it is lost, and recovered from, in {time.monotonic() - began:.0f} s"
        yield disturbance(title, clients.calls, longest_s=math.inf)
        yield from _added(bench, cluster, region, count=KEYS)

        with Clients(staying, pause_s=0.1) as clients:
            began = time.monotonic()
            _operate(staying[0], "leave", region)
            _wait_at_rest(staying)
        yield disturbance(f"it leaves, in {time.monotonic() - began:.0f} s", clients.calls, longest_s=math.inf)


def _sees_down(node: NodeProcess, count: int) -> bool:
    return total([node], "nodes_down") == count
