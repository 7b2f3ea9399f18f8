from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from respkv.commands.server.info import human
from tests.support.beside_redis import decoded
from tests.support.harness import Connection, World, packed
from tests.support.stock import StockConnection
from tools.cluster.harness import running_cluster, wait_until

REDIS_FIELDS = (
    "redis_version redis_mode os arch_bits process_id run_id tcp_port uptime_in_seconds "
    "uptime_in_days hz config_file executable "
    "connected_clients maxclients blocked_clients tracking_clients used_memory used_memory_human "
    "used_memory_rss used_memory_peak "
    "maxmemory maxmemory_policy mem_fragmentation_ratio number_of_cached_scripts loading rdb_changes_since_last_save "
    "rdb_bgsave_in_progress rdb_last_save_time rdb_last_bgsave_status aof_enabled aof_rewrite_in_progress "
    "total_connections_received total_commands_processed instantaneous_ops_per_sec "
    "total_net_input_bytes total_net_output_bytes "
    "instantaneous_input_kbps instantaneous_output_kbps rejected_connections expired_keys evicted_keys keyspace_hits "
    "keyspace_misses pubsub_channels pubsub_patterns total_error_replies "
    "total_reads_processed total_writes_processed role "
    "connected_slaves master_replid master_repl_offset used_cpu_sys used_cpu_user cluster_enabled "
)


def fields(client: Connection, *sections: str) -> dict[str, str]:
    text = client("INFO", *sections).decode()
    assert text.replace("\r\n", "").count("\n") == 0
    return dict(line.split(":", 1) for line in text.split("\r\n") if line and not line.startswith("#"))


def titles(client: Connection, *sections: str) -> list[str]:
    return [line[2:] for line in client("INFO", *sections).decode().split("\r\n") if line.startswith("#")]


def test_fields_that_dashboards_read_exist() -> None:
    told = fields(World(1).connect())
    assert set(REDIS_FIELDS.split()) <= set(told)
    assert told["redis_mode"] == "cluster"
    assert told["cluster_enabled"] == "1"


