"""Profile typical commands and some seeds on a simulated cluster, to learn which functions are worth optimizing.

`python -m respkv.building.training` renews `profile.json`, or writes the file that its argument names.

The profile counts lines and not time, so it does not depend on how busy the machine is. It only affects speed: a
function that the training misses is still compiled.
"""

from __future__ import annotations

import gc
import hashlib
import math
import os
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

import hiredis

from respkv.building import stored_profile
from respkv.building.stored_profile import FunctionName
from respkv.compilation import HOT, PACKAGE, PROFILE_FILE
from respkv.datatypes.elements import runs, sections
from respkv.simulation.clients import Reader
from respkv.simulation.features import Feature
from respkv.simulation.mixed.mixed_scenario import draw_without_stock
from respkv.simulation.paging.paging_scenario import with_paging
from respkv.simulation.scenario import Scenario
from respkv.simulation.verdict import play
from respkv.simulation.world import World

_WORD = re.compile(r"'[^']*';?|\S+")
_SCRIPT = """'redis.call("HSET", KEYS[1], ARGV[1], 1) return redis.call("HGETALL", KEYS[1])'"""
_SHA1 = hashlib.sha1(_SCRIPT.strip("'").encode(), usedforsecurity=False).hexdigest()
_DOCUMENT = """'{"name":"n#","count":1,"tags":["a","b"],"place":{"x":1.5}}'"""
_VECTOR = "abcdefgh"
PREPARATION = (
    "XGROUP CREATE x g 0 MKSTREAM; "
    "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
)
LOADS = (
    "SET s# value; GET s#; GET absent#; SET t# value EX 100; MGET s# t#; MSET s# a t# b; PING",
    "MGET " + " ".join(f"1{number}" for number in range(20)),
    f"SET k# {'v' * 40_000}; GET k#; EXISTS k#; EXPIRE k# 100; PTTL k#; DEL k#",
    "INCR c#; PEXPIRE c# 9000; SET l# a NX PX 900; GETDEL l#; SETBIT b# 9 1; BITCOUNT b#; PFADD p a#",
    "INCREX i# UBOUND 2 EX 100 ENX; INCREX i# BYINT 1 UBOUND 2 EX 100 ENX; INCREX i# UBOUND 2 EX 100 ENX",
    "HSET h# a 1 b 2 c 3; HSET h# b 4; HGET h# a; HGETALL h#; HINCRBY h# a 1; HSET h f# 1; HGET h f#",
    "SADD e# a b c; SMEMBERS e#; SISMEMBER e# a; SCARD e#; SREM e# a; SADD e a# b# c#; SPOP e",
    "LPUSH q a# b# c#; RPUSH q d#; LRANGE q 0 9; LINDEX q 1; LPOP q; RPOP q; LTRIM q 0 999",
    "ZADD z # a# 1# b#; ZINCRBY z 2 a#; ZSCORE z a#; ZREVRANK z a#; ZCARD z; ZPOPMIN z",
    "HGETALL h; SMEMBERS e; LRANGE q 0 99; ZRANGE z 0 99",
    "ZREVRANGE z 0 9 WITHSCORES; ZRANGE z 0 5 BYSCORE LIMIT 0 5",
    "XREADGROUP GROUP g c# COUNT 1 BLOCK 900 STREAMS x > | XADD x MAXLEN ~ 999 1-#1 f v; XACK x g 1-#1; XLEN x",
    "XADD x 2-#1 f v; XREADGROUP GROUP g c STREAMS x >; XPENDING x g",
    "XADD y * f v; XREVRANGE y + - COUNT 9",
    "BRPOP q1 q2 q3 1 | BLPOP q4 1 | LPUSH q3 job#; RPUSH q4 job#",
    "MULTI; INCR {m#}a; HSET {m#}b f 1; EXPIRE {m#}a 90; EXEC; MULTI; INCR m#; GET n#; EXEC",
    f"EVAL {_SCRIPT} 1 r# a; EVALSHA {_SHA1} 1 r# b",
    "; ".join(f"MULTI; INCR w{number}; EXPIRE w{number} 60; EXEC" for number in range(4)),
    "SET u# value EX 100; GET u#; EXPIRE u# 100; GET u#; EXPIRE u# 100",
    "GEOADD g 10.0#1 0 a# 10 0.0#1 b# 10.0#1 0.0#1 c#; GEOSEARCH g FROMLONLAT 10 0 BYRADIUS 9 km ASC COUNT 9 WITHDIST",
    "PFADD p b#; PFCOUNT p",
    "BF.ADD f a#; BF.EXISTS f b#",
    "SCAN 0 MATCH s* COUNT 30; SCAN 0 COUNT 100",
    "DBSIZE; RANDOMKEY; INFO; SINTER e e#",
    "PUBLISH channel message#",
    f"JSON.SET j# $ {_DOCUMENT}; JSON.GET j#; JSON.NUMINCRBY j# $.count 1; JSON.GET j# $.tags[0]",
    "; ".join(f"HSET d:{tag}# t 'some words w#' g {tag} n # v {_VECTOR}" for tag in "abc"),
    "FT.SEARCH i '@g:{a} @n:[0 50]' SORTBY n RETURN 1 t; FT.SEARCH i 'words w#'",
    f"FT.SEARCH i '*=>[KNN 3 @v $v]' PARAMS 2 v {_VECTOR} NOCONTENT DIALECT 2",
    "FT.AGGREGATE i * GROUPBY 1 @g REDUCE AVG 1 @n",
    "SELECT 1; SET s# value EX 100; GET s#; HSET h# a 1; HGETALL h#; MULTI; INCR a#; INCR b#; EXEC",
    "SELECT 1; " + "; ".join(f"SET m{at} value; GET m{at + 1}; SET n{at} value EX 9; GET n" for at in range(3)),
    "SELECT 2; SET a 1; FLUSHDB",
)
"""The commands of one round of each load. `|` separates clients, and `#` stands for the number of the round."""
_JOB_SCRIPTS = (
    'local n = redis.call("INCR", KEYS[1]) redis.call("HSET", ARGV[1] .. n, "a", 1, "b", 2) '
    'redis.call("LPUSH", KEYS[2], n) return redis.call("XADD", KEYS[3], "MAXLEN", "~", 99, "*", "job", n)',
    'local job = ARGV[1] .. redis.call("RPOPLPUSH", KEYS[2], KEYS[4]) redis.call("SET", job .. "l", 1, "PX", 9000) '
    'redis.call("HINCRBY", job, "c", 1) return redis.call("HGETALL", job)',
    'local job = ARGV[1] .. redis.call("RPOP", KEYS[4]) return redis.call("DEL", job, job .. "l")',
)
"""They add, start and end a job. Like those of job libraries, they compute its key."""
APPLICATION_LOADS = (
    "; ".join(f"EVAL '{script}' 4 {{j}}n {{j}}w {{j}}e {{j}}s {{j}}" for script in _JOB_SCRIPTS),
    f"EVALSHA {_SHA1} 1 r@ a",
    "MULTI; ZREMRANGEBYSCORE w:@ 0 (#; ZADD w:@ # #; ZCARD w:@; EXPIRE w:@ 60; EXEC",
    "HSET user@ a 1 b 2 c 3; HSET user@ b #; HGETALL user@; HSET user@ c #; HGET user@ a",
    "LPUSH feed@ a# b#; LTRIM feed@ 0 4; LRANGE feed@ 0 3",
    "ZINCRBY z # a@; ZREVRANK z a@; ZREVRANGE z 0 9 WITHSCORES",
)
"""What many clients send at once, in the same notation. `@` stands for the number of the client.

With a single client, the work of each turn hides that of the commands, so they would not be optimized."""
SHARDED_LOADS = (
    "SET a value | SET b value | SET c value | GET d",
    "GET a; GET b; INCR c#; SET l# a NX PX 900; MGET a b; MULTI; INCR {m}a; INCR {m}b; EXEC",
)
"""The loads for a database 0 that is linearizable, in the same notation."""
WATCHED_LOADS = ("SET s# value; SET t# value; HSET h# a 1; DEL s#", "MSET " + " ".join(f"{at}-# v" for at in range(16)))
"""The loads for a database 0 that has a change stream, in the same notation."""
BULK_LOAD = (
    "COPY e {e}#; COPY z {z}#; COPY q {q}#; RENAME {z}# y#; SUNIONSTORE {e}# e; ZRANGESTORE {z}# z 0 -1; "
    "DUMP h; DUMP z; DEL {e}# {z}# {q}# y#"
)
"""Commands on whole collections, in the same notation."""
ROUNDS = 18
SEEDS = (
    (Feature.DISTRIBUTED, Feature.REGIONS),
    (Feature.DISTRIBUTED, Feature.LINEARIZABLE, Feature.BACKUPS),
    (Feature.DISTRIBUTED, Feature.SINGLE_LEADER, Feature.LARGE_COLLECTIONS, Feature.MAXMEMORY),
    (Feature.DISTRIBUTED, Feature.EVICTION, Feature.NOTIFICATIONS, Feature.FIELD_EXPIRY),
)
"""The features of each seed. Seeds reach what commands alone do not: repair, disks and faults."""
STOCK = 300
"""So many keys are written before a node joins, and so many elements to each large collection."""
FLOOD_CLIENTS = 100
APPLICATION_CLIENTS, APPLICATION_ROUNDS = 24, 4
IDLE_S = 16
PATIENCE_S = 60.0
UNSIMULATED = {
    "server/sockets": "serve take post post_from_thread",
    "server/clients": "ready _receive read_ahead send send_and_tell _send_pending _hold_or_not _may_read _watch "
    "throttle _has_enough",
    "node/node": "pause_until",
    "server/peers": "ready send _send_now hear",
    "server/reactor": "run _turn _rare _work",
    "server/disk": "obey _needs_sync _size_of _load_some is_quiet",
    "transport/packets": "_header cut feed",
    "background/loop_share": "take",
    "storage/log_format": "record_checksum pack_record_header",
    "storage/unread_totals": "note",
    "storage/key_counts": "add_record add add_unread",
    "storage/disk/log": "append_all",
    "storage/disk/tables": "get_many get_cached get_raw write _read_batch",
    "backup/export": "_add_block _dumped",
}
"""The functions that run for each turn or each key, but only with real sockets or files."""
UNSIMULATED_SHARE = 0.1


