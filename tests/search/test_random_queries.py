"""Random queries give what a look at every document gives."""

from __future__ import annotations

import random

import pytest

from respkv.datatypes.json.texts import encode
from respkv.search import effort, index, proximity, ranking, segments, vectors
from respkv.search.effort import finish
from respkv.search.matching import recheck
from respkv.search.requests import parse_search
from respkv.search.results import Hit
from respkv.simulation.search.naive_search import (
    FAMILIES,
    PLURAL,
    draw_aggregation,
    draw_document,
    draw_schema,
    draw_search,
)
from tests.support.naive_words import WordQuery
from tests.support.search import PARTITIONS, Shards


class Churn:
    """Changes the documents of some indexes."""

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.schema = draw_schema(rng)
        self.shards = Shards(self.schema.words(b""), rng.randint(1, 3))
        starts = rng.sample([b"doc:", b"doc:with:a:long:start:", b"d", b"e\0"], rng.randint(1, 3))
        self.keys = [rng.choice(starts) + b"%d" % rng.randrange(10 ** rng.randint(1, 12)) for _ in range(90)]

    def change(self):
        rng, shards, key = self.rng, self.shards, self.rng.choice(self.keys)
        choice = rng.random()
        if choice < 0.5:
            shards.put(key, draw_document(rng, self.schema), expires_ms=rng.choice((0, shards.now_ms + 1)))
        elif choice < 0.55:
            shards.put(key, draw_document(rng, self.schema), expires_ms=shards.now_ms)
            del shards.documents[key]
        elif choice < 0.6 and key in shards.documents:
            shards.put(key, shards.documents[key])
        elif choice < 0.7:
            shards.remove(key)
        elif choice < 0.72:
            rng.choice(shards.indexes).lead(rng.sample(range(PARTITIONS), 3))
        else:
            rng.choice(shards.indexes).tidy()

    def run_between_changes(self, works):
        """A query sees the documents of its first step, so all begin before the first change."""
        results, waiting = {}, dict(enumerate(works))
        while waiting:
            for place, work in list(waiting.items()):
                try:
                    next(work)
                except StopIteration as end:
                    results[place] = end.value
                    del waiting[place]
            self.change()
        return list(results.values())


@pytest.fixture
def small_sizes(monkeypatch):
    """Let a few documents fill several segments and blocks, and a query take many steps."""
    monkeypatch.setattr(segments, "ROWS_MAX", 24)
    monkeypatch.setattr(segments, "TEXT_BYTES_AT_ONCE", 30)
    monkeypatch.setattr(vectors, "BLOCK_ROWS", 7)
    monkeypatch.setattr(index, "DEAD_ROWS_MIN", 2)
    monkeypatch.setattr(ranking, "_FEW", 1)
    monkeypatch.setattr(effort, "SLICE_NS", 100_000)


@pytest.mark.slow
@pytest.mark.usefixtures("small_sizes")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))])
def test_queries_between_changes_agree_with_the_naive_filter(seed):
    churn, totals = Churn(seed), set()
    for _ in range(200):
        churn.change()
    for draw in [draw_search, draw_search, draw_aggregation] * 8:
        question = draw(churn.rng, churn.schema)
        expected = question.expected(churn.shards.documents)
        reply = churn.shards.ask(question.command, question.words, run=churn.run_between_changes)
        assert question.understood(reply) == expected, question.words
        totals.add(expected[0])
    assert len(totals) > 4


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(4))
def test_a_single_document_is_checked_as_the_naive_filter_does(seed):
    rng, verdicts = random.Random(seed), set()
    schema = draw_schema(rng)
    definition = Shards(schema.words(b"")).definition
    for _ in range(100):
        question, document = draw_search(rng, schema), draw_document(rng, schema)
        source = encode(document) if schema.is_json else document
        hit = finish(recheck(parse_search(definition, question.words), Hit(False, 0.0, b"k", b"", 0.0, ()), source))
        assert (hit is not None) == question.matches(document), (question.words, document)
        verdicts.add(hit is None)
    assert verdicts == {True, False}


@pytest.mark.slow
@pytest.mark.usefixtures("small_sizes")
@pytest.mark.parametrize("seed", range(6))
def test_fuzzy_words_and_proximity_between_changes_agree_with_the_naive_filter(monkeypatch, seed):
    monkeypatch.setattr(proximity, "WORDS_AT_ONCE", 60)
    churn, totals = Churn(seed), set()
    schema, families = churn.schema, (*FAMILIES[:-1], (*FAMILIES[-1], PLURAL))
    stemmed = {name: "NOSTEM" not in schema.flags[name] for name in schema.named("TEXT")}
    for _ in range(100):
        churn.change()
    for _ in range(15):
        query, expected = WordQuery(churn.rng, families, stemmed), set()
        for key, document in churn.shards.documents.items():
            values = schema.values(document)
            if values is not None and query.matches({name: values.get(name, []) for name in stemmed}):
                expected.add(key)
        words = [*query.words, b"NOCONTENT", b"LIMIT", b"0", b"100"]
        assert set(churn.shards.ask(b"FT.SEARCH", words, run=churn.run_between_changes)[1:]) == expected, words
        totals.add(len(expected))
    assert len(totals) > 3
