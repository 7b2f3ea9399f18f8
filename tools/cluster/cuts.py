"""Cuts the network between processes with their own loopback addresses. It uses iptables, so it needs root."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator, Sequence

from tools.cluster.harness import NodeProcess


@contextlib.contextmanager
def cut(left: Sequence[NodeProcess], right: Sequence[NodeProcess], *, is_one_way: bool = False) -> Iterator[None]:
    """Drop all packets between two groups of nodes, or only those from the left one to the right one."""
    ways = {(one.host, other.host) for one in left for other in right}
    if not is_one_way:
        ways |= {(target, source) for source, target in ways}
    with contextlib.ExitStack() as stack:
        for source, target in sorted(ways):
            rule = ["INPUT", "-s", source, "-d", target, "-j", "DROP"]
            subprocess.run(["iptables", "-w", "-A", *rule], check=True, capture_output=True)
            stack.callback(subprocess.run, ["iptables", "-w", "-D", *rule], check=True, capture_output=True)
        yield
