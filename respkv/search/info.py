"""Encodes the reply of FT.INFO."""

from __future__ import annotations

from typing import Any, Final

from respkv.databases import shown
from respkv.resp import writer
from respkv.search.definitions import STOP_WORDS, TAG, TEXT, Definition, Field
from respkv.search.results import Statistics

_FLAGS: Final = b"CASESENSITIVE SORTABLE UNF NOSTEM NOINDEX WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING".split()


def info_reply(definition: Definition, statistics: Statistics, progress: float, is_resp3: bool) -> bytes:  # noqa: FBT001
    """Return the reply to FT.INFO. `progress` is the fraction of the keys that the index has read."""
    megabytes = statistics.memory_bytes / 2**20
    info: dict[str, Any] = {
        "index_name": _status(definition.name),
        "index_options": [],
        "index_definition": {
            "key_type": "JSON" if definition.is_json else "HASH",
            "prefixes": list(map(_status, definition.prefixes)),
            "default_score": definition.score,
        },
        "attributes": [_attribute(field, is_resp3=is_resp3) for field in definition.fields],
        "num_docs": statistics.documents,
        "max_doc_id": statistics.documents,
        "num_terms": statistics.terms,
        "num_records": statistics.words,
        "total_index_memory_sz_mb": megabytes,
        "hash_indexing_failures": statistics.failures,
        "indexing": int(progress < 1),
        "percent_indexed": float(progress),
    }
    if definition.stop_words is not STOP_WORDS:
        info["stopwords_list"] = sorted(definition.stop_words)
    info["Index Errors"] = {
        "indexing failures": statistics.failures,
        "last indexing error": _status(statistics.last_error or b"N/A"),
        "last indexing error key": shown(statistics.last_error_key) or b"N/A",
    }
    return _with_statuses(info, 3 if is_resp3 else 2)


def _attribute(field: Field, *, is_resp3: bool) -> object:
    facts: dict[str, Any] = {
        "identifier": _status(field.identifier),
        "attribute": _status(field.name),
        "type": field.kind,
    }
    if field.kind == TEXT:
        facts["WEIGHT"] = field.weight
    elif field.kind == TAG:
        facts["SEPARATOR"] = _status(field.separator)
    elif space := field.space:
        facts |= {"algorithm": space.algorithm, "data_type": space.number_type, "dim": space.dimensions}
        facts["distance_metric"] = space.metric
        if space.algorithm == "HNSW":
            for name, usual in (("M", 16), ("ef_construction", 200), ("ef_runtime", 10)):
                facts[name] = int(space.tuning.get(name.upper().encode(), usual))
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
