"""A job queue for `tools/chaos.py --matrix`, which accounts for each element.

One client pushes unique elements with LPUSH, and several take them with BRPOP. All are probes, so nothing is retried.
Together they pop more often than they push, so some pops are always blocked when the fault begins.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from tools.faults.probes import NUMBER, Probe, Prober, errors_since, numbered, probing
from tools.faults.systems import Machine, System

BLOCK_S = "0.2"


def count_elements(*, pushes: Sequence[Probe], pops: Sequence[Probe], left: Sequence[bytes]) -> dict[str, int]:
    """Count the elements that were acknowledged, and those that were lost or came twice. `left` is still queued."""
    pushed = {numbered(NUMBER, number) for number, probe in enumerate(pushes) if not probe.error}
    seen = Counter([*(probe.result[1] for probe in pops if isinstance(probe.result, list)), *left])
    return {"pushed": len(pushed), "lost": len(pushed - seen.keys()), "twice": seen.total() - len(seen)}


class Queue:
    """A list whose clients run on some machines."""

    def __init__(self, system: System, key: str, homes: Sequence[Machine], *, database: int) -> None:
        self._push = system.command(homes[-1], "LPUSH", key, NUMBER, database=database)
        self._pops = [system.command(home, "BRPOP", key, BLOCK_S, database=database) for home in homes]
        self._read = system.command(homes[-1], "LRANGE", key, 0, -1, database=database)
        self.targets = [self._push, *self._pops]

    def account(self, prober: Prober, *, began_s: float) -> dict[str, object]:
        """Return what has become of the elements, and the errors since `began_s`. The prober must have ended."""
        with probing([self._read]) as reader:
            pass
        left = next(each.result for each in reader.probes[self._read] if isinstance(each.result, list))
        pushes, pops = prober.probes[self._push], [each for target in self._pops for each in prober.probes[target]]
        return {
            **count_elements(pushes=pushes, pops=pops, left=left),
            "failed_pushes": errors_since(pushes, began_s),
            "failed_pops": errors_since(pops, began_s),
        }
