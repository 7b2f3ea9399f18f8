"""Measure the processor time of nodes that have keys but no clients, beside that of Valkey."""

from __future__ import annotations

import statistics
import tempfile
import time
from pathlib import Path

from tools.benchmarks.servers import valkey_servers
from tools.cluster.harness import NodeProcess, running_cluster

KEYS = 10_000
SETTLING_S = 5.0
ROUND_S = 3.0
ROUNDS = 5


def processor_s(pid: int) -> float:
    """Return how long all threads of a process have run."""
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text(encoding="ascii").split()[0]) for task in tasks) / 1e9


def percentages(nodes: list[NodeProcess]) -> list[float]:
    """Return the share of a core that each process takes during one round."""
    before, began = [processor_s(node.pid) for node in nodes], time.monotonic()
    time.sleep(ROUND_S)
    took_s = time.monotonic() - began
    return [100 * (processor_s(node.pid) - earlier) / took_s for node, earlier in zip(nodes, before, strict=True)]


def run() -> None:
    for count in (1, 3):
        with (
            tempfile.TemporaryDirectory() as name,
            valkey_servers(Path(name), count=1) as (peer,),
            running_cluster(Path(name, "respkv"), count=count) as cluster,
        ):
            for node in (peer, cluster[0]):
                with node.client() as client:
                    client.mset({f"key:{number}": "value" for number in range(KEYS)})
            time.sleep(SETTLING_S)
            rounds = [percentages([peer, *cluster.nodes]) for _ in range(ROUNDS)]
        others, own = [each[0] for each in rounds], sorted(statistics.mean(each[1:]) for each in rounds)
        print(
            f"an idle node of {count}: {statistics.median(own):.2f} % of a core ({own[0]:.2f}-{own[-1]:.2f}); "
            f"Valkey: {statistics.median(others):.2f} %",
            flush=True,
        )
