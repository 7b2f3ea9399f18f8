"""Write the tables of commands, directives and metrics into the pages of the manual. A test compares them.

A table stands between the lines `<!-- generated: NAME -->` and `<!-- end of NAME -->`. The rest is written by hand.
"""

from __future__ import annotations

import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

import respkv.commands.registry  # noqa: E402, F401 - fills the table
from respkv import formats  # noqa: E402
from respkv.cli.console.exposition import exposition  # noqa: E402
from respkv.config import legacy, redis_directives  # noqa: E402
from respkv.config.directive import AnyDirective  # noqa: E402
from respkv.config.directives import BY_NAME, GROUPS  # noqa: E402
from respkv.engine.table import COMMANDS, all_entries, text_of  # noqa: E402
from tools import command_line  # noqa: E402
from tools.generate_conf import belongs_to_cluster, database_documentation, documentation, range_of, title_of  # noqa: E402

README = ROOT / "README.md"
MANUAL = [README, *sorted((ROOT / "docs").rglob("*.md"))]
PAGES = [
    *MANUAL,
    ROOT / "CHANGELOG.md",
    *sorted(page for name in ("conf", "respkv", "tests", "tools") for page in (ROOT / name).rglob("*.md")),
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
    "json": "JSON documents",
    "search": "Search",
    "bf": "Bloom filters",
    "geo": "Geospatial",
    "generic": "Keys",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "pubsub": "Pub/sub",
    "connection": "Connection",
    "server": "Server",
    "cluster": "Cluster",
}
_DIRECTIVE_COLUMNS = "directive | default | range | meaning"


def commands_table() -> str:
    """Return all supported commands and subcommands, by group."""
    rows: dict[str, list[str]] = {title: [] for title in TITLES.values()}
    for command in sorted(COMMANDS.values(), key=lambda command: command.name):
        if command.unsupported:
            continue
        names = " ".join(name.decode() for name, each in command.subcommands.items() if not each.unsupported)
        rows[TITLES[command.group]].append(f"`{command.name}` ({names})" if names else f"`{command.name}`")
    return _table("group | commands", [f"{title} | {' '.join(names)}" for title, names in rows.items()])


def unsupported_commands_table() -> str:
    """Return the commands and subcommands that only return an error, grouped by the reason in their description."""
    by_reason: dict[str, list[str]] = {}
    for command in sorted(all_entries(), key=lambda command: command.name):
        if command.unsupported:
            _, reason = text_of(command).removesuffix(".").split(", because ")
            by_reason.setdefault(reason, []).append(command.name.replace("|", " "))
    return _table("command | is refused because", [f"{_names(names)} | {why}" for why, names in by_reason.items()])


def cluster_directives_table() -> str:
    """Return the directives that are the same on all nodes."""
    rows = [row for group in GROUPS for row in _directive_rows(group, is_shared=True)]
    rows += [f"`dbN-{kind.name}` | unset | {_meaning(kind, text)}" for kind, text in database_documentation()]
    return _table(_DIRECTIVE_COLUMNS, rows)


def node_directives_tables() -> str:
    """Return the directives that each node has for itself, with a heading and a table for each group."""
    groups = {title_of(group): _directive_rows(group, is_shared=False) for group in GROUPS}
    return "\n\n".join(f"### {title}\n\n{_table(_DIRECTIVE_COLUMNS, rows)}" for title, rows in groups.items() if rows)


def earlier_directives_table() -> str:
    """Return the directives of earlier releases, with their successors."""
    rows = [f"`{name}` | `{successor}`" for name, successor in legacy.SUCCESSORS.items()]
    return _table("directive | successor", [*rows, f"{', '.join(f'`{name}`' for name in legacy.IGNORED)} | no effect"])


def working_directives_of_redis() -> str:
    """Return a paragraph with the directives of Redis that work."""
    return textwrap.fill(_names(sorted(redis_directives.WORKING)) + ".", 120, break_on_hyphens=False)


def directives_without_meaning_table() -> str:
    """Return the directives of Redis that are accepted and change nothing, grouped by the reason."""
    rows = [f"`{name}` | {reason}" for name, reason in redis_directives.WITHOUT_EFFECT.items()]
    for group in redis_directives.GROUPS_WITHOUT_MEANING:
        names = _names(each.name for each in redis_directives.declared_in(group))
        rows.append(f"{names} | {' '.join((inspect.getdoc(group) or '').split()).removesuffix('.')}")
    return _table("directives | why they change nothing", rows)


def refused_directives_table() -> str:
    """Return the directives of Redis that are refused, with the values that are accepted all the same."""
    accepted = {"loadmodule": ", ".join(f"{name}.so" for name in redis_directives.MODULES)}
    rows = [f"`{name}` | {accepted.get(name, 'never')} | {reason}" for name, reason in redis_directives.REFUSED.items()]
    rows += _rows_of_values(redis_directives.Restricted)
    return _table("directives | accepted | why, and what to use instead", rows)


