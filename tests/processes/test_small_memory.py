"""Ten times as many keys as fit into memory."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import chain

import pytest

from tests.processes.load import Load
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import errors_in

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS_COUNT = 30_000
MAXMEMORY = "2500kb"


def key(index: int) -> bytes:
    return b"cold:%d" % index


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes that hold all keys, with memory for about a tenth of them."""
    directives = ["--maxmemory", MAXMEMORY]
    with running_cluster(tmp_path_factory.mktemp("cluster"), count=3, directives=directives) as found:
        with found[0].connect() as wire:
            words: list[tuple[bytes | str, ...]] = [(key(index), f"first {index}") for index in range(KEYS_COUNT)]
            several: list[tuple[bytes | str, ...]] = [
                ("MSET", *chain.from_iterable(words[start : start + 50])) for start in range(0, KEYS_COUNT, 50)
            ]
            assert set(wire.ask_all(several)) == {b"OK"}
        found.wait_replicated()
        yield found


@pytest.fixture(autouse=True)
def whole(cluster: Cluster) -> None:
    cluster.start()
    cluster.wait_replicated()


def values(cluster: Cluster, indices: list[int], *, node: int = 0) -> list[object]:
    with cluster[node].connect() as wire:
        return wire.ask_all([("GET", key(index)) for index in indices])


def test_memory_is_bounded_and_every_key_is_readable(cluster: Cluster) -> None:
    def most_have_left(node: NodeProcess) -> bool:
        return int(node.info()["respkv_records_dropped_from_memory"]) > KEYS_COUNT // 4

    for node in cluster.nodes:
        wait_until(f"{node.name} needs less memory", lambda node=node: most_have_left(node))
    rng = random.Random(1)
    for number in range(3):
        indices = [rng.randrange(KEYS_COUNT) for _ in range(5000)]
        assert values(cluster, indices, node=number) == [b"first %d" % index for index in indices]
    assert values(cluster, [KEYS_COUNT, KEYS_COUNT + 1]) == [None, None]


def test_dbsize_and_scan_agree_with_what_was_written(cluster: Cluster) -> None:
    expected = {key(index) for index in range(KEYS_COUNT)}
    for node in cluster.nodes:
        assert node.ask("DBSIZE") == KEYS_COUNT
        with node.client() as client:
            assert set(client.scan_iter(match="cold:*", count=5000)) == expected


def test_commands_that_read_first_find_keys_that_are_not_in_memory(cluster: Cluster) -> None:
    indices = random.Random(3).sample(range(KEYS_COUNT), 1200)
    first, second, third, fourth = (indices[start::4] for start in range(4))
    with cluster[1].connect() as wire:
        assert set(wire.ask_all([("SET", key(index), "second") for index in first])) == {b"OK"}
        assert set(wire.ask_all([("DEL", key(index)) for index in second])) == {1}
        assert wire.ask_all([("APPEND", key(index), "!") for index in third]) == [
            len(b"first %d!" % index) for index in third
        ]
        assert set(wire.ask_all([("SET", key(index), "never", "NX") for index in fourth])) == {None}
        assert wire.ask_all([("GETSET", key(index), "second") for index in fourth]) == [
            b"first %d" % index for index in fourth
        ]
        assert set(wire.ask_all([("EXISTS", key(index)) for index in second])) == {0}
    cluster.wait_replicated()
    for number in range(3):
        assert set(values(cluster, first, node=number)) == {b"second"}
        assert set(values(cluster, second, node=number)) == {None}
        assert values(cluster, third, node=number) == [b"first %d!" % index for index in third]
        assert set(values(cluster, fourth, node=number)) == {b"second"}
        assert cluster[number].ask("DBSIZE") == KEYS_COUNT - len(second)
    with cluster[2].connect() as wire:
        assert set(wire.ask_all([("SET", key(index), f"first {index}") for index in indices])) == {b"OK"}
    cluster.wait_replicated()
    assert {node.ask("DBSIZE") for node in cluster.nodes} == {KEYS_COUNT}


def test_late_hints_do_not_replace_newer_values_on_disk(cluster: Cluster) -> None:
    # A node misses a change, and gets a later one before the hint with the earlier one.
    indices = random.Random(4).sample(range(KEYS_COUNT), 3000)
    unreachable = cluster[2]
    unreachable.kill()
    cluster.wait_seen_down(unreachable)
    with cluster[0].connect() as wire:
        assert set(wire.ask_all([("SET", key(index), "while away") for index in indices])) == {b"OK"}
    unreachable.start()
    with cluster[1].connect() as wire:
        assert set(wire.ask_all([("SET", key(index), "later") for index in indices[::2]])) == {b"OK"}
    cluster.wait_ready()
    cluster.wait_replicated()
    held = cluster.holdings([key(index) for index in indices])
    assert {value for index in indices[::2] for value in held[key(index)]} == {b"later"}
    assert {value for index in indices[1::2] for value in held[key(index)]} == {b"while away"}
    assert {node.ask("DBSIZE") for node in cluster.nodes} == {KEYS_COUNT}


def test_load_over_cold_keys_while_nodes_die(cluster: Cluster) -> None:
    with Load(cluster.nodes[:2], name="hot", keys_count=500) as load:
        load.wait_more(300)
        cluster[2].kill()
        load.wait_more(300)
        cluster[2].start()
        with cluster[0].connect() as wire:
            # These reads push the keys of the writers out of memory.
            assert errors_in(wire.ask_all([("GET", key(index)) for index in range(0, KEYS_COUNT, 10)])) == []
        cluster.wait_ready()
        load.wait_more(300)
        load.stop()
    assert set(load.outcomes()) == {"acknowledged"}, load.outcomes()
    cluster.wait_replicated()
    load.check_replicas(cluster)
    keys = [written for writer in load.clients for written in writer.acknowledged]
    with cluster[0].connect() as wire:
        assert wire.ask("DEL", *keys) == len(keys)
    wait_until("they are gone everywhere", lambda: {node.ask("DBSIZE") for node in cluster.nodes} == {KEYS_COUNT})


def test_all_of_it_is_there_after_a_crash(cluster: Cluster) -> None:
    cluster.kill_all()
    cluster.start()
    cluster.wait_replicated()
    assert {node.ask("DBSIZE") for node in cluster.nodes} == {KEYS_COUNT}
    indices = random.Random(5).sample(range(KEYS_COUNT), 2000)
    assert None not in values(cluster, indices)
    for node in cluster.nodes:
        assert node.rss_bytes() < 200 << 20


def test_flushall_leaves_nothing_in_the_tables(cluster: Cluster) -> None:
    assert cluster[1].ask("FLUSHALL") == b"OK"
    for number, node in enumerate(cluster.nodes):
        assert node.ask("DBSIZE") == 0
        assert set(values(cluster, list(range(0, KEYS_COUNT, 100)), node=number)) == {None}
    assert cluster[0].ask("SET", "cold:1", "new") == b"OK"
    cluster.wait_replicated()
    cluster.kill_all()
    cluster.start()
    assert {node.ask("DBSIZE") for node in cluster.nodes} == {1}
    assert values(cluster, [1, 2]) == [b"new", None]
