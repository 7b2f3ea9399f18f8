"""Approximate KNN: it finds what an exact scan finds, measures few rows, and gives up where bits say little."""

from __future__ import annotations

import numpy as np
import pytest

from respkv.errors import ClientError
from respkv.search.approximation import without_exact, words_to_recreate, words_to_store
from respkv.search.definitions import APPROXIMATE, DEFINITION_BYTES_MAX, EXACT, Space, parse_definition
from respkv.search.effort import Effort, finish
from respkv.search.requests import parse_search
from respkv.search.vectors import VectorColumn
from tests.support.search import Shards, words_in
from tools.benchmarks import recall

ROWS, SIZE = 4200, 300
ALL = np.arange(ROWS)


def embeddings(count=ROWS + 10, size=SIZE):
    """Unit vectors that vary in few directions, as those of a model do."""
    rng = np.random.default_rng(1)
    vectors = rng.standard_normal((count, 24), "f4") @ rng.standard_normal((24, size), "f4")
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def column_of(vectors, metric="COSINE", **tuning):
    tuning = {name.encode(): value for name, value in tuning.items()}
    column = VectorColumn(Space("HNSW", "FLOAT32", len(vectors[0]), metric, tuning, is_approximate=True))
    for vector in vectors:
        column.add(vector)
    return column


