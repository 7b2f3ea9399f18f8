"""Stores with a definition from when on an index with SKIPINITIALSCAN takes documents.

Nodes build their indexes again after a restart, and index the keys that move to them. So skipping the first scan would
make the replicas disagree. Instead, all of them leave out the documents whose last write is older than a *start* stamp.

Rule: A copy of an index gets the start 0. Imports and restores may write the keys before the definition, and the
stamps of another cluster mean nothing here.
"""

from __future__ import annotations

from collections.abc import Sequence

from respkv.search.definitions import SKIP_SCAN, START, Definition, parse_definition


def with_start(definition: Definition, *, stamp: int) -> Definition:
    """Return the definition to store for a new index. A start that it already has is kept."""
    if not definition.skips_scan or definition.start_stamp is not None:
        return definition
    return parse_definition(definition.name, _starting_at(stamp, definition.words))


def words_of_copy(definition: Definition) -> tuple[bytes, ...]:
    """Return the words for a copy of an index, which covers all copied documents."""
    is_limited = definition.skips_scan and definition.start_stamp != 0
    return _starting_at(0, definition.words) if is_limited else definition.words


def _starting_at(stamp: int, words: Sequence[bytes]) -> tuple[bytes, ...]:
    # The option comes first, so that the error of an earlier release names it.
    return SKIP_SCAN, START, b"%d" % stamp, *words
