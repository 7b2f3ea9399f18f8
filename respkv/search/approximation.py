"""Marks the definitions whose `HNSW` and `SVS-VAMANA` fields are searched approximately.

An approximate vector search is faster, but may miss some of the nearest neighbours. Whether an index uses it is decided
when the index is created, and stored with its definition.

Rule: A stored definition without the mark is exact, so an index keeps the behaviour that it was created with. Whatever
creates an index again from its stored words must pass them through `words_to_recreate`.
"""

from __future__ import annotations

from collections.abc import Sequence

from respkv.errors import ClientError
from respkv.search.definitions import APPROXIMATE, DEFINITION_BYTES_MAX, EXACT, Definition, parse_definition
from respkv.search.initial_scan import words_of_copy


def without_exact(words: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the words of FT.CREATE without a leading EXACTVECTORS, which is never stored."""
    return tuple(words[1:] if words[0].upper() == EXACT else words)


def words_to_store(definition: Definition, *, is_exact: bool) -> tuple[bytes, ...]:
    """Return the words of a new index in a cluster that knows the mark. `is_exact` is for EXACTVECTORS."""
    if is_exact and definition.is_approximate:
        raise ClientError(f"FT.CREATE takes {EXACT.decode()} or {APPROXIMATE.decode()}, but not both")
    marked = (APPROXIMATE, *definition.words)
    fits = sum(map(len, marked)) + len(marked) <= DEFINITION_BYTES_MAX
    return marked if fits and not is_exact and _lacks_mark(definition) else definition.words


def words_to_recreate(name: bytes, words: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the words for an FT.CREATE that makes a copy of the index with the stored `words`."""
    try:
        definition = parse_definition(name, words)
    except ClientError:
        return tuple(words)  # FT.CREATE will name the problem.
    copied = words_of_copy(definition)
    return (EXACT, *copied) if _lacks_mark(definition) else copied


def _lacks_mark(definition: Definition) -> bool:
    spaces = [field.space for field in definition.fields if field.space]
    return not definition.is_approximate and any(space.algorithm != "FLAT" for space in spaces)
