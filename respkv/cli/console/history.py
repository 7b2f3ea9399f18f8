"""Turns what nodes count since their start into figures of the last minutes. Pure."""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

POINTS_MAX: Final = 300

RATES: Final = {
    "reads": ("keyspace_hits", "keyspace_misses"),
    "writes": ("respkv_writes",),
    "errors": ("total_error_replies",),
    "refused": ("respkv_reads_refused", "respkv_writes_refused"),
    "timeouts": ("respkv_read_timeouts", "respkv_write_timeouts"),
    "read_repairs": ("respkv_read_repairs",),
    "keys_repaired": ("respkv_keys_repaired",),
    "merges": ("respkv_collection_merges",),
}
"""Figures per second, and the fields of INFO that count them."""
LEVELS: Final = {
    "siblings": ("respkv_keys_with_siblings",),
    "clients": ("connected_clients",),
    "blocked_clients": ("blocked_clients",),
    "queued_clients": ("respkv_clients_queued",),
    "memory_bytes": ("used_memory_rss",),
    "disk_bytes": ("respkv_disk_log_bytes_on_disk", "respkv_disk_tables_bytes_on_disk"),
}
"""Figures that are shown as they are, and the fields of INFO that add up to them."""
PERCENTILES: Final = (("p50", 0.5), ("p99", 0.99))
REGION_FIELD: Final = "respkv_region_"
ERROR_FIELD: Final = "errorstat_"
ERROR_CODES_MAX: Final = 10


def _number(text: str | None) -> float:
    """Return the value of a field, or 0 if it is missing or no number. Nodes of other releases answer, too."""
    try:
        number = float(text or 0)
    except ValueError:
        return 0
    return number if math.isfinite(number) else 0


def _parts(value: str) -> dict[str, str]:
    """Return the parts of a field like `nodes=3,up=2`."""
    return dict(part.split("=", 1) for part in value.split(",") if "=" in part)


class Reading(NamedTuple):
    """What a node said at one time."""

    info: Mapping[str, str]
    latency: Mapping[str, Iterable[tuple[int, int]]]
    """The histograms of RESPKV LATENCY."""

    def total(self, fields: Iterable[str]) -> float:
        return sum(_number(self.info.get(field)) for field in fields)

    def errors(self) -> Counter[str]:
        """Return how many error replies began with each word."""
        return Counter(
            {
                name.removeprefix(ERROR_FIELD): int(_number(value.rpartition("=")[2]))
                for name, value in self.info.items()
                if name.startswith(ERROR_FIELD)
            }
        )

    def free_disk_bytes(self) -> float | None:
        return _number(text) if (text := self.info.get("respkv_disk_free_bytes")) else None

    def far_regions(self) -> dict[str, dict[str, float]]:
        """Return the node's figures about each other region, by the names of the regions."""
        return {
            name.removeprefix(REGION_FIELD): {part: _number(text) for part, text in _parts(value).items()}
            for name, value in self.info.items()
            if name.startswith(REGION_FIELD)
        }


Readings = Mapping[str, Reading]
"""The readings of all nodes that answered, by their ids."""


class Errors(msgspec.Struct, frozen=True):
    """The error replies that begin with one word."""

    code: str
    count: int
    last_time: float


