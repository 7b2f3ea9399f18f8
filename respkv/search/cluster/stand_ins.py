"""Decides which queries the index from before an FT.ALTER may answer while the wider one is built. Pure.

FT.ALTER builds a new index with the added fields, which takes time. Meanwhile the former index stands in for it.

Rule: A query that needs a new field is never answered without it. A word without a field needs all TEXT fields.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from respkv.errors import ClientError
from respkv.search.definitions import Definition, Field
from respkv.search.requests import parse_aggregate, parse_search


def can_answer(former: Definition, wider: Definition, words: Sequence[bytes], *, is_aggregation: bool) -> bool:
    """Return whether a replica needs only the fields of `former` for a query.

    RETURN needs no field of the index, because the coordinator reads the documents.
    """
    new = wider.by_name.keys() - former.by_name.keys()
    try:
        if is_aggregation:
            parse_aggregate(former, words)
            request = parse_aggregate(wider, words)
            search, used = request.search, [item.field for item in request.pipeline.loaded.values()]
        else:
            parse_search(former, words)
            search, used = parse_search(wider, words), []
    except ClientError:
        return False
    return new.isdisjoint(_names_of_fields([search.query.root, search.sort_field, used]))


def _names_of_fields(parts: list[object]) -> set[bytes]:
    """Return the names of all fields in some trees of dataclasses and sequences."""
    names: set[bytes] = set()
    seen: set[int] = set()
    while parts:
        part = parts.pop()
        if isinstance(part, Field):
            names.add(part.name)
        elif isinstance(part, list | tuple):
            # All words without a field share one tuple of fields.
            if id(part) not in seen:
                seen.add(id(part))
                parts += part
        elif dataclasses.is_dataclass(part):
            parts += [getattr(part, each.name) for each in dataclasses.fields(part)]
    return names