def measured(column, target, rows=ALL, hits=10, breadth=0.0):
    """Return how many rows a query measures, after checking its hits and their distances."""
    found, distances = finish(column.candidates(target, rows, Effort(), hits=hits, breadth=breadth))
    exact = finish(column.distances(target, rows, Effort()))
    np.testing.assert_array_equal(distances, exact[rows.searchsorted(found)])
    np.testing.assert_array_equal(np.sort(distances)[:hits], np.sort(exact)[:hits])
    return len(found)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("metric", "change"),
    [
        ("COSINE", lambda vectors: vectors),
        ("IP", lambda vectors: vectors),
        ("L2", lambda vectors: vectors * 50),
        ("COSINE", lambda vectors: vectors + 1),
        ("COSINE", lambda vectors: np.round(vectors * 400 + 128)),
        ("COSINE", lambda vectors: vectors * np.logspace(-30, 30, len(vectors), dtype="f4")[:, None]),
    ],
    ids=["cosine", "ip", "l2", "positive", "uint8", "extreme lengths"],
)
def test_few_rows_are_measured_and_the_nearest_are_among_them(metric, change):
    vectors = change(embeddings())
    column = column_of(vectors[:ROWS], metric)
    for rows in (ALL, ALL[1::2]):
        assert 400 < np.median([measured(column, vectors[row], rows) for row in range(ROWS // 2, ROWS // 2 + 9)]) < 600


@pytest.mark.parametrize("metric", ["IP", "L2"])
def test_one_vector_of_another_length_makes_the_scan_exact(metric):
    vectors = embeddings()
    vectors[3000] *= 9
    assert measured(column_of(vectors[:ROWS], metric), vectors[-1]) == ROWS


@pytest.mark.slow
def test_vectors_whose_bits_say_little_are_scanned_exactly():
    rng = np.random.default_rng(2)
    dominated = rng.standard_normal((ROWS + 10, SIZE), "f4")
    dominated[:, :3] *= 100
    sparse = rng.random((ROWS + 10, SIZE), "f4") * (rng.random((ROWS + 10, SIZE)) < 0.02)
    for vectors in (dominated, sparse, np.ones_like(sparse), np.zeros_like(sparse)):
        column = column_of(vectors[:ROWS])
        assert np.median([measured(column, target) for target in vectors[ROWS:]]) == ROWS


@pytest.mark.slow
def test_what_stays_exact():
    vectors = embeddings()
    column, target = column_of(vectors[:ROWS]), vectors[-1]
    assert measured(column, target, ALL[:1999]) == 1999
    assert measured(column, target, hits=22) == ROWS
    assert measured(column, target * 0) == ROWS
    assert measured(column_of(vectors[:ROWS, :255]), target[:255]) == ROWS
    column.add(vectors[-2:])
    assert measured(column, target, np.arange(ROWS + 1)) == ROWS + 1


def test_ef_runtime_of_the_field_or_the_query_lengthens_the_shortlist():
    vectors = embeddings()
    column = column_of(vectors[:ROWS], EF_RUNTIME=800)
    assert 800 < measured(column, vectors[-1]) < 1000
    assert 600 < measured(column, vectors[-1], breadth=600.0) < 800
    assert measured(column, vectors[-1], breadth=1e9) == ROWS


def test_rows_that_are_added_between_queries_and_rows_without_a_vector():
    vectors = embeddings()
    column = column_of(vectors[:2500], "L2")
    assert measured(column, vectors[-1], ALL[:2500]) < 600
    for row in range(2500, ROWS):
        column.add(vectors[row] if row % 2 else None)
    assert measured(column, vectors[ROWS - 1], np.concatenate((ALL[:2500], ALL[2501::2]))) < 600


def field(algorithm, options=""):
    return f"v VECTOR {algorithm} {6 + len(options.split())} TYPE FLOAT32 DIM {SIZE} DISTANCE_METRIC COSINE {options}"


def definition(text):
    return parse_definition(b"i", words_in(text))


def test_the_bits_count_as_memory():
    sizes = []
    for mark in ("", "APPROXIMATEVECTORS"):
        shards = Shards(f"{mark} SCHEMA {field('HNSW')}")
        shards.put(b"k", {b"v": embeddings(1).tobytes()})
        sizes.append(shards.indexes[0].memory_bytes)
    assert sizes[1] - sizes[0] == 40


@pytest.mark.parametrize("clause", ["EF_RUNTIME 900]", "SEARCH_WINDOW_SIZE 900]", "]=>{$ef_runtime: 900}"])
def test_a_query_names_its_breadth(clause):
    text = b"*=>[KNN 3 @v $v USE_SEARCH_HISTORY auto SEARCH_BUFFER_CAPACITY 9 " + clause.encode()
    words = [text, b"PARAMS", b"2", b"v", bytes(4 * SIZE), b"DIALECT", b"2"]
    assert parse_search(definition(f"SCHEMA {field('HNSW')}"), words).query.distances[0].breadth == 900


def test_only_a_marked_definition_is_approximate():
    options = "COMPRESSION LeanVec4x8 REDUCE 100 GRAPH_MAX_DEGREE 40 SEARCH_WINDOW_SIZE 700"
    for text, is_new in ((field("HNSW"), False), (field("SVS-VAMANA", options), True)):
        stored = definition(f"SCHEMA {text} f{field('FLAT')}")
        assert (stored.is_approximate, stored.needs_newer_format) == (False, is_new)
        marked = parse_definition(b"i", words_to_store(stored, is_exact=False))
        assert [each.space.is_approximate for each in marked.fields] == [True, False]
        assert marked.needs_newer_format
        for each in (stored, marked):
            sent = words_to_recreate(b"i", each.words)
            assert words_to_store(parse_definition(b"i", without_exact(sent)), is_exact=sent[0] == EXACT) == each.words


def test_definitions_that_get_no_mark():
    start = f"SCHEMA {field('HNSW')}"
    longest = f"{start} {'t' * (DEFINITION_BYTES_MAX - len(start) - 5)} TAG"
    for each in map(definition, (f"SCHEMA {field('FLAT')}", "SCHEMA HNSW TAG", longest)):
        assert APPROXIMATE not in words_to_store(each, is_exact=False)


def test_refusals():
    with pytest.raises(ClientError, match="needs a vector field with HNSW"):
        definition(f"APPROXIMATEVECTORS SCHEMA {field('FLAT')}")
    with pytest.raises(ClientError, match="not both"):
        words_to_store(definition(f"APPROXIMATEVECTORS SCHEMA {field('HNSW')}"), is_exact=True)
    with pytest.raises(ClientError, match="is not one of LVQ8"):
        definition(f"SCHEMA {field('SVS-VAMANA', 'COMPRESSION ZIP')}")


@pytest.mark.slow
def test_whole_queries_with_filters_reach_the_recall(tmp_path, monkeypatch, capsys):
    vectors = embeddings()
    np.save(tmp_path / "v.npy", vectors)
    np.save(tmp_path / "l.npy", vectors[:, 0])
    options = ["--labels", str(tmp_path / "l.npy"), "--queries", "10", "--nodes", "1", "2"]
    monkeypatch.setattr("sys.argv", ["recall", str(tmp_path / "v.npy"), *options])
    assert recall.main() == 0
    assert capsys.readouterr().out.count(" ms |\n") == 14
