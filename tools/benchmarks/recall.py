"""Compares approximate with exact vector search, on the indexes of `respkv.search` in one process.

    python -m tools.benchmarks.recall VECTORS.npy [--labels LABELS.npy]

The last rows of the file are the queries. Times are processor time for one query, summed over the nodes.

The tool indexes each vector in a `FLAT` and in an `HNSW` field, in one process, and deals the rows out to one or three
indexes as the shares of nodes. The last 300 rows are the queries. Recall is the share of the exact best ten that the
approximate query returns. Filters pass 50 %, 10 % and 1 % of the rows, either at random or those with the highest
labels. The exit code is 1 unless every recall is above 0.98.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from respkv.search.definitions import APPROXIMATE, parse_definition
from respkv.search.effort import finish
from respkv.search.index import Index
from respkv.search.requests import parse_search
from respkv.search.results import merge

BEST = 10
PERCENTS = (50, 10, 1)
RECALL_MIN = 0.98
Array = NDArray[Any]


def _indexes(vectors: Array, labels: Array, nodes: int) -> list[Index]:
    """Return the share of each node. Each row has its vector in an exact and in an approximate field."""
    space = f"6 TYPE FLOAT32 DIM {vectors.shape[1]} DISTANCE_METRIC COSINE"
    schema = f"SCHEMA random NUMERIC label NUMERIC v AS exact VECTOR FLAT {space} v AS approximate VECTOR HNSW {space}"
    definition = parse_definition(b"recall", [APPROXIMATE, *schema.encode().split()])
    indexes = [Index(definition) for _ in range(nodes)]
    shuffled = np.random.default_rng(0).permutation(len(vectors))
    ranks = labels.argsort(kind="stable").argsort()
    for row, vector in enumerate(vectors):
        document = {b"random": b"%d" % shuffled[row], b"label": b"%d" % ranks[row], b"v": vector.tobytes()}
        indexes[row % nodes].put(b"%d" % row, document, partition=0, identity=b"", expires_ms=0)
    return indexes


def _nearest(indexes: list[Index], condition: str, field: str, query: Array) -> set[bytes]:
    text = f"({condition})=>[KNN {BEST} @{field} $v]".encode()
    search = parse_search(indexes[0].definition, [text, b"PARAMS", b"2", b"v", query.tobytes(), b"DIALECT", b"2"])
    found = [finish(index.find(search, partitions=frozenset([0]), now_ms=1, count=BEST)) for index in indexes]
    return {hit.key for hit in merge(search, found).hits[:BEST]}


def _compare(indexes: list[Index], condition: str, queries: Array) -> tuple[float, float, float]:
    """Return the recall, and the milliseconds of an exact and of an approximate query."""
    answers, costs_ms = [], []
    for field in ("exact", "approximate"):
        _nearest(indexes, condition, field, queries[0])  # The first query computes lengths and bits.
        began = time.process_time()
        answers.append([_nearest(indexes, condition, field, query) for query in queries])
        costs_ms.append(1000 * (time.process_time() - began) / len(queries))
    shared = sum(len(exact & approximate) for exact, approximate in zip(*answers, strict=True))
    return shared / sum(map(len, answers[0])), costs_ms[0], costs_ms[1]


def _filters(count: int, *, has_labels: bool) -> Iterator[tuple[str, str]]:
    yield "none", "*"
    for field in ("random", "label") if has_labels else ("random",):
        for percent in PERCENTS:
            yield f"{field}, {percent} %", f"@{field}:[{count - count * percent // 100} +inf]"


def main() -> int:
    """Print a table. Return 1 if some recall is too low."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("vectors", type=Path, help="a matrix with one vector in each row")
    parser.add_argument("--labels", type=Path, help="a number for each row. Filters pass the rows with the highest")
    parser.add_argument("--queries", type=int, default=300)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    arguments = parser.parse_args()
    rows = np.load(arguments.vectors).astype("<f4")
    labels = np.load(arguments.labels) if arguments.labels else np.zeros(len(rows))
    if rows.ndim != 2 or labels.shape != (len(rows),) or not 0 < arguments.queries <= len(rows) - 100:
        parser.error("expected a matrix with at least 100 rows beside the queries, and one label for each row")
    count, least = len(rows) - arguments.queries, 1.0
    print("| nodes | filter | recall | exact | approximate |\n|---|---|---|---|---|")
    for nodes in arguments.nodes:
        indexes = _indexes(rows[:count], labels[:count], nodes)
        for name, condition in _filters(count, has_labels=bool(arguments.labels)):
            recall, exact_ms, approximate_ms = _compare(indexes, condition, rows[count:])
            print(f"| {nodes} | {name} | {recall:.4f} | {exact_ms:.1f} ms | {approximate_ms:.1f} ms |", flush=True)
            least = min(least, recall)
    return int(least <= RECALL_MIN)


if __name__ == "__main__":
    raise SystemExit(main())
