"""Nodes whose address space is limited survive short commands that ask for ten gigabytes.

`commands/test_budgets.py` has more of them.
"""

from __future__ import annotations

import resource
from pathlib import Path

import pytest

from tools.cluster.harness import running_cluster
from tools.cluster.wire import Word, is_error, packed

pytestmark = pytest.mark.cluster

CAP_BYTES = 1500 << 20
VALUE = b"v" * (1 << 20)
TIMES = 10_000
REPEATED = f"local s, t = redis.call('GET', KEYS[1]), {{}} for i = 1, {TIMES} do t[i] = s end "
REFUSED: list[list[Word]] = [
    ["MGET", *["{k}s"] * TIMES],
    ["HMGET", "{k}h", *["f"] * TIMES],
    ["HRANDFIELD", "{k}h", -TIMES, "WITHVALUES"],
    ["SORT", "{k}l", "ALPHA", "GET", "{k}*", "STORE", "{k}new"],
    ["XREAD", "STREAMS", *["{k}x"] * TIMES, *[0] * TIMES],
    ["EVAL", REPEATED + "return redis.call('RPUSH', '{k}new', unpack(t, 1, 5000))", 1, "{k}s"],
    ["EVAL", REPEATED + "return cjson.encode(t)", 1, "{k}s"],
]


@pytest.mark.slow
def test_nodes_refuse_what_does_not_fit(tmp_path: Path) -> None:
    """One of the two nodes holds the keys, and the other one has to fetch them."""
    with running_cluster(
        tmp_path, count=2, directives=["--replication-factor", "1", "--request-timeout", "20000"]
    ) as cluster:
        writes: list[list[Word]] = [
            ["SET", "{k}s", VALUE],
            ["HSET", "{k}h", "f", VALUE],
            ["XADD", "{k}x", "*", "f", VALUE],
        ]
        writes.append(["RPUSH", "{k}l", *["s"] * TIMES])
        for words in writes:
            assert not is_error(cluster[0].ask(*words))
        for node in cluster.nodes:
            resource.prlimit(node.pid, resource.RLIMIT_AS, (CAP_BYTES, CAP_BYTES))
        for node in cluster.nodes:
            for words in REFUSED:
                reply = node.ask(*words)
                assert is_error(reply, "ERR"), words[0]
                assert "memory" in str(reply) or "out of range" in str(reply), reply
            with node.connect() as subscriber:
                subscriber.send(packed("PSUBSCRIBE", *[f"[n{number}]ews" for number in range(TIMES)]))
                assert [subscriber.reply()[2] for _ in range(TIMES)][-1] == TIMES
                assert node.ask("PUBLISH", "news", VALUE) == TIMES
                assert subscriber.bytes_until_close() == b""
            assert node.ask("MGET", "{k}s", "{k}new", "{k}s") == [VALUE, None, VALUE]
