"""What a node does with each directive of Redis 7, Redis 8 and Valkey 9: it works, has no meaning, or is refused.

This lets a node start from an existing redis.conf. The directives that respkv does not implement are declared here in
groups, by the reason why.

Rule 1: A directive that concerns safety is never ignored. It works, or every value that asks for something else than a
node does is refused, with what to use instead. No other value stops a start. If programs may miss its effect, the log
warns.
Rule 2: A directive without meaning keeps its value for CONFIG GET and CONFIG REWRITE, on this node only. Its default is
that of Redis, or of Valkey if Redis lacks it.
Rule 3: Each name is in one place. To make a directive work, declare it in `directives`, and move its name to `WORKING`.

The docstring of a group without meaning is its reason in the manual.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from respkv.config.directive import INT64_MAX, AnyDirective, Choice, Directive, Integer, Memory, Text, Words, YesNo

# fmt: off
WORKING = (
    "acl-pubsub-default", "aclfile", "acllog-max-len", "appendfsync", "availability-zone", "bind",
    "client-output-buffer-limit", "client-query-buffer-limit", "cluster-announce-bus-port", "cluster-announce-ip",
    "cluster-announce-client-ipv4", "cluster-announce-client-ipv6", "cluster-announce-client-port",
    "cluster-announce-client-tls-port",
    "cluster-announce-port", "cluster-enabled", "cluster-port", "daemonize", "databases", "dbfilename", "dir",
    "enable-debug-command", "hide-user-data-from-log", "latency-monitor-threshold", "latency-tracking",
    "latency-tracking-info-percentiles", "lfu-decay-time", "lfu-log-factor", "logfile", "loglevel", "lua-time-limit",
    "maxclients", "maxmemory", "maxmemory-clients", "maxmemory-policy", "maxmemory-samples", "min-replicas-to-write",
    "notify-keyspace-events",
    "pidfile", "port", "protected-mode", "proto-max-bulk-len", "rename-command", "requirepass", "shutdown-timeout",
    "slowlog-log-slower-than", "slowlog-max-len", "supervised", "syslog-enabled", "syslog-facility", "syslog-ident",
    "tcp-backlog", "tcp-keepalive", "timeout", "tls-auth-clients", "tls-auth-clients-user",
    "tls-auto-reload-interval", "tls-ca-cert-dir",
    "tls-ca-cert-file", "tls-cert-file", "tls-ciphers", "tls-ciphersuites", "tls-client-cert-file",
    "tls-client-key-file", "tls-client-key-file-pass", "tls-cluster", "tls-dh-params-file", "tls-key-file",
    "tls-key-file-pass", "tls-port", "tls-prefer-server-ciphers", "tls-protocols", "tls-replication",
    "tracking-table-max-keys", "unixsocket", "unixsocketgroup", "unixsocketperm",
)
"""The directives of Redis that work in respkv. They are declared in `directives`."""
# fmt: on

WITHOUT_EFFECT = {
    "save": "no snapshots are scheduled",
    "appendonly": "the log stays on",
    "cluster-node-timeout": "gossip-interval and phi-threshold decide when a node is down",
}
"""Directives whose values change nothing. They are still declared in `directives`, because conf/respkv.conf explains
them."""


def _count(default: str, *, minimum: int = 0, alias: str = "") -> Integer:
    return Integer(default, minimum=minimum, maximum=INT64_MAX, alias=alias)


def _integer_problem(word: str) -> str:
    return "" if re.fullmatch("-?[0-9]{1,4}", word) else "argument couldn't be parsed into an integer"


def _shutdown_flag_problem(word: str) -> str:
    flags = ("default", "save", "nosave", "now", "force", "safe", "failover")
    return "" if word.lower() in flags else f"argument(s) must be one of the following: {', '.join(flags)}"


class Files:
    """A node keeps its data in its commit log and RocksDB, also when it stops. It checks whatever RESTORE is given."""

    aof_disable_auto_gc = YesNo("no")
    aof_load_corrupt_tail_max_size = _count("0")
    aof_rewrite_incremental_fsync = YesNo("yes")
    aof_timestamp_enabled = YesNo("no")
    aof_use_rdb_preamble = YesNo("yes")
    appenddirname = Text("appendonlydir", at_start=True)
    appendfilename = Text("appendonly.aof", at_start=True)
    auto_aof_rewrite_min_size = Memory("64mb")
    auto_aof_rewrite_percentage = Integer("100")
    no_appendfsync_on_rewrite = YesNo("no")
    rdb_del_sync_files = YesNo("no")
    rdb_save_incremental_fsync = YesNo("yes")
    rdb_version_check = Choice("strict", choices=("strict", "relaxed"))
    rdbchecksum = YesNo("yes", at_start=True)
    rdbcompression = YesNo("yes")
    sanitize_dump_payload = Choice("no", choices=("no", "yes", "clients"))
    shutdown_on_sigint = Words("default", minimum=1, check=_shutdown_flag_problem)
    shutdown_on_sigterm = Words("default", minimum=1, check=_shutdown_flag_problem)
    stop_writes_on_bgsave_error = YesNo("yes")


class Replication:
    """No node follows a master. `replication-factor` and the quorums decide about copies."""

    dual_channel_replication_enabled = YesNo("no")
    masterauth = Text("", alias="primaryauth", sensitive=True)
    masteruser = Text("", alias="primaryuser", sensitive=True)
    min_replicas_max_lag = Integer("10", alias="min-slaves-max-lag")
    propagation_error_behavior = Choice("ignore", choices=("ignore", "panic", "panic-on-replicas"))
    repl_backlog_size = Memory("1mb", minimum=1)
    repl_backlog_ttl = _count("3600")
    repl_disable_tcp_nodelay = YesNo("no")
    repl_diskless_load = Choice(
        "disabled", choices=("disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load")
    )
    repl_diskless_sync = YesNo("yes")
    repl_diskless_sync_delay = Integer("5")
    repl_diskless_sync_max_replicas = Integer("0")
    repl_mptcp = YesNo("no", at_start=True)
    repl_ping_replica_period = Integer("10", minimum=1, alias="repl-ping-slave-period")
    repl_rdb_channel = YesNo("yes")
    repl_timeout = Integer("60", minimum=1)
    replica_announce_ip = Text("", alias="slave-announce-ip")
    replica_announce_port = Integer("0", maximum=65535, alias="slave-announce-port")
    replica_announced = YesNo("yes")
    replica_full_sync_buffer_limit = Memory("0")
    replica_ignore_disk_write_errors = YesNo("no")
    replica_ignore_maxmemory = YesNo("yes", alias="slave-ignore-maxmemory")
    replica_lazy_flush = YesNo("no", alias="slave-lazy-flush")
    replica_priority = Integer("100", alias="slave-priority")
    replica_read_only = YesNo("yes", alias="slave-read-only")
    replica_serve_stale_data = YesNo("yes", alias="slave-serve-stale-data")


class RedisCluster:
    """The ring is kept in `dir`, and data moves by itself. A key is served whenever its quorum answers."""

    cluster_allow_pubsubshard_when_down = YesNo("yes")
    cluster_allow_reads_when_down = YesNo("no")
    cluster_allow_replica_migration = YesNo("yes")
    cluster_announce_human_nodename = Text("")
    cluster_blacklist_ttl = _count("60")
    cluster_config_file = Text("nodes.conf", at_start=True)
    cluster_config_save_behavior = Choice("sync", choices=("sync", "best-effort"))
    cluster_databases = Integer("1", minimum=1, at_start=True)
    cluster_link_sendbuf_limit = Memory("0")
    cluster_manual_failover_timeout = Integer("5000", minimum=1)
    cluster_message_gossip_perc = Integer("10", minimum=1, maximum=100)
    cluster_migration_barrier = Integer("1")
    cluster_replica_no_failover = YesNo("no", alias="cluster-slave-no-failover")
    cluster_replica_validity_factor = Integer("10", alias="cluster-slave-validity-factor")
    cluster_require_full_coverage = YesNo("yes")
    cluster_slot_migration_handoff_max_lag_bytes = Memory("1mb")
    cluster_slot_migration_log_max_len = _count("1000")
    cluster_slot_migration_write_pause_timeout = _count("10000")
    slot_migration_max_failover_repl_bytes = _count("0", minimum=-1)


class Encodings:
    """Values have other encodings here. OBJECT ENCODING answers as Redis does with its defaults."""

    hash_max_listpack_entries = _count("512", alias="hash-max-ziplist-entries")
    hash_max_listpack_value = Memory("64", alias="hash-max-ziplist-value")
    hash_seed = Text("", at_start=True)
    hll_sparse_max_bytes = Memory("3000")
    list_compress_depth = Integer("0")
    list_max_listpack_size = Integer("-2", minimum=-(2**31), alias="list-max-ziplist-size")
    list_max_ziplist_entries = _count("512")
    list_max_ziplist_value = Memory("64")
    set_max_intset_entries = _count("512")
    set_max_listpack_entries = _count("128")
    set_max_listpack_value = _count("64")
    stream_node_max_bytes = Memory("4096")
    stream_node_max_entries = _count("100")
    zset_max_listpack_entries = _count("128", alias="zset-max-ziplist-entries")
    zset_max_listpack_value = Memory("64", alias="zset-max-ziplist-value")


class Allocator:
    """They tune how Redis allocates and frees memory."""

    active_defrag_cycle_max = Integer("25", minimum=1, maximum=99)
    active_defrag_cycle_min = Integer("1", minimum=1, maximum=99)
    active_defrag_cycle_us = Integer("500", maximum=100_000)
    active_defrag_ignore_bytes = Memory("100mb", minimum=1)
    active_defrag_max_scan_fields = _count("1000", minimum=1)
    active_defrag_threshold_lower = Integer("10", maximum=1000)
    active_defrag_threshold_upper = Integer("100", maximum=1000)
    active_expire_effort = Integer("1", minimum=1, maximum=10)
    activedefrag = YesNo("no")
    activerehashing = YesNo("yes")
    disable_thp = YesNo("yes", at_start=True)
    jemalloc_bg_thread = YesNo("yes")
    lazyexpire_nested_arbitrary_keys = YesNo("yes")
    lazyfree_lazy_eviction = YesNo("no")
    lazyfree_lazy_expire = YesNo("no")
    lazyfree_lazy_server_del = YesNo("no")
    lazyfree_lazy_user_del = YesNo("no")
    lazyfree_lazy_user_flush = YesNo("no")
    maxmemory_eviction_tenacity = Integer("10", maximum=100)
    oom_score_adj_values = Words("0 200 800", minimum=3, maximum=3, check=_integer_problem)


class EventLoop:
    """They tune the threads and the event loop of Redis. A node serves its clients in one thread."""

    aof_rewrite_cpulist = Text("", alias="aof_rewrite_cpulist", at_start=True)
    bgsave_cpulist = Text("", alias="bgsave_cpulist", at_start=True)
    bio_cpulist = Text("", alias="bio_cpulist", at_start=True)
    dynamic_hz = YesNo("yes")
    events_per_io_thread = Integer("2")
    hz = Integer("10")
    io_threads = Integer("1", minimum=1, maximum=256)
    io_threads_do_reads = YesNo("no", at_start=True)
    lookahead = Integer("16", minimum=1)
    max_new_connections_per_cycle = Integer("10", minimum=1, maximum=1000)
    max_new_tls_connections_per_cycle = Integer("1", minimum=1, maximum=1000)
    mptcp = YesNo("no", at_start=True)
    prefetch_batch_max_size = Integer("16", maximum=128)
    server_cpulist = Text("", alias="server_cpulist", at_start=True)


class Process:
    """A node has no logo, process title or crash report of that kind."""

    always_show_logo = YesNo("no", at_start=True)
    crash_log_enabled = YesNo("yes")
    crash_memcheck_enabled = YesNo("yes")
    ignore_warnings = Text("")
    proc_title_template = Text("{title} {listen-addr} {server-mode}")
    set_proc_title = YesNo("yes", at_start=True)
    use_exit_on_panic = YesNo("no")
    watchdog_period = Integer("0")


class TlsSessions:
    """TLS sessions are resumed with the defaults of OpenSSL."""

    tls_session_cache_size = Integer("20480")
    tls_session_cache_timeout = Integer("300")


class AlwaysSo:
    """A node always introduces itself as Redis, replicates the effects of scripts, and lets no client change `dir`."""

    enable_protected_configs = Choice("no", choices=("no", "yes", "local"), at_start=True)
    extended_redis_compatibility = YesNo("no")
    lua_replicate_commands = YesNo("yes")


class MissingFeatures:
    """They belong to commands, statistics and transports that respkv lacks."""

    array_slice_size = Integer("4096", minimum=256, maximum=65536)
    array_sparse_kmax = Integer("10", maximum=256)
    array_sparse_kmin = Integer("5", maximum=256)
    cluster_compatibility_sample_ratio = Integer("0", maximum=100)
    cluster_slot_stats_enabled = Words("no", minimum=1, maximum=3)
    commandlog_large_reply_max_len = _count("128")
    commandlog_large_request_max_len = _count("128")
    commandlog_reply_larger_than = _count("1048576", minimum=-1)
    commandlog_request_larger_than = _count("1048576", minimum=-1)
    enable_module_command = Choice("no", choices=("no", "yes", "local"), at_start=True)
    key_memory_histograms = YesNo("no")
    rdma_bind = Words("", maximum=16)
    rdma_completion_vector = Integer("-1", minimum=-1, maximum=1024, at_start=True)
    rdma_rx_size = Memory("1mb", at_start=True)
    stream_idmp_duration = Integer("100", minimum=1, maximum=86400)
    stream_idmp_maxsize = Integer("100", minimum=1, maximum=10000)
    vset_force_single_threaded_execution = YesNo("no")


@dataclass(frozen=True, slots=True)
class Only:
    """The check or the caveat of a directive: only these values say what a node does anyway."""

    values: tuple[str, ...]
    reason: str

    def __call__(self, text: str) -> str:
        return "" if text.lower() in map(str.lower, self.values) else self.reason


_ONE_ADDRESS = "a node announces no separate host name: set cluster-announce-ip, which may be one"
_ONE_PORT = "set cluster-announce-client-tls-port, or cluster-announce-port if port is 0"
_LOG_FORMAT = "the log has the classic format of Redis: convert it where it is collected, or use syslog-enabled"
_SLOWLOG = "an entry of SLOWLOG holds 32 arguments of 128 bytes: use MONITOR to see whole commands"


class Restricted:
    """Other values than those in their checks are refused."""

    replicaof = Words(
        "",
        alias="slaveof",
        maximum=2,
        item_words=2,
        at_start=True,
        check=Only(
            ("no one",),
            "no node follows a master: set cluster-nodes to keep copies on several nodes, "
            "or copy a Redis with `respkv import`",
        ),
    )
    aof_load_truncated = YesNo(
        "yes",
        check=Only(
            ("yes",),
            "a node always drops an incomplete last record of its log: set appendfsync always, "
            "so that such a record was never acknowledged",
        ),
    )
    import_mode = YesNo("no", check=Only(("no",), "keys always expire: copy data with `respkv import`"))
    socket_mark_id = Integer(
        "0", at_start=True, check=Only(("0",), "sockets are not marked: let the firewall match the ports or the user")
    )
    tls_session_caching = YesNo(
        "yes", check=Only(("yes",), "OpenSSL lets clients resume TLS sessions: turn that off in the clients")
    )


class Unsupported:
    """Other values than those in their caveats have no effect, and the log warns."""

    locale_collate = Text(
        "", caveat=Only(("", "C", "POSIX", "C.UTF-8"), "SORT and scripts compare strings by their bytes")
    )
    lua_enable_insecure_api = YesNo(
        "no",
        alias="lua-enable-deprecated-api",
        caveat=Only(("no",), "scripts cannot be given getfenv, setfenv or newproxy: write them without"),
    )
    bind_source_addr = Text(
        "", caveat=Only(("",), "a node connects to others from the first address of bind: put the address there")
    )
    rdma_port = Integer("0", maximum=65535, caveat=Only(("0",), "there is no RDMA: use port or tls-port"))
    cluster_announce_hostname = Text("", caveat=Only(("",), _ONE_ADDRESS))
    cluster_preferred_endpoint_type = Choice(
        "ip", choices=("ip", "hostname", "unknown-endpoint"), caveat=Only(("ip",), _ONE_ADDRESS)
    )
    cluster_announce_tls_port = Integer("0", maximum=65535, caveat=Only(("0",), _ONE_PORT))
    oom_score_adj = Choice(
        "no",
        choices=("no", "yes", "relative", "absolute"),
        caveat=Only(("no",), "a node does not change its OOM score: use OOMScoreAdjust of systemd, or choom"),
    )
    log_format = Choice("legacy", choices=("legacy", "logfmt", "json"), caveat=Only(("legacy",), _LOG_FORMAT))
    log_timestamp_format = Choice(
        "legacy", choices=("legacy", "iso8601", "milliseconds"), caveat=Only(("legacy",), _LOG_FORMAT)
    )
    slowlog_entry_max_argc = Integer("32", minimum=2, caveat=Only(("32",), _SLOWLOG))
    slowlog_entry_max_string_len = Integer("128", minimum=1, maximum=INT64_MAX, caveat=Only(("128",), _SLOWLOG))


MODULES = {
    "rejson": "",
    "redisearch": "",
    "redisbloom": "",
    "redistimeseries": "respkv has no time series, so the commands TS.* are unknown",
}
"""The modules that the packages of Redis 8 load, by the names of their files. Each is built in, or has a warning."""


def module_warning(arguments: list[str]) -> str | None:
    """Return the warning for a line `loadmodule`, which is empty if it needs none, or None if the line is refused."""
    file = "".join(arguments[:1]).rpartition("/")[2]
    name = file.partition(".")[0].removeprefix("lib")
    if name not in MODULES:
        return None
    if MODULES[name]:
        return f"loadmodule {name} has no effect: {MODULES[name]}"
    return f"the arguments of loadmodule {name} have no effect: its commands are built in" if arguments[1:] else ""


REFUSED = {
    "loadmodule": "respkv cannot load modules, and has JSON, search and Bloom filters built in: remove the line",
    "sentinel": "this is a file of Redis Sentinel, and nodes fail over without it: start them from the file of Redis",
}
"""Lines that are refused, unless they load one of `MODULES`. As in Redis, CONFIG does not know them."""


def declared_in(group: type) -> list[AnyDirective]:
    return [each for each in vars(group).values() if isinstance(each, Directive)]


GROUPS_WITHOUT_MEANING = (
    Files,
    Replication,
    RedisCluster,
    Encodings,
    Allocator,
    EventLoop,
    Process,
    TlsSessions,
    AlwaysSo,
    MissingFeatures,
)
WITHOUT_MEANING = {each.name: each for group in GROUPS_WITHOUT_MEANING for each in declared_in(group)}
DECLARED = (*WITHOUT_MEANING.values(), *declared_in(Restricted), *declared_in(Unsupported))
BY_NAME = {name: each for each in DECLARED for name in (each.name, each.alias) if name}
"""Each directive that is declared here, under its name and under its alias."""
