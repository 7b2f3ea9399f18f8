"""The paths through numpy and PyStemmer."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from pathlib import Path

from respkv.search.definitions import parse_definition
from respkv.search.index import Index
from respkv.search.words import stem_of
from tools.fuzzing.search import run_command, seeds
from tools.native_calls.encodings import damaged_inputs
from tools.native_calls.paths import CallPath, calling, returning

_SCHEMA = b"SCHEMA t TEXT g TAG n NUMERIC SORTABLE v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE"


def numpy_paths(_: Path) -> Iterator[CallPath]:
    index, numbers = Index(parse_definition(b"index", _SCHEMA.split())), count()

    def replace(vector: bytes) -> None:
        number = next(numbers)
        fields = {b"t": b"running word%d" % number, b"g": b"tag%d" % number, b"n": b"%d" % number, b"v": vector}
        index.put(b"key:%d" % number, fields, partition=0, identity=b"", expires_ms=0)
        index.remove(b"key:%d" % (number - 100))
        while index.needs_tidy and index.tidy():
            pass

    yield calling("index a document and remove another", replace, b"aaaabbbb")
    yield calling("index a vector of the wrong length", replace, b"aaaa")
    for number, words in enumerate(seeds()):
        yield calling(f"FT.{words.split()[0].decode()}, example {number} of the fuzzer", run_command, words)
    yield damaged_inputs("search")


def stemmer_paths(_: Path) -> Iterator[CallPath]:
    numbers = count()
    yield returning("the same word", b"run", stem_of, b"running")
    yield calling("new words", lambda: stem_of(b"word%dings" % next(numbers)))
