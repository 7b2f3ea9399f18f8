"""The fields of FT.INFO: their positions, and the figures that an index keeps for them."""

from __future__ import annotations

import msgspec

from respkv.search.info import info_reply
from respkv.search.results import Statistics, Usage, add_statistics
from tests.support.search import Shards, parsed

READ_BY_POSITION = (
    b"index_name index_options index_definition attributes num_docs max_doc_id num_terms num_records inverted_sz_mb "
    b"vector_index_sz_mb total_inverted_index_blocks offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb "
    b"key_table_size_mb records_per_doc_avg bytes_per_record_avg offsets_per_term_avg offset_bits_per_record_avg "
    b"hash_indexing_failures indexing percent_indexed gc_stats cursor_stats stopwords_list"
).split()


def info_of(shards, *, is_resp3=True):
    statistics = shards.indexes[0].statistics(shards.shares[0], 0)
    return parsed(info_reply(shards.definition, statistics, 1, is_resp3))


def test_fields_are_where_node_redis_4_reads_them():
    info = info_of(Shards("STOPWORDS 1 the SCHEMA t TEXT"), is_resp3=False)
    assert info[:50:2] == READ_BY_POSITION
    assert info[45][:6:2] == [b"bytes_collected", b"total_ms_run", b"total_cycles"]
    assert info[47][::2] == [b"global_idle", b"global_total", b"index_capacity", b"index_total"]


def test_the_sizes_are_parts_of_the_total():
    shards = Shards("SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2")
    for number in range(10):
        shards.put(b"%d" % number, {b"t": b"red green blue", b"v": bytes(4096)})
    info = info_of(shards)
    names = (b"inverted_sz_mb", b"vector_index_sz_mb", b"doc_table_size_mb", b"total_index_memory_sz_mb")
    postings, vectors, rows, total = (float(info[name]) * 2**20 for name in names)
    assert 40_960 <= vectors < 45_000
    assert min(postings, rows) > 0
    assert 0.9 * total < postings + vectors + rows <= total
    assert float(info[b"records_per_doc_avg"]) == 3
    assert float(info[b"bytes_per_record_avg"]) == postings / 30


def test_compactions_are_shown_as_garbage_collection():
    shards = Shards("SCHEMA t TEXT")
    shards.put(b"a", {b"t": b"word"})
    index = shards.indexes[0]
    index.remove(b"a")
    dead_bytes = index.reclaimable_bytes
    while index.tidy():
        pass
    collected = info_of(shards)[b"gc_stats"]
    assert (float(collected[b"total_cycles"]), float(collected[b"bytes_collected"])) == (1, dead_bytes)


def test_the_sizes_are_those_of_the_fullest_node_even_beside_an_earlier_release():
    earlier = msgspec.convert([1, 2, 3, 400, 0, b"", b""], Statistics)
    fullest = Statistics(memory_bytes=500, usage=Usage(vector_bytes=300))
    assert add_statistics([earlier, fullest, Statistics(usage=Usage(vector_bytes=1))]).usage == fullest.usage