def unsupported_directives_table() -> str:
    """Return the directives of Redis whose other values cause a warning."""
    return _table(
        "directives | no warning | why, and what to use instead", _rows_of_values(redis_directives.Unsupported)
    )


def _rows_of_values(group: type) -> list[str]:
    by_values: dict[redis_directives.Only, list[str]] = {}
    for directive in redis_directives.declared_in(group):
        (only,) = [each for each in (directive.check, directive.caveat) if isinstance(each, redis_directives.Only)]
        by_values.setdefault(only, []).append(directive.name)
    rows = []
    for only, names in by_values.items():
        values = ", ".join(value or '""' for value in only.values)
        rows.append(f"{_names(names)} | {values} | {only.reason}")
    return rows


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def features_table() -> str:
    """Return the features, with their formats."""
    rows = [f"{feature.format} | {feature.name} | {feature.trigger} | {feature.until}" for feature in formats.FEATURES]
    return _table("format | feature | what begins the switch | until the switch", rows)


def metrics_table() -> str:
    """Return the metrics for Prometheus, with their types and help texts."""
    families = re.findall(r"^# HELP (\w+) (.*)\.\n# TYPE \w+ (\w+)$", exposition([], {}).decode(), re.MULTILINE)
    return _table("metric | type | meaning", [f"`{name}` | {kind} | {text}" for name, text, kind in sorted(families)])


def info_fields() -> list[tuple[str, str]]:
    """Return the names and meanings of respkv's own fields of INFO, from the comments `# INFO name: Meaning.`."""
    source = "".join(path.read_text() for path in (ROOT / "respkv").rglob("*.py"))
    found = re.findall(r"^ *# INFO (\w+): (.+)\.$", source, re.MULTILINE)
    return sorted((f"respkv_{name}", meaning) for name, meaning in found)


def info_table() -> str:
    """Return respkv's own fields of INFO, with their meanings."""
    return _table("field | meaning", [f"`{name}` | {meaning}" for name, meaning in info_fields()])


def command_line_table() -> str:
    """Return the commands of `respkv`, with their exit codes."""
    return _table("command | what it does | exit codes", command_line.command_rows())


def connection_options_table() -> str:
    """Return the options that choose a node, and the commands that lack them."""
    table = _table("option | in the environment | default | meaning", command_line.connection_rows())
    return f"{table}\n\nAll commands take them, except {_names(command_line.unconnected_commands())}."


def command_options_table() -> str:
    """Return the other arguments and options of `respkv`."""
    return _table("command | argument or option | default | meaning", command_line.parameter_rows())


def _directive_rows(group: type, *, is_shared: bool) -> list[str]:
    """Return a row for each directive of one scope, with the first sentence of its documentation."""
    rows = []
    for name, text in documentation(group).items():
        directive = BY_NAME[name]
        if belongs_to_cluster(directive) == is_shared:
            alias = f" (`{directive.alias}`)" if directive.alias else ""
            at_start = " (at start)" if directive.at_start else ""
            unit = f" {directive.unit}" if directive.unit and directive.default.isdecimal() else ""
            rows.append(f"`{name}`{alias}{at_start} | {directive.default}{unit} | {_meaning(directive, text)}")
    return rows


def _meaning(directive: AnyDirective, text: str) -> str:
    """Return two cells: the arguments that a directive takes, and the first sentence of its documentation."""
    sentence = re.split(r"\.\s", text)[0].removesuffix(".").replace("\n", " ").replace("|", "\\|")
    return f"{range_of(directive).replace(' | ', ', ')} | {sentence}"


def _table(heading: str, rows: list[str]) -> str:
    # A bar inside a word, as in FILE|URL, would end its cell.
    rows = [re.sub(r"(?<=\w)\|(?=\w)", r"\\|", row) for row in rows]
    return "\n".join([f"| {heading} |", "|---" * (heading.count("|") + 1) + "|", *(f"| {row} |" for row in rows)])


TABLES: dict[str, Callable[[], str]] = {
    "commands": commands_table,
    "unsupported commands": unsupported_commands_table,
    "directives of the cluster": cluster_directives_table,
    "directives of a node": node_directives_tables,
    "directives of earlier releases": earlier_directives_table,
    "working directives of Redis": working_directives_of_redis,
    "directives without meaning": directives_without_meaning_table,
    "unsupported directives": unsupported_directives_table,
    "refused directives": refused_directives_table,
    "features": features_table,
    "metrics": metrics_table,
    "fields of INFO": info_table,
    "commands of the command line": command_line_table,
    "options to connect": connection_options_table,
    "options of the commands": command_options_table,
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
