"""Formats numbers for people. Pure."""

from __future__ import annotations

UNKNOWN = "?"


def show_nodes(count: int) -> str:
    """Format a number of nodes: `1 node`, `5 nodes`."""
    return "1 node" if count == 1 else f"{count} nodes"


def show_bytes(count: int | None) -> str:
    """Format a size: `1.21 GiB`."""
    if count is None:
        return UNKNOWN
    return _scaled(count, step=1024, units=("B", "KiB", "MiB", "GiB", "TiB", "PiB"), gap=" ")


def show_count(count: int | None) -> str:
    """Format a number: `12.4k`."""
    if count is None:
        return UNKNOWN
    return _scaled(count, step=1000, units=("", "k", "M", "G", "T"), gap="")


def show_share(ratio: float | None) -> str:
    """Format a ratio: `25.4%`."""
    return UNKNOWN if ratio is None else f"{ratio * 100:.1f}%"


def show_duration(seconds: float | None) -> str:
    """Format a duration with its two greatest units: `58s`, `2m11s`, `3h05m`, `3d04h`."""
    if seconds is None:
        return UNKNOWN
    minutes, seconds = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d{hours:02}h"
    if hours:
        return f"{hours}h{minutes:02}m"
    return f"{minutes}m{seconds:02}s" if minutes else f"{seconds}s"


def _scaled(count: int, *, step: int, units: tuple[str, ...], gap: str) -> str:
    """Format a number with three significant digits and a unit."""
    amount, place = float(count), 0
    # Without the 0.5, 999.95 would be shown as 1000 of the smaller unit.
    while amount >= step - 0.5 and place < len(units) - 1:
        amount /= step
        place += 1
    if place == 0:
        return f"{count}{gap}{units[0]}"
    decimals = 2 if amount < 9.995 else 1 if amount < 99.95 else 0
    return f"{amount:.{decimals}f}{gap}{units[place]}"


def show_databases(numbers: list[int]) -> str:
    return f"database{'s' * (len(numbers) > 1)} {', '.join(map(str, numbers))}"
