"""The directives that the stock files of Redis, Valkey and Debian set, and options that containers are started with."""

from __future__ import annotations

_ALL = """
bind 127.0.0.1 -::1; protected-mode yes; port 6379; tcp-backlog 511; timeout 0; tcp-keepalive 300; loglevel notice;
databases 16; always-show-logo no; set-proc-title yes; proc-title-template "{title} {listen-addr} {server-mode}";
stop-writes-on-bgsave-error yes; rdbcompression yes; rdbchecksum yes; dbfilename dump.rdb; rdb-del-sync-files no;
replica-serve-stale-data yes; replica-read-only yes; repl-diskless-sync yes; repl-diskless-sync-delay 5;
repl-diskless-sync-max-replicas 0; repl-diskless-load disabled; repl-disable-tcp-nodelay no; replica-priority 100;
acllog-max-len 128; oom-score-adj no; oom-score-adj-values 0 200 800; disable-thp yes; appendonly no;
appendfilename "appendonly.aof"; appenddirname "appendonlydir"; appendfsync everysec; no-appendfsync-on-rewrite no;
auto-aof-rewrite-percentage 100; auto-aof-rewrite-min-size 64mb; aof-load-truncated yes; aof-use-rdb-preamble yes;
aof-timestamp-enabled no; latency-monitor-threshold 0; notify-keyspace-events ""; hash-max-listpack-entries 512;
hash-max-listpack-value 64; list-max-listpack-size -2; list-compress-depth 0; set-max-intset-entries 512;
zset-max-listpack-entries 128; zset-max-listpack-value 64; hll-sparse-max-bytes 3000; stream-node-max-bytes 4096;
stream-node-max-entries 100; activerehashing yes; client-output-buffer-limit normal 0 0 0;
client-output-buffer-limit replica 256mb 64mb 60; client-output-buffer-limit pubsub 32mb 8mb 60; hz 10;
aof-rewrite-incremental-fsync yes; rdb-save-incremental-fsync yes; jemalloc-bg-thread yes;
"""
_REDIS = """
lazyfree-lazy-eviction no; lazyfree-lazy-expire no; lazyfree-lazy-server-del no; replica-lazy-flush no;
lazyfree-lazy-user-del no; lazyfree-lazy-user-flush no; slowlog-log-slower-than 10000; slowlog-max-len 128;
dynamic-hz yes;
"""
_UPSTREAM = """
daemonize no; pidfile /var/run/redis_6379.pid; logfile ""; dir ./;
"""
_DEBIAN = """
daemonize yes; pidfile /run/redis/redis-server.pid; logfile /var/log/redis/redis-server.log; dir /var/lib/redis;
"""
_SINCE_7_2 = """
locale-collate ""; set-max-listpack-entries 128; set-max-listpack-value 64;
"""
_REDIS_8 = """
array-slice-size 4096; array-sparse-kmax 10; array-sparse-kmin 5;
"""
_VALKEY = """
hide-user-data-from-log yes; rdb-version-check strict; dual-channel-replication-enabled no;
lazyfree-lazy-eviction yes; lazyfree-lazy-expire yes; lazyfree-lazy-server-del yes; replica-lazy-flush yes;
lazyfree-lazy-user-del yes; lazyfree-lazy-user-flush yes; commandlog-execution-slower-than 10000;
commandlog-slow-execution-max-len 128; commandlog-request-larger-than 1048576; commandlog-large-request-max-len 128;
commandlog-reply-larger-than 1048576; commandlog-large-reply-max-len 128;
"""


def _file(*parts: str) -> str:
    return "".join(f"{line.strip()}\n" for line in "".join(parts).split(";") if line.strip())


STOCK_FILES = {
    "debian": _file(_ALL, _REDIS, _DEBIAN),
    "redis-7": _file(_ALL, _REDIS, _UPSTREAM),
    "redis-8": _file(_ALL, _REDIS, _UPSTREAM, _SINCE_7_2, _REDIS_8),
    "valkey": _file(_ALL, _UPSTREAM, _SINCE_7_2, _VALKEY),
}

CONTAINER_OPTIONS = [
    "--save 60 1 --loglevel warning",
    "--save '' --appendonly no",
    "--save --appendonly yes --appendfsync always --save",
    "--save '900 1' --save 300 10 --stop-writes-on-bgsave-error no",
    "--maxmemory 256mb --maxmemory-policy allkeys-lru --maxmemory-samples 10",
    "--requirepass secret --masterauth secret --protected-mode no --bind 0.0.0.0",
    "--bind * -::* --io-threads 4 --io-threads-do-reads yes --enable-debug-command yes",
    "--cluster-enabled yes --cluster-config-file nodes.conf --cluster-node-timeout 5000",
    "--user default on nopass ~* &* +@all --replica-announce-ip redis-0.redis --slave-read-only yes",
    "--replicaof no one --min-replicas-to-write 0 --hash-max-ziplist-entries 128 --activedefrag yes",
]
