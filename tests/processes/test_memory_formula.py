"""Real processes stay below the formula of `config.memory`, and slow their writers down instead of refusing them."""

from __future__ import annotations

import platform
import shutil
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from respkv.config.memory import hints_memory_bytes_max, hold_margin_bytes, resident_bytes_max
from respkv.node.upkeep.persistence import LOADS_BYTES_MAX
from tools.cluster.harness import NodeProcess, running_cluster, wait_until
from tools.cluster.wire import Word, errors_in
from tools.soaking.usage import process_use

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MAXMEMORY = 8 << 20
DIRECTIVES = ["--maxmemory", str(MAXMEMORY), "--table-cache-size", "1mb", "--request-timeout", "20000"]
BEGUN_BYTES = LOADS_BYTES_MAX + (3 << 20)
"""The writes that have begun when writers are held: those in the load queue, and those of one turn."""


def mset(numbers: range, *, size: int = 64) -> list[Word]:
    return ["MSET", *(word for number in numbers for word in (b"user:%011d" % number, b"%*d" % (size, number)))]


def run(node: NodeProcess, command: Callable[[range], Sequence[Word]], numbers: range, *, each: int) -> None:
    """Send a command for each few numbers, in long pipelines of four connections."""
    commands = [command(numbers[start : start + each]) for start in range(0, len(numbers), each)]

    def send(share: int) -> list[str]:
        with node.connect(timeout_s=120) as wire:
            return errors_in(wire.ask_all(commands[share::4]))

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(send, range(4))) == [[]] * 4


def check_memory(node: NodeProcess, *, rows_count: int) -> None:
    told = node.info("memory")
    limit = resident_bytes_max(maxmemory=MAXMEMORY, table_cache_size=1 << 20, rows_count=rows_count)
    assert max(int(told["used_memory_rss_peak"]), node.rss_bytes()) < limit
    assert int(told["used_memory_peak"]) < MAXMEMORY + hold_margin_bytes(MAXMEMORY) + BEGUN_BYTES
    assert "refuses writes" not in node.log()


