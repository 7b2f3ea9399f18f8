"""Dialects 3 and 4: a reply shows a field or path of a JSON document as the JSON array of all its matches.

The steps of an aggregation still read the first match. So a row carries each array under a second, hidden name, and
`shown_row` puts it in the place of the first match.
"""

from __future__ import annotations

from typing import Final

from respkv.datatypes.json.paths import parse_path
from respkv.errors import ClientError
from respkv.search.arguments import quoted, unsupported
from respkv.search.documents import Loaded, parse_loaded
from respkv.search.expressions import Row
from respkv.search.query_tree import Search
from respkv.search.results import Upgrade
from respkv.search.steps import Compute, Group, Pipeline

_HIDDEN: Final = b"\0all matches\0"


def return_all_matches(search: Search) -> None:
    if search.styles:
        raise unsupported("HIGHLIGHT or SUMMARIZE of JSON with DIALECT 3 or 4")
    search.query.ask_for(Upgrade.REQUIRED)
    search.has_all_matches = True
    if search.returned:
        search.returned = [item._replace(has_all_matches=True) for item in search.returned]


def load_all_matches(search: Search, pipeline: Pipeline) -> None:
    """Add the hidden properties to a planned aggregation."""
    search.query.ask_for(Upgrade.REQUIRED)
    explicit = {item.name for item in parse_loaded(search.definition, pipeline.load_words, "LOAD")}
    # Redis takes a SORTABLE field that is not named in LOAD from the index, which has no array.
    arrays = {
        name: item
        for name, item in pipeline.loaded.items()
        if item.path and (name in explicit or not (item.field and b"SORTABLE" in item.field.flags))
    }
    for name, item in arrays.items():
        pipeline.loaded[name] = item._replace(is_whole=False)
    if pipeline.loads_all:
        arrays.setdefault(b"$", Loaded(b"$", b"$", None, parse_path(b"$")))
    for step in pipeline.steps:
        if isinstance(step, Compute) and step.name is not None:
            _refuse_copies([step.text.strip(b"() \t").removeprefix(b"@")], arrays)
            arrays.pop(step.name, None)
        elif isinstance(step, Group):
            # TOLIST and FIRST_VALUE return values that they have read. All other reducers return a number.
            copied = [reducer.reads[0] for reducer in step.reducers if not isinstance(reducer.empty, float)]
            _refuse_copies([*step.names, *copied], arrays)
            return
    for name, item in arrays.items():
        pipeline.loaded[_HIDDEN + name] = Loaded(_HIDDEN + name, _HIDDEN + name, None, item.path, has_all_matches=True)
        pipeline.needs_documents = True


def _refuse_copies(names: list[bytes], arrays: dict[bytes, Loaded]) -> None:
    """Redis does not document whether a step that passes a value on unchanged gives the array or the first match."""
    for name in names:
        if name in arrays:
            raise ClientError(
                f"DIALECT 3 and 4 are not supported for a step that groups by the JSON property {quoted(name)}, or "
                "copies it. Send DIALECT 2"
            )


def shown_row(row: Row) -> Row:
    """Return a row as the reply shows it."""
    hidden = [name for name in row if name.startswith(_HIDDEN)]
    if hidden:
        row = dict(row)
        for name in hidden:
            row[name.removeprefix(_HIDDEN)] = row.pop(name)
    return row
