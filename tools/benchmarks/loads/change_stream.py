"""What a change stream costs. Of two fresh clusters, one reports all keys of database 0, without a consumer."""

from __future__ import annotations

from tools.benchmarks.loads import mixes
from tools.benchmarks.loads.bench import DEPTH, Bench, median_us, processor_us, ratio
from tools.benchmarks.rows import Figure, Figures
from tools.cluster.harness import wait_until

HEADS = ("a change stream", "without, μs", "with, μs", "ratio")


def cost(bench: Bench) -> Figures:
    """The CPU time of all nodes for a SET, without a pipeline and with one."""
    with bench.respkv("--db15-consistency", "linearizable") as watched, bench.respkv() as plain:
        node = watched.nodes[0]
        wait_until("the stream is on", lambda: node.ask("CONFIG", "SET", "db0-change-stream", "*") == b"OK")
        for depth in (1, DEPTH):
            own, other = map(processor_us, bench.costs(mixes.SET, [watched, plain], depth=depth))
            yield Figure(f"SET -P {depth}", (median_us(other), median_us(own), str(ratio(own, other))))
        wait_until("keys are reported", lambda: int(node.info()["respkv_change_stream_reported_names"]))
