"""What a planted bug is: methods of the node to replace, and the scenario in which the bug can show."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from respkv.simulation.features import Feature

Patch = tuple[Any, str, Any]
"""A class or module, the name of a function or constant in it, and what replaces that."""

STRICT = {"replication-factor": "3", "read-quorum": "quorum", "write-quorum": "quorum", "sloppy-quorum": "no"}
SLOPPY = {**STRICT, "sloppy-quorum": "yes"}


@dataclass(frozen=True)
class Bug:
    """A planted bug."""

    patches: Callable[[], list[Patch]]
    faults: tuple[str, ...] | None
    """The faults that it needs. None keeps those of the seed."""
    rare: str
    """The rare feature that it needs: a name in `scenario.RARE`."""
    directives: dict[str, str]
    changes: dict[str, Any]
    """Other fields of the scenario."""
    features: frozenset[Feature]
    kind: str
    """What a mixed seed must have drawn to be worth playing: these features, and this kind of commands."""


BUGS: dict[str, Bug] = {}
"""All planted bugs by name."""


def bug(
    name: str,
    *,
    faults: tuple[str, ...] | None = None,
    rare: str = "",
    directives: dict[str, str] | None = None,
    features: Collection[Feature] = (),
    kind: str = "",
    **changes: Any,
) -> Callable[[Callable[[], list[Patch]]], None]:
    """Register a function that returns the patches of a bug."""

    def register(patches: Callable[[], list[Patch]]) -> None:
        BUGS[name] = Bug(patches, faults, rare, directives or {}, changes, frozenset(features), kind)

    return register