def test_a_bulk_load_misses_expiry_and_a_flush(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster:
        node = cluster[0]
        run(node, mset, range(150_000), each=250)
        assert node.ask("DBSIZE") == 150_000
        check_memory(node, rows_count=150_000)
        run(node, lambda numbers: ["MGET", *(b"miss:%d" % number for number in numbers)], range(80_000), each=250)
        run(node, lambda numbers: ["SET", b"brief:%d" % numbers[0], "v", "PX", 2000], range(20_000), each=1)
        # Ten times `maxmemory`, in objects of another allocator.
        run(node, lambda numbers: mset(numbers, size=4000), range(20_000), each=10)
        check_memory(node, rows_count=170_000)
        assert node.ask("FLUSHALL") == b"OK"
        run(node, mset, range(20_000), each=250)
        wait_until("the keys are counted", lambda: node.ask("DBSIZE") == 20_000)
        check_memory(node, rows_count=170_000)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only the heap of glibc is trimmed")
def test_a_small_node_gives_back_what_a_burst_has_left_in_its_heap(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster, cluster[0].connect() as wire:
        pid = cluster[0].pid
        before = process_use(pid).allocated_bytes
        wire.ask_all([("MULTI",), *[("ECHO", b"x" * 4000)] * 6000])
        # This value lies behind the queued commands, so the heap cannot shrink at its end.
        assert cluster[0].ask("SET", "lasting", b"x" * 100_000) == b"OK"
        assert process_use(pid).allocated_bytes > before + (20 << 20)
        assert wire.ask("DISCARD") == b"OK"
        wait_until("the memory is given back", lambda: process_use(pid).allocated_bytes < before + (10 << 20))


def test_a_node_that_is_away(tmp_path: Path) -> None:
    directives = [*DIRECTIVES, "--write-quorum", "1", "--read-quorum", "1"]
    with running_cluster(tmp_path, count=2, directives=directives) as cluster:
        node = cluster[0]
        cluster[1].kill()
        cluster.wait_seen_down(cluster[1])
        run(node, mset, range(80_000), each=250)
        assert 0.99 < int(node.info("memory")["used_memory_hints"]) / hints_memory_bytes_max(MAXMEMORY) <= 1
        check_memory(node, rows_count=130_000)


def test_a_join_and_a_rebuild(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster:
        run(cluster[0], lambda numbers: mset(numbers, size=4000), range(20_000), each=10)
        new = cluster.add()

        def has_all_keys() -> bool:
            return f"keys={20_000}," in new.info("keyspace").get("db0", "")

        for is_rebuilt in (False, True):
            if is_rebuilt:
                new.kill()
                shutil.rmtree(new.folder)
                new.start()
            cluster.wait_ready()
            wait_until("the second node has all keys", has_all_keys, within_s=240)
            cluster.wait_replicated()
            for node in cluster.nodes:
                check_memory(node, rows_count=20_000)


def test_commands_on_many_long_values_on_disk(tmp_path: Path) -> None:
    keys = [b"long:%d" % number for number in range(250)]
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster:
        node = cluster[0]
        for key in keys:
            assert node.ask("SET", key, bytes(1 << 20)) == b"OK"
        assert node.ask("EXISTS", *keys) == len(keys)
        assert node.ask("UNLINK", *keys) == len(keys)
        limit = resident_bytes_max(maxmemory=MAXMEMORY, table_cache_size=1 << 20, rows_count=len(keys))
        assert max(int(node.info("memory")["used_memory_rss_peak"]), node.rss_bytes()) < limit


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_the_memory_of_an_atomic_command_goes_back_to_the_system(tmp_path: Path) -> None:
    keys = [b"{together}%d" % number for number in range(2000)]
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES) as cluster:
        node = cluster[0]
        run(node, lambda numbers: ["SET", keys[numbers[0]], bytes(100_000)], range(len(keys)), each=1)
        assert node.ask("EVAL", "return redis.call('EXISTS', unpack(KEYS))", len(keys), *keys) == len(keys)
        limit = resident_bytes_max(maxmemory=MAXMEMORY, table_cache_size=1 << 20, rows_count=len(keys))
        wait_until("the process is below the formula again", lambda: node.rss_bytes() < limit, within_s=120)


def test_many_keys_in_several_linearizable_databases(tmp_path: Path) -> None:
    """A leader remembers which keys it has read from a majority."""
    databases = range(1, 7)
    directives = [
        *DIRECTIVES,
        *(word for number in databases for word in (f"--db{number}-consistency", "linearizable")),
    ]
    reads = [["MGET", *(b"%1000d" % number for number in range(start, 28_000, 200))] for start in range(200)]
    with running_cluster(tmp_path, count=1, directives=directives) as cluster, cluster[0].connect() as wire:
        for number in databases:
            assert wire.ask("SELECT", number) == b"OK"
            assert [wire.ask(*read) for read in reads] == [[None] * 140] * 200
        check_memory(cluster[0], rows_count=0)


def test_a_start_keeps_to_a_limit_that_the_last_run_lacked(tmp_path: Path) -> None:
    """Random fields change every section of a hash, so the replay writes far more than the log holds."""

    def hset(numbers: range) -> list[Word]:
        return ["HSET", "hash", *mset(numbers, size=300)[1:]]

    with running_cluster(tmp_path, count=1) as cluster:
        node = cluster[0]
        run(node, hset, range(100_000), each=100)
        node.kill()
        node.start(*DIRECTIVES)
        cluster.wait_ready()
        assert node.ask("HLEN", "hash") == 100_000
        assert "the log exceeds the memory limit" in node.log()
        peak_bytes = int(node.info("memory")["used_memory_rss_peak"])
        assert peak_bytes < resident_bytes_max(maxmemory=MAXMEMORY, table_cache_size=1 << 20, rows_count=0)
