"""The modules of Redis 8 whose commands respkv has built in, as MODULE LIST, INFO and HELLO name them.

respkv loads no modules. It reports them because clients look for a module before they use its commands.

Rule: A module is listed only once all members can run its commands. Client libraries choose features by this list, and
some cache it.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from respkv import formats
from respkv.engine.context import Context

VERSION: Final = 80400
"""The version that the modules of Redis 8.4 report."""


class Module(NamedTuple):
    """A module of Redis."""

    name: str
    group: str
    """The group of its commands."""
    feature: formats.Feature


BUILT_IN: Final = (
    Module("bf", group="bf", feature=formats.FILTERS),
    Module("search", group="search", feature=formats.SEARCH),
    Module("ReJSON", group="json", feature=formats.DOCUMENTS),
)


def _offered(context: Context) -> list[Module]:
    return [module for module in BUILT_IN if context.upgrades.is_read_by_all(module.feature)]


def listed_modules(context: Context) -> list[dict[str, Any]]:
    """Return the reply to MODULE LIST."""
    return [{"name": module.name, "ver": VERSION, "path": "", "args": []} for module in _offered(context)]


def module_fields(context: Context) -> dict[str, Any]:
    """Return the section of INFO."""
    rest = f"ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]"
    return {"module": [f"name={module.name},{rest}" for module in _offered(context)]}
