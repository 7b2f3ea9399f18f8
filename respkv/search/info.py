"""Encodes the reply of FT.INFO.

The reply describes the definition of an index, its statistics, and how far it is built.

Rule: The fields up to `stopwords_list` keep their positions, which are those of RediSearch 2.4, because node-redis 4
reads them by position. The fields that Redis has added since then come after them.
"""

from __future__ import annotations

from typing import Any, Final

from respkv.databases import shown
from respkv.resp import writer
from respkv.search.definitions import APPROXIMATE, ENGLISH, STOP_WORDS, TAG, TEXT, Definition, Field
from respkv.search.results import CursorCounts, Statistics

_MEGABYTE: Final = 2**20
_NO_CURSORS: Final = CursorCounts()
_TUNING: Final = {
    "HNSW": {"M": 16, "ef_construction": 200, "ef_runtime": 10},
    "SVS-VAMANA": {"graph_max_degree": 32, "construction_window_size": 200},
}
"""The options of vector fields that FT.INFO shows, with their defaults in Redis."""
_FLAGS: Final = b"CASESENSITIVE SORTABLE UNF NOSTEM NOINDEX WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING".split()


def info_reply(
    definition: Definition,
    statistics: Statistics,
    progress: float,
    is_resp3: bool,  # noqa: FBT001
    *,
    cursors: CursorCounts = _NO_CURSORS,
) -> bytes:
    """Return the reply to FT.INFO. `progress` is the fraction of the keys that the index has read."""
    info: dict[str, Any] = {
        "index_name": _status(definition.name),
        "index_options": _index_options(definition),
        "index_definition": _index_definition(definition),
        "attributes": [_attribute(field, is_resp3=is_resp3) for field in definition.fields],
        **_sizes(statistics),
        "hash_indexing_failures": statistics.failures,
        "indexing": int(progress < 1),
        "percent_indexed": float(progress),
        "gc_stats": _gc_stats(statistics),
        "cursor_stats": {
            "global_idle": cursors.total,
            "global_total": cursors.total,
            "index_capacity": cursors.limit,
            "index_total": cursors.of_index,
        },
    }
    if definition.stop_words is not STOP_WORDS:
        info["stopwords_list"] = sorted(definition.stop_words)
    info |= {
        "tag_overhead_sz_mb": 0.0,
        "text_overhead_sz_mb": 0.0,
        "total_index_memory_sz_mb": statistics.memory_bytes / _MEGABYTE,
        "geoshapes_sz_mb": 0.0,
        "total_indexing_time": 0.0,
        "number_of_uses": 0,
        "cleaning": 0,
        "dialect_stats": {f"dialect_{number}": 0 for number in (1, 2, 3, 4)},
        "Index Errors": {
            "indexing failures": statistics.failures,
            "last indexing error": _status(statistics.last_error or b"N/A"),
            "last indexing error key": shown(statistics.last_error_key) or b"N/A",
            "background indexing status": "OK",
        },
        "field statistics": [_names(field) for field in definition.fields],
    }
    return _with_statuses(info, 3 if is_resp3 else 2)


def _index_options(definition: Definition) -> list[str]:
    """Return the options without a value. Backups and exports rebuild the definition from them."""
    no_highlights = ["NOHL"] * (not definition.allows_highlights)
    return [*definition.options_since_0_8_0, *no_highlights, *[APPROXIMATE.decode()] * definition.is_approximate]


def _index_definition(definition: Definition) -> dict[str, Any]:
    facts: dict[str, Any] = {
        "key_type": "JSON" if definition.is_json else "HASH",
        "prefixes": list(map(_status, definition.prefixes)),
    }
    if definition.language != ENGLISH:
        facts["default_language"] = definition.language
    return facts | {"default_score": definition.score, "indexes_all": "false"}


def _sizes(statistics: Statistics) -> dict[str, int | float]:
    """Return the counts and sizes. Positions of words, sortable values and keys have no structures of their own."""
    usage = statistics.usage
    return {
        "num_docs": statistics.documents,
        "max_doc_id": statistics.documents,
        "num_terms": statistics.terms,
        "num_records": statistics.words,
        "inverted_sz_mb": usage.searchable_bytes / _MEGABYTE,
        "vector_index_sz_mb": usage.vector_bytes / _MEGABYTE,
        "total_inverted_index_blocks": 0,
        "offset_vectors_sz_mb": 0.0,
        "doc_table_size_mb": usage.row_bytes / _MEGABYTE,
        "sortable_values_size_mb": 0.0,
        "key_table_size_mb": 0.0,
        "records_per_doc_avg": statistics.words / max(statistics.documents, 1),
        "bytes_per_record_avg": usage.searchable_bytes / usage.words if usage.words else 0.0,
        "offsets_per_term_avg": 0.0,
        "offset_bits_per_record_avg": 0.0,
    }


def _gc_stats(statistics: Statistics) -> dict[str, float]:
    """Describe the compactions of segments, which do the job of Redis's garbage collector. They are not timed."""
    return {
        "bytes_collected": float(statistics.usage.collected_bytes),
        "total_ms_run": 0.0,
        "total_cycles": float(statistics.usage.compactions),
        "average_cycle_time_ms": 0.0,
        "last_run_time_ms": 0.0,
        "gc_numeric_trees_missed": 0.0,
        "gc_blocks_denied": 0.0,
    }


def _names(field: Field) -> dict[str, Any]:
    return {"identifier": _status(field.identifier), "attribute": _status(field.name)}


def _attribute(field: Field, *, is_resp3: bool) -> object:
    facts: dict[str, Any] = _names(field) | {"type": field.kind}
    if field.kind == TEXT:
        facts["WEIGHT"] = field.weight
    elif field.kind == TAG:
        facts["SEPARATOR"] = _status(field.separator)
    elif space := field.space:
        facts |= {"algorithm": space.algorithm, "data_type": space.number_type, "dim": space.dimensions}
        facts["distance_metric"] = space.metric
        for name, usual in _TUNING.get(space.algorithm, {}).items():
            facts[name] = int(space.tuning.get(name.upper().encode(), usual))
        if space.algorithm == "SVS-VAMANA":
            facts["compression"] = "NO_COMPRESSION"
    flags = [flag.decode() for flag in _FLAGS if flag in field.flags]
    return {**facts, "flags": flags} if is_resp3 else [*(part for pair in facts.items() for part in pair), *flags]


def _status(word: bytes) -> object:
    """Encode a client's word as a simple string, as Redis does, unless it has line breaks."""
    return word if b"\r" in word or b"\n" in word else writer.Encoded(b"+%b\r\n" % word)


def _with_statuses(value: object, resp: int) -> bytes:
    """Encode a nested value. Each `str` becomes a simple string."""
    if isinstance(value, str):
        return writer.simple(value)
    if isinstance(value, dict):
        return writer.mapping([(writer.simple(name), _with_statuses(each, resp)) for name, each in value.items()], resp)
    if isinstance(value, list):
        return writer.array([_with_statuses(each, resp) for each in value])
    return writer.encode(value, resp)
