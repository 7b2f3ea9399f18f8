"""A slow link between regions on one machine, for `respkv up`, tests and benchmarks. It needs no privileges.

Each region has a loopback address, which its nodes get as `cluster-gateway`. There the link listens on the cluster
ports of the nodes of all other regions. On other ports nobody listens, so the nodes of one region reach each other
directly, and cost the link nothing.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from respkv.cli import forwarder
from respkv.cli.forwarder import Plan, Report, Way
from respkv.errors import RefusedError


class SlowLink:
    """Starts and controls the process of the link. Each change is in effect when its method returns."""

    def __init__(self, *, first_port: int, round_trip_ms: float, regions: Iterable[str] = ()) -> None:
        """`first_port` is a port of one of the nodes. It gives each cluster other addresses."""
        self._network = f"127.{first_port >> 8}.{first_port & 255}"
        self._gateways: dict[str, str] = {}
        self._regions: dict[tuple[str, int], str] = {}
        """By the host and the cluster port of each node."""
        self._plan = Plan(round_trip_s=round_trip_ms / 1000)
        self._process: subprocess.Popen[bytes] | None = None
        for region in regions:
            self.gateway(region)

    def gateway(self, region: str) -> str:
        """Return the `cluster-gateway` for the nodes of a region."""
        return self._gateways.setdefault(region, f"{self._network}.{len(self._gateways) + 1}")

    def add(self, region: str, *, host: str, cluster_port: int) -> None:
        """Put a node behind the link. Do that before it starts."""
        self.gateway(region)
        self._regions[host, cluster_port] = region
        ways = frozenset(
            Way(gateway=gateway, source_region=source, host=place[0], port=place[1], target_region=target)
            for source, gateway in self._gateways.items()
            for place, target in self._regions.items()
            if source != target
        )
        self._change(ways=ways)

    def set_delay(self, *, round_trip_ms: float, jitter_ms: float = 0) -> None:
        self._change(round_trip_s=round_trip_ms / 1000, jitter_s=jitter_ms / 1000)

    def cut(self, region: str, *others: str) -> None:
        """Cut a region off from some others, or from all. Earlier cuts stay."""
        self._change(cuts=self._plan.cuts | self._pairs(region, others or self._gateways))

    def cut_while_exists(self, region: str, path: Path) -> None:
        """Cut a region off from all others whenever this file exists."""
        self._change(cut_paths=self._plan.cut_paths | {region: str(path)})

    def heal(self, *regions: str) -> None:
        """End the cuts of some regions, or all."""
        kept = (pair for pair in self._plan.cuts if regions and not set(pair) & set(regions))
        self._change(cuts=frozenset(kept))

    def _pairs(self, region: str, others: Iterable[str]) -> set[tuple[str, str]]:
        if unknown := {region, *others} - self._gateways.keys():
            raise RefusedError(f"the slow link has no region {min(unknown)}")
        return {pair for other in others if other != region for pair in ((region, other), (other, region))}

    def carried_bytes(self) -> int:
        """Return how many bytes have crossed, in all directions, without the headers of TCP and IP."""
        return self._change().carried_bytes

    def _change(self, **fields: Any) -> Report:
        self._plan = msgspec.structs.replace(self._plan, **fields)
        if self._process is None:
            # In its own process group, Ctrl-C does not end it before the nodes. With -P, its folder hides no library.
            command = [sys.executable, "-P", forwarder.__file__]
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0)
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        try:
            self._process.stdin.write(msgspec.json.encode(self._plan) + b"\n")
            self._process.stdin.flush()
            report = msgspec.json.decode(self._process.stdout.readline(), type=Report)
        except OSError, msgspec.DecodeError:
            raise RefusedError("the process of the slow link has ended") from None
        if report.problem:
            raise RefusedError(f"the slow link {report.problem}")
        return report

    def close(self) -> None:
        """End the process. It also ends when this one does."""
        if self._process is not None:
            # Closing its input fails if a plan could not be written.
            with contextlib.suppress(BrokenPipeError), self._process as process:
                process.kill()