class TrainingError(Exception):
    """The simulated cluster did not do what the training asked for."""


class Cluster:
    """Three simulated nodes without faults, and a fourth that can join."""

    def __init__(self) -> None:
        self._world = World(Scenario(seed=1, nodes=4, newcomers=1), keep_trace=False)
        self._world.start()
        self._rest()
        self.run(PREPARATION, rounds=1)
        self._rest()

    def _wait(self, find_obstacle: Callable[[], str], step_s: float) -> None:
        if obstacle := self._world.wait(find_obstacle, PATIENCE_S, step_s=step_s):
            raise TrainingError(obstacle)

    def _rest(self) -> None:
        self.idle(2.5)
        self._wait(self._world.unrest, 0.25)

    def run(self, load: str, rounds: int = ROUNDS) -> None:
        """Run a load. Rounds alternate between pipelines and single commands, and take turns among the nodes."""
        scripts = load.split(" | ")
        nodes = [[Reader(self._world, process) for _ in scripts] for process in self._world.processes[:3]]
        for number in range(rounds):
            pipelines = [_commands(script.replace("#", str(number))) for script in scripts]
            sent = list(zip(nodes[number % 3], pipelines, strict=True))
            if number % 2 or len(sent) > 1:
                self._exchange(sent)
            else:
                for command in pipelines[0]:
                    self._exchange([(sent[0][0], [command])])

    def run_at_once(self, load: str, rounds: int = APPLICATION_ROUNDS) -> None:
        """Let clients of all nodes send each command of a load at the same moment, or its whole transaction."""
        readers = [Reader(self._world, self._world.processes[number % 3]) for number in range(APPLICATION_CLIENTS)]
        for number, step in product(range(rounds), [load] if load.startswith("MULTI") else load.split("; ")):
            script = step.replace("#", str(number))
            sent = [(reader, _commands(script.replace("@", str(place)))) for place, reader in enumerate(readers)]
            self._exchange(sent, pause_s=0.0)

    def _exchange(self, sent: list[tuple[Reader, list[list[bytes]]]], *, pause_s: float = 0.005) -> None:
        for reader, commands in sent:
            reader.send(commands)
            self._world.schedule.run_until(self._world.schedule.now + pause_s)
        self._wait(lambda: "".join(f"no reply: {reader.waiting[0]}" for reader, _ in sent if reader.waiting), 0.002)
        for reader, commands in sent:
            for command, reply in zip(commands, reader.replies[-len(commands) :], strict=True):
                if isinstance(reply, hiredis.ReplyError):
                    raise TrainingError(f"{command[0].decode()}: {reply}")

    def flood(self) -> None:
        """Let many clients send pipelines at once, so that they have to queue."""
        readers = [Reader(self._world, self._world.processes[0]) for _ in range(FLOOD_CLIENTS)]
        for number, reader in enumerate(readers):
            reader.send(_commands(f"SET s{number} value; GET t{number}") * (20 if number % 2 else 1))
        self._wait(lambda: "no reply" * any(reader.waiting for reader in readers), 0.002)

    def fill(self) -> None:
        """Write many keys, and make the collections of the loads large."""
        for command in ("MSET", "HSET h", "SADD e", "RPUSH q", "ZADD z"):
            pairs = " ".join(f"#{number} s#-{number}" for number in range(STOCK // 3))
            self.run(f"{command} {pairs}", rounds=3)

    def copy_collections(self) -> None:
        """Run `BULK_LOAD` twice. The second time its collections count as long, which is cheaper than filling them."""
        self.run(BULK_LOAD, rounds=1)
        cells_min, runs.LONG_CELLS_MIN = runs.LONG_CELLS_MIN, sections.CELLS_MAX + 1
        try:
            self.run(BULK_LOAD, rounds=1)
        finally:
            runs.LONG_CELLS_MIN = cells_min

    def fill_idle_set(self) -> None:
        """Leave a set unused until its sections are packed, and most of its members are about to expire."""
        members = " ".join(f"#-{number}" for number in range(STOCK))
        self.run(f"SADD idle stays; SADDEX idle EX {IDLE_S} MEMBERS {STOCK} {members}", rounds=3)
        self.idle(IDLE_S - 0.1)

    def idle(self, seconds: float) -> None:
        self._world.schedule.run_until(self._world.schedule.now + seconds)

    def grow(self) -> None:
        """Let the fourth node join, so that partitions move."""
        self._world.processes[3].start()
        self._rest()

    def set_change_stream(self, pattern: str) -> None:
        self.run("CONFIG SET db15-consistency linearizable", rounds=1)
        self._rest()
        self.run(f"CONFIG SET db0-change-stream '{pattern}'", rounds=1)
        self._rest()

    def switch_to_shards(self) -> None:
        self.run("FLUSHDB; CONFIG SET db0-consistency linearizable", rounds=1)
        self._rest()


def _commands(script: str) -> list[list[bytes]]:
    commands: list[list[bytes]] = [[]]
    for word in _WORD.findall(script):
        commands[-1].append(word.removesuffix(";").strip("'").encode())
        if word.endswith(";"):
            commands.append([])
    return commands


def _phases() -> Iterator[Callable[[], object]]:
    cluster = Cluster()
    yield cluster.fill
    for load in LOADS:
        yield partial(cluster.run, load)
    for load in APPLICATION_LOADS:
        yield partial(cluster.run_at_once, load)
    yield cluster.flood
    yield cluster.copy_collections
    yield cluster.grow
    cluster.fill_idle_set()
    yield partial(cluster.idle, 0.5)
    cluster.set_change_stream("*")
    for load in WATCHED_LOADS:
        yield partial(cluster.run, load)
    cluster.set_change_stream("")
    cluster.switch_to_shards()
    for load in SHARDED_LOADS:
        yield partial(cluster.run, load)
    for seed, features in enumerate(SEEDS, start=3):
        scenario = draw_without_stock(seed, forced=features, without=set(Feature).difference(features))
        yield partial(play, with_paging(scenario))


class _LineCounter:
    """Counts the lines that one function executes. Calls alone would miss a long loop over bytes."""

    def __init__(self, code: CodeType) -> None:
        self.code = code
        self.count = 0
        self.tracer = self._trace if Path(code.co_filename).is_relative_to(PACKAGE) else None

    def _trace(self, _frame: FrameType, _event: str, _argument: object) -> Any:
        self.count += 1
        return self.tracer


def profile(phase: Callable[[], object]) -> dict[FunctionName, float]:
    """Return the share that each function of the package has in the lines that a phase executes."""
    counters: dict[int, _LineCounter] = {}

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        # The hash of a code object is computed anew each time, so its id is the key.
        key = id(frame.f_code)
        if key not in counters:
            counters[key] = _LineCounter(frame.f_code)
        return counters[key].tracer

    former = sys.gettrace()
    sys.settrace(on_call)
    try:
        phase()
    finally:
        sys.settrace(former)
    work: Counter[FunctionName] = Counter()
    for counter in counters.values():
        if counter.count:
            path = Path(counter.code.co_filename).relative_to(PACKAGE.parent).as_posix()
            work[stored_profile.name_of(counter.code, path)] += counter.count
    total = work.total()
    return {function: count / total for function, count in work.items()}


def unsimulated_functions() -> Iterator[FunctionName]:
    for module, names in UNSIMULATED.items():
        functions = stored_profile.functions_in(f"respkv/{module}.py", PACKAGE.parent)
        if lacking := set(names.split()) - {function.name for function in functions}:
            raise TrainingError(f"UNSIMULATED names {min(lacking)}, which respkv/{module}.py does not have")
        yield from (function for function in functions if function.name in names.split())


def train() -> dict[FunctionName, float]:
    """Return for each compiled function the Euclidean norm of its shares in all phases.

    That favors the path that all requests take, without drowning what only one phase needs.
    """
    compiled = {f"{module.replace('.', '/')}.py" for module in HOT}
    shares = dict.fromkeys(unsimulated_functions(), UNSIMULATED_SHARE)
    for phase in _phases():
        for function, share in profile(phase).items():
            if function.name and function.path in compiled:
                shares[function] = math.hypot(shares.get(function, 0.0), share)
    return shares


def main(output: Path) -> None:
    # The order of sets changes the counts, and the same sources should give the same file.
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    stored_profile.write(train(), output)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else PROFILE_FILE)
