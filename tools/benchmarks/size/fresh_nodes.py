"""The rows of `--size` that use up their nodes, and so start new ones for each size: expiry, and moving keys.

Both rows use a twentieth of the keys and of `maxmemory`.

- `expiry`: Keys get a TTL that outlasts their writing, so most are only on disk when they expire. The cost is counted
  from the first deadline until the node has removed them all. A tenth as many keys have no TTL, and must stay.
- `move`: A second node joins one with N=1, without clients. The cost is that of both nodes, until the first has deleted
  what it gave away and both are idle. With `--baseline CHECKOUT`, another release does the same; the row fails unless
  both are compiled, or neither.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Sequence
from pathlib import Path

from tools.benchmarks.changes import members_at_rest
from tools.benchmarks.rows import Figure, Figures
from tools.benchmarks.size.growth import PEAK, STEP, Growth, Quantity
from tools.benchmarks.size.processes import STEP_S_MAX, Server, Setup, allowed_mb, held_keys, respkv_cluster, wait_idle
from tools.cluster.harness import NodeProcess, wait_until

LOOK_S = 0.5
TTL_MARGIN = 1.5
SINGLE_COPY = ("--replication-factor", "1")
MOVING_RATIO_MAX = 1 / 3

EXPIRING = Quantity("processor time for a key", "μs")
EXPIRY_DELAY = Quantity("from the last deadline until all keys are gone", "s", floor=2, is_linear=True)
MOVING = Quantity("processor time for a key, with its cleanup", "μs")


def expiry(setup: Setup, folder: Path) -> Figures:
    """Let keys expire that have left memory. Kvrocks is left out: it drops them only when it compacts a table."""
    growth = Growth(prefix=f"expiry on disk, maxmemory {setup.maxmemory_mb}mb: ")
    for keys in (setup.keys // STEP, setup.keys):
        with respkv_cluster(folder / str(keys), setup) as cluster:
            yield from _expire(growth, keys, Server(cluster[0]))


def _expire(growth: Growth, keys: int, server: Server) -> Figures:
    node, data = server.node, server.keys
    # A tenth as many keys have no TTL. The time for writing these tells which TTL outlasts the writing of the others.
    data.numbers, started = range(keys // STEP), time.monotonic()
    data.set_each(data.numbers)
    ttl_s = (time.monotonic() - started) * STEP * TTL_MARGIN + 1
    expiring, first_deadline = range(keys, 2 * keys), time.monotonic() + ttl_s
    data.set_each(expiring, "PX", round(ttl_s * 1000))
    last_deadline = time.monotonic() + ttl_s
    time.sleep(max(first_deadline - time.monotonic(), 0))
    before_s, left = server.processor_s(), held_keys(node.info("keyspace")) - len(data.numbers)
    wait_until(
        "the keys have expired",
        lambda: held_keys(node.info("keyspace")) <= len(data.numbers),
        within_s=STEP_S_MAX,
        every_s=LOOK_S,
    )
    yield growth.figure(EXPIRING, keys, [(server.processor_s() - before_s) / left * 1e6])
    yield growth.figure(EXPIRY_DELAY, keys, [max(time.monotonic() - last_deadline, 0)])
    data.check(data.sample())
    data.check(expiring[::100], are_gone=True)
    yield from growth.promises(keys, [server])


def moving(setup: Setup, folder: Path) -> Figures:
    """Let a second node join one with N=1, so that half of the keys are copied once and deleted once."""
    setup = setup._replace(directives=[*SINGLE_COPY, *setup.directives])
    growth = Growth(prefix=f"a move, maxmemory {setup.maxmemory_mb}mb: ")
    yield from _move(growth, setup.keys // STEP, setup, folder / "smaller")
    own_code = yield from _move(growth, setup.keys, setup, folder / "larger")
    if setup.baseline is None:
        return
    entry = setup.baseline_entry()
    earlier = Growth(prefix="a move of the baseline: ")
    yield from (
        figure._replace(goal="", is_met=None)
        for figure in _move(earlier, setup.keys, setup, folder / "baseline", entry=entry, code=own_code)
    )
    ratio = growth.values[MOVING, setup.keys] / earlier.values[MOVING, setup.keys]
    line = growth.line("processor time / the baseline", setup.keys, f"{ratio:.2f}")
    yield line._replace(goal="at most a third", is_met=ratio <= MOVING_RATIO_MAX)


def _move(
    growth: Growth, keys: int, setup: Setup, folder: Path, *, entry: Sequence[str] = (), code: str = ""
) -> Generator[Figure, None, str]:
    """Return whether the nodes ran compiled or interpreted code. If `code` is given, they must run that kind."""
    with respkv_cluster(folder, setup, entry=entry) as cluster:
        first = Server(cluster[0])
        found_code = first.node.info("respkv")["respkv_code"]
        if code not in {"", found_code}:
            raise RuntimeError(f"this release runs {code} code, and the baseline {found_code} code")
        first.grow(keys)
        new = Server(cluster.add(entry=entry))
        wait_until("the new node listens", lambda: new.node.ask("PING") == b"PONG")
        before_s = first.processor_s() + new.processor_s()
        wait_until("the keys have moved", lambda: _have_moved(cluster.nodes, keys), within_s=STEP_S_MAX, every_s=LOOK_S)
        wait_idle(*cluster.nodes)
        cost_s = first.processor_s() + new.processor_s() - before_s
        yield growth.figure(MOVING, keys, [cost_s / held_keys(new.node.info("keyspace")) * 1e6])
        first.keys.check(first.keys.sample())
        yield from growth.promises(keys, [first])
        new_peak = PEAK._replace(title=f"{PEAK.title} of the new node")
        yield growth.figure(new_peak, keys, [new.peak_mb()], bound=allowed_mb(new.node, keys=keys))
    return found_code


def _have_moved(nodes: Sequence[NodeProcess], keys: int) -> bool:
    return members_at_rest(nodes[0]) == len(nodes) and sum(held_keys(node.info("keyspace")) for node in nodes) == keys