def test_info_clients_has_the_fields_and_counts_of_redis(stock_newer: Path) -> None:
    lines = [
        *("WATCH a b", "WATCH b", "BLPOP c d 0", "BLMOVE d e LEFT LEFT 900"),
        *("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "SUBSCRIBE news"),
    ]
    world = World(3)
    ours = world.connect()
    with ExitStack() as stack:
        theirs = stack.enter_context(StockConnection(stock_newer))
        for client in (ours, theirs):
            client.ask("FLUSHALL", "XGROUP CREATE s g $ MKSTREAM")
        for line in lines:
            world.connect().post(line)
            other = stack.enter_context(StockConnection(stock_newer))
            if line.startswith(("B", "X")):
                other.socket.sendall(packed(line))
            else:
                other.ask(line)
        world.run(0.6)
        wait_until("three clients are blocked", lambda: b"blocked_clients:3" in theirs.ask("INFO clients"))
        expected = dict(line.split(":") for line in decoded(theirs.ask("INFO clients")).decode().split()[2:])
    told = fields(ours, "clients")
    assert told.keys() >= expected.keys()
    counts = [name for name in expected if not re.search("connect|max|active", name)]
    assert {name: told[name] for name in counts} == {name: expected[name] for name in counts}
    assert told["active_clients"] == "1"
    ours("CLIENT", "PAUSE", 5000, "WRITE")
    paused = [value for name, value in fields(ours, "clients").items() if name.startswith("paused_")]
    assert paused == ["client_pause", "write", "5000"]


def test_memory_stats_has_the_fields_and_types_of_redis(stock_newer: Path) -> None:
    def kinds(client: Connection | StockConnection) -> dict[bytes, object]:
        for line in ("FLUSHALL", "SET a 1", "SELECT 9", "SET a 1 EX 900", "HELLO 3"):
            client.ask(line)
        stats = decoded(client.ask("MEMORY STATS"))
        return {name: set(value) if isinstance(value, dict) else type(value) for name, value in stats.items()}

    ours = World(1).connect()
    with StockConnection(stock_newer) as theirs:
        told, expected = kinds(ours), kinds(theirs)
    assert {name: told.get(name) for name in expected} == expected
    stats = decoded(ours.ask("MEMORY STATS"))
    assert [name for name in stats if re.fullmatch(rb"db\.\d+", name)] == [b"db.0", b"db.9"]
    assert stats[b"db.0"][b"overhead.hashtable.expires"] == 0 < stats[b"db.9"][b"overhead.hashtable.expires"]
    assert b"not supported" in ours.ask("MEMORY MALLOC-STATS")


def test_sections() -> None:
    client = World(1).connect()
    ours = ["Respkv", "Quorum", "Hints", "Repair", "Ring"]
    default = [
        "Server",
        "Clients",
        "Memory",
        "Persistence",
        "Stats",
        "Replication",
        "CPU",
        "Modules",
        "Errorstats",
        "Cluster",
        "Keyspace",
    ]
    assert titles(client) == titles(client, "default") == default + ours
    later = ["Search", "Commandstats", "Errorstats", "Latencystats", "Cluster", "Keyspace"]
    everything = [*default[:5], "TLS", *default[5:8], *later, *ours]
    assert titles(client, "all") == titles(client, "EVERYTHING") == everything
    assert titles(client, "memory", "Server") == ["Server", "Memory"]
    assert titles(client, "default", "commandstats") == [
        *default[:8],
        "Commandstats",
        "Errorstats",
        *default[9:],
        *ours,
    ]
    assert client("INFO", "nosuch") == b""


def test_info_is_a_verbatim_string_in_resp3() -> None:
    client = World(1).connect()
    client("HELLO", "3")
    raw = client.ask("INFO cluster")
    assert raw == b"=34\r\ntxt:# Cluster\r\ncluster_enabled:1\r\n\r\n"


@pytest.mark.parametrize("maxmemory", ["0", "1gb"])
def test_memory_of_the_process_and_of_the_records(maxmemory: str) -> None:
    world = World(1, maxmemory=maxmemory)
    client = world.connect()
    # The current value can exceed the peak, because it is read later.
    facts = world.processes[0].node.context.facts
    facts.rss_bytes, facts.rss_peak_bytes, facts.rss_startup_bytes = 60 << 20, 59 << 20, 40 << 20
    for number in range(50):
        client("SET", f"key:{number}", "x" * 100)
    world.run(2.0)
    client("DEL", *(f"key:{number}" for number in range(25)))
    told = fields(client, "memory")
    assert told["used_memory_rss"] == told["used_memory_rss_peak"] == str(60 << 20)
    assert told["used_memory"] == told["used_memory_dataset"]
    assert 25 * 200 < int(told["used_memory"]) < int(told["used_memory_peak"]) < 50 * 400
    used = int(told["used_memory"])
    assert (told["used_memory_startup"], told["used_memory_overhead"]) == (str(40 << 20), str((60 << 20) - used))
    assert told["used_memory_dataset_perc"] == f"{100 * used / (60 << 20):.2f}%" != "0.00%"
    assert told["mem_not_counted_for_evict"] == "0", "monitors subtract it from used_memory"
    client("HELLO", "3")
    stats = decoded(client.ask("MEMORY STATS"))
    assert (stats[b"startup.allocated"], stats[b"overhead.total"] + stats[b"dataset.bytes"]) == (40 << 20, 60 << 20)
    assert stats[b"dataset.percentage"] == pytest.approx(100 * used / (60 << 20))


@pytest.mark.slow
@pytest.mark.cluster
def test_an_empty_process_reports_its_startup_memory(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=1) as cluster:
        told = cluster[0].info("memory")
    assert 10 << 20 < int(told["used_memory_startup"]) <= int(told["used_memory_rss_peak"])
    assert int(told["used_memory_overhead"]) + int(told["used_memory_dataset"]) == int(told["used_memory_rss"])
    assert told["used_memory_peak_perc"] == "100.00%"


def test_the_policy_is_that_of_the_selected_database() -> None:
    client = World(1, maxmemory_policy="allkeys-lru").connect()
    client.ask("CONFIG SET db1-maxmemory-policy volatile-ttl db2-maxmemory-policy noeviction")
    assert client("CONFIG", "SET", "db3-consistency", "linearizable") == b"OK"
    for database, policy in enumerate(("allkeys-lru", "volatile-ttl", "noeviction", "noeviction", "allkeys-lru")):
        client("SELECT", database)
        assert fields(client)["maxmemory_policy"] == policy
        assert f"maxmemory_policy:{policy}" in client("EVAL", "return redis.call('INFO', 'memory')", 0).decode()


def test_commands_that_read_and_write_count_hits_and_misses() -> None:
    client = World(1).connect()
    client("SET", "a", "1")
    for words in (("GETEX",), ("GETSET", "2"), ("SET", "3", "GET"), ("GETDEL",)):
        client(words[0], "a", *words[1:])
        client(words[0], f"nosuch:{words[0]}", *words[1:])
    told = fields(client, "stats")
    assert (told["keyspace_hits"], told["keyspace_misses"]) == ("4", "4")


def test_failed_commands_are_calls_and_rejected_ones_are_not() -> None:
    client = World(1).connect()
    client("CONFIG", "RESETSTAT")
    for line in ("SETEX a 0 x", "SETEX a", "CONFIG SET nosuch 1", "MULTI", "SETEX a 0 x", "EXEC"):
        client(*line.split())
    told = fields(client, "commandstats")
    assert told["cmdstat_setex"].startswith("calls=2,")
    assert told["cmdstat_setex"].endswith("rejected_calls=1,failed_calls=2")
    assert told["cmdstat_config|set"].endswith("rejected_calls=0,failed_calls=1")


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
def test_commands_errors_hits_and_misses(nodes: int) -> None:
    world = World(nodes)
    client = world.connect()
    client("CONFIG", "RESETSTAT")
    for _ in range(3):
        client("SET", "a", "1")
    for key in ("a", "a", "b"):
        client("GET", key)
    client("MGET", "a", "b")
    client("INCR", "nosuch", "2")
    client("SET", "text", "x")
    client("INCR", "text")
    world.run(2.0)
    told = fields(client, "all")
    assert (told["keyspace_hits"], told["keyspace_misses"]) == ("3", "2")
    assert told["cmdstat_set"].startswith("calls=4,")
    assert told["cmdstat_get"].startswith("calls=3,")
    assert told["cmdstat_incr"].endswith("rejected_calls=1,failed_calls=1")
    assert told["errorstat_ERR"] == "count=2"
    assert told["total_error_replies"] == "2"
    assert told["latency_percentiles_usec_set"].startswith("p50=")
    assert int(told["total_commands_processed"]) >= 9
    assert told["db0"] == "keys=2,expires=0,avg_ttl=0,subexpiry=0"


@pytest.mark.slow
def test_quorums_hints_and_ring() -> None:
    world = World(5)
    client = world.connect()
    for number in range(50):
        client("SET", f"before:{number}", "x")
    world.crash(3)
    world.run(2.0)
    for number in range(200):
        client("SET", f"after:{number}", "x")
    world.run(2.0)
    told = fields(client)
    assert (told["respkv_n"], told["respkv_r"], told["respkv_w"]) == ("3", "2", "2")
    assert (told["respkv_sloppy"], told["respkv_overlap"]) == ("yes", "no")
    assert (told["respkv_nodes_up"], told["respkv_nodes_down"]) == ("4", "1")
    assert (told["respkv_nodes_unfit"], told["respkv_unfit"], told["respkv_failovers_total"]) == ("0", "0", "1")
    assert told["respkv_ring_members"] == "5"
    assert told["respkv_writes"] == "250"
    assert int(told["respkv_hints_outstanding"]) > 50
    assert int(told["respkv_gossip_bytes_sent"]) > 0
    assert told["respkv_broadcast_bytes_sent"] == "0"
    held = [fields(world.connect(index), "hints") for index in (0, 1, 2, 4)]
    assert sum(int(each["respkv_hints_held"]) for each in held) == int(told["respkv_hints_outstanding"])
    client("CONFIG", "SET", "sloppy-quorum", "no")
    assert fields(client, "quorum")["respkv_overlap"] == "yes"


def test_human_readable_sizes() -> None:
    assert [human(count) for count in (0, 1023, 1024, 990_296, 12_304_384, 23 << 30, 5 << 50)] == [
        "0B",
        "1023B",
        "1.00K",
        "967.09K",
        "11.73M",
        "23.00G",
        "5120.00T",
    ]


def test_the_first_word_of_any_error_is_a_plain_name() -> None:
    client = World(1).connect()
    for text in (
        b"Shop:sold#out try later",
        b"A\x0bused_memory text",
        b"caf\xc3\xa9\xc2\x85 x",
        b"X" * 40 + b" y",
        b"X",
    ):
        client.ask([b"EVAL", b"return {err=ARGV[1]}", b"0", text])
    assert fields(client, "errorstats") == {
        "errorstat_A_used_memory": "count=1",
        "errorstat_ERR": "count=2",
        "errorstat_Shop_sold_out": "count=1",
        "errorstat_caf____": "count=1",
    }
