"""Write conf/respkv.conf from the directives and the documentation below each of them, and their forms for the chart.

Tests compare both files with the directives.
"""

from __future__ import annotations

import ast
import inspect
import sys
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from respkv.config.conf_file import line_for  # noqa: E402 - found only once the path is set
from respkv.config.conf_lines import CHANNELS, EDIT_QUORUM, WATCHED  # noqa: E402
from respkv.config.database_directives import PER_DATABASE, SHARDS, Databases  # noqa: E402
from respkv.config.directive import INT64_MAX, AnyDirective, Choice, Integer, Memory, Quorum, YesNo, show_memory  # noqa: E402
from respkv.config.directives import BY_NAME, GROUPS  # noqa: E402
from respkv.config.settings import Settings  # noqa: E402
from tools.chart_directives import table  # noqa: E402

CONF = ROOT / "conf" / "respkv.conf"
NAMES = ROOT / "conf" / "helm" / "directives.txt"
WIDTH = 100
INTRODUCTION = """\
The configuration of a respkv node.

    respkv server /path/to/respkv.conf [--directive value ...]

This file is generated. Every line but `edit-quorum majority` shows the default, so you only need the lines that you \
change. Those that concern the cluster or its passwords are commented out, so that this file changes nothing if it \
replaces that of a member by mistake. docs/reference/configuration.md lists all directives in tables.

Each line has the name of a directive, in any case, and its arguments. Put an argument with spaces between double \
quotes, where \\n, \\t and \\xHH are understood, or between single quotes. `include PATH` reads another file, or \
all files that match a pattern like /etc/respkv/*.conf. If a directive is set several times, the last line wins. \
Options of the command line, such as --port 7001, override this file. The file may be UTF-8, or UTF-16 with \
a byte order mark. With all that it includes, it may have 4 MB.

A line that begins with `#!since RELEASE` is no comment: the rest of it counts from that release on, so nodes of \
several releases can share a file.

Numbers of bytes may have a unit: 1k is 1000 bytes and 1kb is 1024 bytes, and so on for m, mb, g and gb.

Scope `cluster`: all nodes have the same value, and CONFIG SET on any node changes it everywhere. The cluster \
remembers the change, and a line of this file applies again only after an edit. Scope `node`: each node has its own \
value. "At start": CONFIG SET cannot change it."""
INCLUDES = """\
INCLUDES

An included file is read at the position of its line. CONFIG REWRITE does not change included files; it writes to \
the end of this file instead. A relative path that matches nothing in the working directory is looked up in `dir`, \
if an earlier line has set that.

    include /etc/respkv/common.conf"""

USERS = """\
USERS

`user NAME RULES` adds a user, with rules as in ACL SETUSER. Like the directives of the scope `cluster`, users \
belong to the cluster: these lines apply when it is created, and after an edit (see edit-quorum).

    user alice on #<SHA-256 of the password> ~app:* +@all -@dangerous"""


def documentation(group: type) -> dict[str, str]:
    """Return the string below each directive of a group, by the directive's name."""
    found: dict[str, str] = {}
    name = ""
    for statement in ast.parse(inspect.getsource(group)).body[0].body:  # type: ignore[attr-defined]
        if isinstance(statement, ast.Assign) and isinstance(statement.targets[0], ast.Name):
            name = statement.targets[0].id.replace("_", "-")
        elif name and isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
            found[name] = inspect.cleandoc(str(statement.value.value))
    return found


def reference_conf() -> str:
    """Return the text of conf/respkv.conf."""
    parts = [_comment(INTRODUCTION), _heading(INCLUDES), _heading(USERS)]
    for group in GROUPS:
        parts.append(_heading_of(group))
        parts += [_entry(BY_NAME[name], text) for name, text in documentation(group).items()]
    parts.append(_heading_of(Databases))
    parts += [
        _comment(f"{text}\n\nRange: {range_of(kind) or 'any text'}.\n\n    dbN-{kind.name} VALUE")
        for kind, text in database_documentation()
    ]
    return "\n\n".join(parts) + "\n"


def names() -> str:
    """Return the text of conf/helm/directives.txt."""
    return table(NAMES.read_text())


def database_documentation() -> list[tuple[AnyDirective, str]]:
    """Return the kind and the documentation of each `dbN-NAME`."""
    texts = documentation(Databases)
    return [(family.kind, texts[family.kind.name]) for family in PER_DATABASE]


def _heading_of(group: type) -> str:
    introduction = (inspect.getdoc(group) or "").partition("\n\n")[2]
    return _heading(f"{title_of(group).upper()}\n\n{introduction}")


def title_of(group: type) -> str:
    """Return the title of a group of directives, which is the first line of its docstring."""
    return (group.__doc__ or "").partition("\n")[0].rstrip(".")


def range_of(directive: AnyDirective) -> str:
    """Return which arguments a directive takes, in a few words."""
    match directive:
        case YesNo():
            return "yes or no"
        case Choice():
            return " | ".join(choice or '""' for choice in directive.choices)
        case Quorum():
            return f"one | quorum | all | {directive.minimum} to {directive.maximum}"
        case Integer():
            show = show_memory if isinstance(directive, Memory) else str
            if directive.minimum == directive.maximum:
                return show(directive.minimum)
            if directive.maximum == INT64_MAX:
                return f"{show(directive.minimum)} or more"
            capped = " (more is lowered to that)" if directive.is_capped else ""
            return f"{show(directive.minimum)} to {show(directive.maximum)}{capped}"
        case _:
            return ""


def belongs_to_cluster(directive: AnyDirective) -> bool:
    """Return whether all nodes have the same value. The ring keeps `db0-shards`, so that is not marked as shared."""
    return directive.is_shared or directive.name == SHARDS


def _entry(directive: AnyDirective, text: str) -> str:
    scope = "cluster" if belongs_to_cluster(directive) else "node"
    facts = {
        "Unit": directive.unit,
        "Range": range_of(directive),
        "Default": directive.default or '""',
        "Alias": directive.alias,
        "Scope": f"{scope}, at start" if directive.at_start else scope,
    }
    summary = ". ".join(f"{name}: {fact}" for name, fact in facts.items() if fact) + "."
    line = line_for(directive.name, directive.words(Settings().value(directive)))
    if directive.name == EDIT_QUORUM:
        line = line_for(EDIT_QUORUM, ["majority"])
    elif directive.name in {*WATCHED, CHANNELS}:
        line = f"#\n# {line}"
    return "\n".join([_comment("\n\n".join([text, summary])), line])


def _heading(text: str) -> str:
    title, _, rest = text.partition("\n\n")
    heading = f"{f'#### {title} ':#<{WIDTH}}"
    return f"{heading}\n\n{_comment(rest)}" if rest else heading


def _comment(text: str) -> str:
    paragraphs = []
    for paragraph in text.split("\n\n"):
        indent = "#     " if paragraph.startswith("    ") else "# "
        wrapped = textwrap.fill(
            paragraph.strip(),
            WIDTH,
            initial_indent=indent,
            subsequent_indent=indent,
            break_long_words=False,
            break_on_hyphens=False,
        )
        paragraphs.append(wrapped)
    return "\n#\n".join(paragraphs)


def main() -> None:
    """Write the files."""
    for path, text in ((CONF, reference_conf()), (NAMES, names())):
        path.write_text(text)
        print(f"wrote {path.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