class History:
    """The figures of the last minutes. Only the latest readings are kept, because those of many nodes are large."""

    def __init__(self) -> None:
        self.latest: Readings = {}
        self._latest_time: float | None = None
        self._histograms: deque[tuple[float, dict[str, Counter[int]]]] = deque(maxlen=POINTS_MAX)
        """What all nodes together have counted between a reading and the one before."""
        self._points: deque[dict[str, float | None]] = deque(maxlen=POINTS_MAX)
        self._errors: deque[tuple[float, Counter[str]]] = deque(maxlen=POINTS_MAX)

    def add(self, now: float, readings: Readings, *, hints: int) -> None:
        """Add the readings of one moment, and how many hints wait for all nodes."""
        if self._latest_time is not None:
            before, elapsed_s = self.latest, max(now - self._latest_time, 0.001)
            names = {name for reading in readings.values() for name in reading.latency}
            self._histograms.append((now, {name: _counted(name, before, readings) for name in names}))
            found = figures(before, readings, elapsed_s=elapsed_s) | self.percentiles(since=self._latest_time)
            self._points.append({"time": now, "hints": hints, **found})
            self._errors.append((now, _new_errors(before, readings)))
        self.latest, self._latest_time = readings, now

    def series(self) -> dict[str, list[float | None]]:
        """Return each figure as a list, oldest first."""
        return {name: [point[name] for point in self._points] for name in (self._points[-1] if self._points else ())}

    def errors(self) -> list[Errors]:
        """Return the most frequent kinds of error replies."""
        total: Counter[str] = Counter()
        last: dict[str, float] = {}
        for time, counted in self._errors:
            total.update(counted)
            last |= dict.fromkeys(counted, time)
        return [Errors(code, count, last[code]) for code, count in total.most_common(ERROR_CODES_MAX)]

    def latencies(self, name: str, *, since: float) -> list[tuple[int, int]]:
        """Return one histogram of all nodes together, of what has happened since a time, or in all of the history."""
        total: Counter[int] = Counter()
        for time, histograms in self._histograms:
            if time > since:
                total.update(histograms.get(name))
        return sorted(total.items())

    def percentiles(self, *, since: float) -> dict[str, float | None]:
        histograms = {kind: self.latencies(kind, since=since) for kind in ("reads", "writes")}
        return {
            f"{kind}_{label}_ms": _quantile_ms(histograms[kind], ratio)
            for kind in histograms
            for label, ratio in PERCENTILES
        }


def figures(before: Readings, now: Readings, *, elapsed_s: float) -> dict[str, float | None]:
    """Return the figures of the whole cluster for the time between two readings."""
    found: dict[str, float | None] = {}
    for name, fields in RATES.items():
        found[name] = sum(_growth(before.get(node), reading, fields) for node, reading in now.items()) / elapsed_s
    for name, fields in LEVELS.items():
        found[name] = sum(reading.total(fields) for reading in now.values())
    lags_ms = [region.get("lag_ms", 0) for reading in now.values() for region in reading.far_regions().values()]
    found["lag_ms"] = max(lags_ms, default=None)
    free_bytes = [reading.free_disk_bytes() for reading in now.values()]
    found["free_disk_bytes"] = min((each for each in free_bytes if each is not None), default=None)
    return found


def _new_errors(before: Readings, now: Readings) -> Counter[str]:
    total: Counter[str] = Counter()
    for node in now.keys() & before.keys():
        counted = now[node].errors()
        total += counted if _has_restarted(before[node], now[node]) else counted - before[node].errors()
    return total


def separated(readings: Readings) -> list[tuple[str, str]]:
    """Return the pairs of nodes of which one does not hear the other, though both answer."""
    found = set()
    for node, reading in readings.items():
        for name, value in reading.info.items():
            if name.startswith("respkv_node") and value.startswith("id="):
                other = _parts(value)
                if other.get("state") != "up" and other["id"] in readings:
                    found.add((min(node, other["id"]), max(node, other["id"])))
    return sorted(found)


def _quantile_ms(histogram: list[tuple[int, int]], ratio: float) -> float | None:
    wanted = sum(count for _, count in histogram) * ratio
    seen = 0
    for bound_us, count in histogram:
        seen += count
        if seen >= wanted:
            return bound_us / 1000
    return None


def _has_restarted(before: Reading, now: Reading) -> bool:
    return before.info.get("respkv_actor") != now.info.get("respkv_actor")


def _growth(before: Reading | None, now: Reading, fields: Iterable[str]) -> float:
    """Return how much counters have grown, or 0 for a new node: its counters may have grown at any time."""
    if before is None:
        return 0
    return max(now.total(fields) - (0 if _has_restarted(before, now) else before.total(fields)), 0)


def _counted(name: str, before: Readings, now: Readings) -> Counter[int]:
    total: Counter[int] = Counter()
    for node, reading in now.items():
        earlier = before.get(node)
        if earlier is not None:
            # The difference of two Counters leaves out what is not positive.
            counted = Counter(dict(reading.latency.get(name, ())))
            total += (
                counted if _has_restarted(earlier, reading) else counted - Counter(dict(earlier.latency.get(name, ())))
            )
    return total
