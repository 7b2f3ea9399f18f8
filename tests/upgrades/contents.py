"""Fills a cluster of any release with every kind of data that it has, and reads all of it back."""

from __future__ import annotations

from tools.cluster.harness import wait_until
from tools.cluster.wire import errors_in

DIRECTIVES = ("--ring-size", "16", "--memtable-size", "1mb", "--request-timeout", "15000")
"""Every node needs them. A small memtable lets `fill` reach the tables."""
SETTINGS = {"conflict-resolution-prefix": "cart: siblings", "tombstone-grace": "2000000000", "request-timeout": "20000"}
YEAR_2100_MS = 4_102_444_800_000
PLACES = ("tables", "log")
STRINGS_COUNT = 24
FUNCTION = "#!lua name=stored\nredis.register_function('answer', function() return 42 end)"


def string_writes(place):
    return [
        *[("SET", f"{place}:{number}", f"value {number}") for number in range(STRINGS_COUNT)],
        ("SET", f"{place}:empty", ""),
        ("SET", f"{place}:\0\r\n".encode() + b"\xff", bytes(range(0, 256, 15))),
        ("INCRBY", f"{place}:counter", 41),
        ("SET", f"{place}:expiring", "v", "PXAT", YEAR_2100_MS),
        ("SET", f"{place}:persisted", "v", "EX", 1000),
        ("PERSIST", f"{place}:persisted"),
        ("SET", f"{place}:expired", "v", "PX", 1),
        ("SET", f"{place}:deleted", "v"),
        ("DEL", f"{place}:deleted"),
    ]


def collection_writes(place):
    return [
        ("HSET", f"{place}:hash", "a", 1, "b", 2, "gone", 3),
        ("HDEL", f"{place}:hash", "gone"),
        ("HINCRBY", f"{place}:hash", "a", 5),
        ("PEXPIREAT", f"{place}:hash", YEAR_2100_MS),
        # It has more than one section.
        ("SADD", f"{place}:set", *range(300)),
        ("ZADD", f"{place}:zset", 1.5, "a", -2, "b"),
        ("GEOADD", f"{place}:zset", 13.4, 52.5, "c"),
        ("RPUSH", f"{place}:list", "a", "b", "c"),
        ("LPOP", f"{place}:list"),
        ("XADD", f"{place}:stream", "1-1", "f", "v"),
        ("XGROUP", "CREATE", f"{place}:stream", "group", 0),
        ("XREADGROUP", "GROUP", "group", "reader", "STREAMS", f"{place}:stream", ">"),
        ("PFADD", f"{place}:hyperloglog", "a", "b"),
        ("SETBIT", f"{place}:bits", 70, 1),
    ]


def reads(*, has_collections):
    keys = ["flushed", *dict.fromkeys(write[1] for place in PLACES for write in string_writes(place))]
    found = [(name, key) for key in keys for name in ("GET", "TYPE", "PEXPIRETIME")]
    found += [("RESPKV", "SIBLINGS", f"cart:{place}") for place in PLACES]
    found += [("CONFIG", "GET", name) for name in SETTINGS]
    if has_collections:
        found += [("FCALL", "answer", 0), ("ACL", "GETUSER", "reader")]
        for place in PLACES:
            found += [
                ("HMGET", f"{place}:hash", "a", "b", "gone"),
                ("PEXPIRETIME", f"{place}:hash"),
                ("SORT_RO", f"{place}:set"),
                ("ZRANGE", f"{place}:zset", 0, -1, "WITHSCORES"),
                ("LRANGE", f"{place}:list", 0, -1),
                ("XRANGE", f"{place}:stream", "-", "+"),
                ("XPENDING", f"{place}:stream", "group"),
                ("PFCOUNT", f"{place}:hyperloglog"),
                ("GET", f"{place}:bits"),
            ]
    return found


def run(node, commands):
    with node.connect(timeout_s=60) as wire:
        replies = [wire.ask(*command) for command in commands]
    assert errors_in(replies) == []
    return replies


def write(node, place, *, has_collections):
    run(node, string_writes(place) + (collection_writes(place) if has_collections else []))
    [[context, _]] = run(node, [("RESPKV", "SIBLINGS", f"cart:{place}")])
    for value in ("milk", "tea"):
        run(node, [("RESPKV", "RESOLVE", f"cart:{place}", context, value)])


def read(node, *, has_collections):
    """Return the reply to each of the reads, and all keys."""
    commands = reads(has_collections=has_collections)
    found = {repr(command): reply for command, reply in zip(commands, run(node, commands), strict=True)}
    return found | {"keys": sorted(run(node, [("KEYS", "*")])[0])}


def placement(node):
    """Return the replicas of some keys."""
    found = [node.whereabouts(f"tables:{number}") for number in range(STRINGS_COUNT)]
    return [[replica["id"] for replica in each["replicas"] if replica["role"] == "primary"] for each in found]


def hints_held(cluster):
    return sum(int(node.info()["respkv_hints_held"]) for node in cluster.running)


def fill(cluster, *, has_collections):
    """Write to the tables and to the log. The last node is killed in between, so the others hold hints for it.

    Returns what `read` and `placement` must find after an upgrade.
    """
    first, last = cluster[0], cluster[-1]
    run(
        first,
        [("CONFIG", "SET", name, text) for name, text in SETTINGS.items()] + [("SET", "flushed", "v"), ("FLUSHALL",)],
    )
    if has_collections:
        run(first, [("FUNCTION", "LOAD", FUNCTION), ("ACL", "SETUSER", "reader", "on", ">password", "~log:*", "+get")])
    write(first, "tables", has_collections=has_collections)
    _fill_memtables(cluster)
    places = placement(first)
    last.kill()
    cluster.wait_seen_down(last)
    write(first, "log", has_collections=has_collections)
    # The last node still has these values.
    run(first, [("DEL", f"tables:{number}") for number in range(0, STRINGS_COUNT, 2)])
    wait_until("there are hints", lambda: hints_held(cluster))
    replies = read(first, has_collections=has_collections)
    assert sorted(replies[repr(("RESPKV", "SIBLINGS", "cart:tables"))][1]) == [b"milk", b"tea"]
    return {"replies": replies, "placement": places}


def _fill_memtables(cluster):
    """Write a long value for each node, until all earlier records are in its tables."""
    for node in cluster.nodes:
        key = next(key for key in map("filler:{}".format, range(1000)) if _is_replica(node, key))
        before = set(node.folder.glob("tables/*.sst"))
        run(node, [("SET", key, bytes(1_100_000))])
        wait_until(
            f"{node.name} has new tables",
            lambda node=node, before=before: set(node.folder.glob("tables/*.sst")) - before,
        )
        run(node, [("DEL", key)])


def _is_replica(node, key):
    return node.whereabouts(key)["preference_list"][0] == node.id
