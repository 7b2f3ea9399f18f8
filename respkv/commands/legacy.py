"""What earlier releases offered to clients, built on what replaced it."""

from __future__ import annotations

from collections.abc import Iterable

from respkv.commands.context import Context
from respkv.config.legacy import IGNORED


def note_ignored(context: Context, given: Iterable[str]) -> None:
    """Log which of the given directives have no effect. Each is named once in the life of a node."""
    noted: set[str] = context.facts.setdefault("ignored_directives", set())
    if names := sorted((IGNORED.keys() & given) - noted):
        noted.update(names)
        context.turn.events.append(("notice", f"directives of an earlier release are accepted, but have no effect: {', '.join(names)}"))
