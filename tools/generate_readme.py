"""Write the tables in the pages (README.md and others) from the tables of commands and directives.

A test compares them. A table stands between the lines `<!-- generated: NAME -->` and `<!-- end of NAME -->`. The rest
is written by hand.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

import respkv.commands.registry  # noqa: E402, F401 - fills the table
from respkv.config import legacy  # noqa: E402
from respkv.config.directive import AnyDirective  # noqa: E402
from respkv.config.directives import BY_NAME, GROUPS  # noqa: E402
from respkv.engine.table import COMMANDS  # noqa: E402
from tools.generate_conf import documentation, range_of, title_of  # noqa: E402

PAGES = [
    ROOT / "README.md",
    *sorted(page for name in ("conf", "docs", "respkv", "tests", "tools") for page in (ROOT / name).rglob("*.md")),
]
TITLES = {
    "string": "Strings and counters",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "stream": "Streams",
    "bitmap": "Bitmaps",
    "hyperloglog": "HyperLogLogs",
    "geo": "Places",
    "generic": "Keys",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "pubsub": "Messages",
    "connection": "Connection",
    "server": "Server",
    "cluster": "Cluster",
}


def commands_table() -> str:
    """Return all supported commands and subcommands, by group."""
    rows: dict[str, list[str]] = {title: [] for title in TITLES.values()}
    for command in sorted(COMMANDS.values(), key=lambda command: command.name):
        names = " ".join(name.decode() for name in command.subcommands)
        rows[TITLES[command.group]].append(f"`{command.name}` ({names})" if names else f"`{command.name}`")
    return _table("group | commands", [f"{title} | {' '.join(names)}" for title, names in rows.items()])


def cluster_directives_table() -> str:
    """Return the directives that are the same on all nodes, with the first sentence of their documentation."""
    rows = []
    for group in GROUPS:
        for name, text in documentation(group).items():
            directive = BY_NAME[name]
            if directive.is_shared:
                sentence = re.split(r"\.\s", text)[0].removesuffix(".").replace("\n", " ").replace("|", "\\|")
                alias = f" (`{directive.alias}`)" if directive.alias else ""
                unit = f" {directive.unit}" if directive.unit and directive.default.isdecimal() else ""
                choices = range_of(directive).replace(" | ", ", ")
                rows.append(f"`{name}`{alias} | {directive.default}{unit} | {choices} | {sentence}")
    return _table("directive | default | range | meaning", rows)


def node_directives_table() -> str:
    """Return the directives that each node has for itself, with their defaults."""
    rows = []
    for group in GROUPS:
        own = [BY_NAME[name] for name in documentation(group) if not BY_NAME[name].is_shared]
        if own:
            rows.append(f"{title_of(group)} | {', '.join(map(_with_default, own))}")
    return _table("group | directives with their defaults", rows)


def earlier_directives_table() -> str:
    """Return the directives of earlier releases, with their successors."""
    rows = [f"`{name}` | `{successor}`" for name, successor in legacy.SUCCESSORS.items()]
    return _table("directive | successor", [*rows, f"{', '.join(f'`{name}`' for name in legacy.IGNORED)} | no effect"])


def _with_default(directive: AnyDirective) -> str:
    default = directive.default or '""'
    return f"`{directive.name} {default}`{' (at start)' if directive.at_start else ''}"


def _table(heading: str, rows: list[str]) -> str:
    return "\n".join([f"| {heading} |", "|---" * (heading.count("|") + 1) + "|", *(f"| {row} |" for row in rows)])


TABLES: dict[str, Callable[[], str]] = {
    "commands": commands_table,
    "directives of the cluster": cluster_directives_table,
    "directives of a node": node_directives_table,
    "directives of earlier releases": earlier_directives_table,
}


def generated(text: str) -> str:
    """Return the text of a page with new tables."""
    for name, draw in TABLES.items():
        begin, end = f"<!-- generated: {name} -->\n", f"<!-- end of {name} -->"
        if begin in text:
            before, _, rest = text.partition(begin)
            text = f"{before}{begin}{draw()}\n{end}{rest.partition(end)[2]}"
    return text


def main() -> None:
    """Write the pages."""
    for page in PAGES:
        page.write_text(generated(page.read_text()))


if __name__ == "__main__":
    main()
