"""The lines of `respkv status` and of the console about the margin, memory, indexes and the archive. Pure."""

from __future__ import annotations

import datetime as dt
from collections import defaultdict
from collections.abc import Sequence

import msgspec

from respkv.cli.node_lists import NAMES_SHOWN_MAX
from respkv.client.units import show_bytes, show_databases
from respkv.commands.cluster.reports import Index, Margin, Node, Status


class Line(msgspec.Struct, frozen=True):
    """One subject of the summary."""

    title: str
    text: str
    needs_attention: bool = False


def summary(status: Status) -> list[Line]:
    """A subject is left out if it is not in use, or the node that was asked does not report it."""
    running = [node for node in status.nodes if node.state != "down" and not node.has_left]
    lines = _margin(status), _memory(running), _indexes(status.indexes), _archive(status, running)
    return [line for line in lines if line is not None]


def _some(names: Sequence[str], *, between: str = ", ") -> str:
    rest = len(names) - NAMES_SHOWN_MAX
    return between.join([*names[:NAMES_SHOWN_MAX], *([f"{rest} more"] if rest > 0 else [])])


def _databases(margins: Sequence[Margin]) -> str:
    by_region: defaultdict[str, list[int]] = defaultdict(list)
    for each in margins:
        by_region[each.region].append(each.database)
    return " and ".join(show_databases(numbers) + (region and f" in {region}") for region, numbers in by_region.items())


def _margin(status: Status) -> Line | None:
    if not status.margins:
        return None
    parts = []
    for count in sorted({each.nodes for each in status.margins}):
        alike = [each for each in status.margins if each.nodes == count]
        if count < 0:
            parts.append(f"none is left for {_databases(alike)}")
        elif count == 0:
            critical = sorted({name for each in alike for name in each.critical})
            parts.append(f"one more failure stops {_databases(alike)} (keep {_some(critical)} running)")
        else:
            parts.append(f"{count + 1} failures can stop {_databases(alike)}")
    if groups := sorted({name for each in status.margins for name in each.stopped_by}):
        affected = [each for each in status.margins if each.stopped_by]
        parts.append(f"the loss of {_some(groups, between=' or ')} can stop {_databases(affected)}")
    present = [node for node in status.nodes if not node.has_left]
    is_behind = any(node.behind and node.state != "down" for node in present)
    thin = [each for each in status.margins if is_behind and each.nodes > 0 and each.current_copies < 2]
    if thin:
        parts.append(f"at most one replica has all writes of some keys in {_databases(thin)}")
    # A cluster of one or two nodes never has a margin, which is no news.
    is_degraded = any(node.state != "up" or node.rebuilding or node.refuses_writes for node in present)
    least = min(each.nodes for each in status.margins)
    return Line("Margin", "; ".join(parts), least < 0 or (least == 0 and is_degraded) or bool(thin))


def _memory(running: Sequence[Node]) -> Line | None:
    """Name the node that is closest to each limit."""
    known = {node.name: node.memory for node in running if node.memory}
    if not known:
        return None
    parts = []
    if limited := {name: each for name, each in known.items() if each.used_bytes_max and each.process_bytes_max}:
        name, most = max(limited.items(), key=lambda item: item[1].used_bytes / item[1].used_bytes_max)
        parts.append(f"up to {show_bytes(most.used_bytes)} of maxmemory {show_bytes(most.used_bytes_max)} ({name})")
        name, most = max(limited.items(), key=lambda item: item[1].process_bytes / item[1].process_bytes_max)
        parts.append(
            f"processes up to {show_bytes(most.process_bytes)} of {show_bytes(most.process_bytes_max)} ({name})"
        )
    if unlimited := {name: each for name, each in known.items() if name not in limited}:
        name, most = max(unlimited.items(), key=lambda item: item[1].process_bytes)
        parts.append(f"processes up to {show_bytes(most.process_bytes)} without maxmemory ({name})")
    if unknown := [node.name for node in running if not node.memory]:
        parts.append(f"unknown on {_some(unknown)}")
    return Line("Memory", "; ".join(parts), any(node.memory_full or node.memory_exceeded for node in running))


def _indexes(indexes: Sequence[Index]) -> Line | None:
    """Group the indexes by their states, and name those that are ready last."""
    by_state: defaultdict[str, list[str]] = defaultdict(list)
    for each in indexes:
        states = (("missing", each.lacking_on), ("being built", each.building_on), ("unknown", each.unknown_on))
        state = ", ".join(f"{word} on {_some(names)}" for word, names in states if names) or "ready"
        by_state[state].append(f"{each.name} (database {each.database})" if each.database else each.name)
    parts = [f"{_some(by_state[state])} {state}" for state in sorted(by_state, key=lambda state: state == "ready")]
    return Line("Indexes", "; ".join(parts), any(each.lacking_on for each in indexes)) if parts else None


def _archive(status: Status, running: Sequence[Node]) -> Line | None:
    """Give the period that the present chains of all running nodes have. Earlier times may be restorable, too."""
    if not any(node.archive for node in running):
        return None
    periods = {node.name: node.archive and node.archive.period_ms for node in running if node.standing != "joining"}
    known = [period for period in periods.values() if period]
    ask = "`respkv archive URL` lists all times"
    if unknown := [name for name, period in periods.items() if not period]:
        return Line("Archive", f"no time is known to be complete on {_some(unknown)}; {ask}")
    first_s = max((-(-first_ms // 1000) for first_ms, _ in known), default=1)
    last_s = min(((last_ms - 1) // 1000 for _, last_ms in known), default=0)
    if first_s > last_s:
        return Line("Archive", f"the nodes have no time in common yet; {ask}")
    period = f"from {_show_time(first_s)} to {_show_time(last_s)}"
    if any(node.state == "down" and not node.has_left for node in status.nodes):
        return Line("Archive", f"the running nodes have their data {period}; {ask}")
    return Line("Archive", f"can be restored at least {period}; {ask}")


def _show_time(unix_s: int) -> str:
    """Return a local time in the form that `--at` takes."""
    return dt.datetime.fromtimestamp(unix_s, dt.UTC).astimezone().isoformat().replace("+00:00", "Z")
