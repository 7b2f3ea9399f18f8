"""The loads of `--loads patterns`: waiting workers, scans, long values, locks and others. Each checks its results.

Every job must arrive exactly once, a scan must find all keys, a value must be the written one, and a write must have
had its effect. Where requests depend on replies, the client is written in Python. It is slower than `load.c`, so Valkey
gets smaller batches. These are the rows, with their numbers of clients and one operation of each:

- `scan`, `scan-match` (3): 100 keys of a whole walk over 5,000 with `COUNT 100`; or 1,000 keys with `COUNT 1000` and a
  `MATCH` for 2 % of them.
- `get-100k`, `get-1m` (10): `GET` of one of 20 values of 100 KB, or of 8 values of 1 MB. They cannot be compressed.
- `transactions` (50): `MULTI`, `INCR`, `EXPIRE`, `EXEC` on one of 2,000 keys. A pipeline has 16 of these operations.
- `sessions` (50): `GET` and `EXPIRE` of one of 2,000 values of 1,000 bytes.
- `small-sets` (50): 80 % `SISMEMBER`, 20 % `SADD`, on 1,000 sets of 50 to 60 members.
- `group-2`, `group-20`, `group-100` (5, and so many consumers): an entry of 200 bytes: `XADD`, `XREADGROUP` with
  `BLOCK` and `COUNT 1`, and `XACK`.
- `brpop` (10, and 50 workers): a job of 200 bytes: `LPUSH` to one of three lists without a hash tag, and `BRPOP` on all
  three.
- `locks` (50): either `SET` with `NX` and `PX`, or the script that releases the lock.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from random import Random

from tools.benchmarks.loads.bench import DEPTH
from tools.benchmarks.loads.dialogues import Client, Dialogue, Round
from tools.benchmarks.loads.mixes import TTL_S, Draws, Mix, set_page
from tools.benchmarks.replay import CLIENTS, Command, Operation
from tools.cluster.wire import Wire

QUEUES = ("queue:urgent", "queue:usual", "queue:bulk")
JOB_BYTES = 200
LOCKS_PER_CLIENT = 50
SESSION_TTL_S = TTL_S // 2
SET_LEN = 50
RELEASE = """
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then
        return 0
    end
    return redis.call('DEL', KEYS[1])
"""


def _jobs(count: int) -> list[bytes]:
    return [b"%0*d" % (JOB_BYTES, number) for number in range(count)]


def _senders(commands: Iterable[Command], count: int) -> list[Client]:
    """Return clients that share some commands."""
    shared = iter(commands)

    def send() -> Client:
        for command in shared:
            yield [command]

    return [send() for _ in range(count)]


def _finish(job: bytes, undone: set[bytes]) -> None:
    assert job in undone, "a job was delivered twice"
    undone.remove(job)


def _pop_jobs(count: int, _: int) -> Round:
    jobs = _jobs(count)
    undone = set(jobs)

    def work() -> Client:
        while True:
            (popped,) = yield [("BRPOP", *QUEUES, 2)]
            if popped:
                _finish(popped[1], undone)

    pushes = [("LPUSH", queue, job) for job, queue in zip(jobs, itertools.cycle(QUEUES))]
    return Round(count, _senders(pushes, 10), [work() for _ in range(50)], undone)


def _consume(count: int, _: int, *, stream: str, consumers: int) -> Round:
    jobs = _jobs(count)
    undone = set(jobs)

    def work(name: int) -> Client:
        read = ("XREADGROUP", "GROUP", "workers", name, "COUNT", 1, "BLOCK", 5000, "STREAMS", stream, ">")
        while True:
            (found,) = yield [read]
            if found:
                ((entry, (_, job)),) = found[0][1]
                assert (yield [("XACK", stream, "workers", entry)]) == [1], "an entry was not pending"
                _finish(job, undone)

    additions = [("XADD", stream, "MAXLEN", "~", 10_000, "*", "job", job) for job in jobs]
    return Round(count, _senders(additions, 5), [work(name) for name in range(consumers)], undone)


def _group(consumers: int) -> Dialogue:
    stream = f"events:{consumers}"
    return Dialogue(
        f"a consumer group of {consumers}",
        1000,
        partial(_consume, stream=stream, consumers=consumers),
        create=lambda _: [("XGROUP", "CREATE", stream, "workers", "$", "MKSTREAM")],
    )


def _walk(operations: int, keys: int, *, count: int, prefix: str) -> Round:
    """An operation is `count` keys of a whole walk, because servers may take more or fewer for each call."""
    walks = max(1, round(operations * count / keys / 3))
    wanted = {name.encode() for number in range(keys) if (name := f"page:{number}").startswith(prefix)}
    options: Command = ("COUNT", count, "MATCH", f"{prefix}*") if prefix else ("COUNT", count)

    def scan() -> Client:
        for _ in range(walks):
            cursor, found = b"", set()
            while cursor != b"0":
                ((cursor, names),) = yield [("SCAN", cursor or 0, *options)]
                found.update(names)
            assert found == wanted, f"a walk has found {len(found)} keys instead of {len(wanted)}"

    return Round(max(1, 3 * walks * keys // count), [scan() for _ in range(3)])


def _long_values(title: str, *, length: int, keys: int, operations: int) -> Dialogue:
    def value(number: int) -> bytes:
        return Random(number).randbytes(length)

    def begin(count: int, written: int) -> Round:
        values, numbers = [value(number) for number in range(written)], iter(range(count))

        def read() -> Client:
            for number in numbers:
                (found,) = yield [("GET", f"long:{length}:{number % written}")]
                assert found == values[number % written], "GET has returned another value"

        return Round(count, [read() for _ in range(10)])

    return Dialogue(title, operations, begin, keys, lambda number: [("SET", f"long:{length}:{number}", value(number))])


def _lock(count: int, _: int) -> Round:
    """Taking and releasing are one operation each."""
    pairs = max(1, count // 2)
    tokens = iter(range(pairs))

    def use(client: int) -> Client:
        for turn, token in enumerate(tokens):
            key = f"lock:{client}:{turn % LOCKS_PER_CLIENT}"
            assert (yield [("SET", key, f"{token:016}", "NX", "PX", 30_000)]) == [b"OK"], "a free lock was refused"
            assert (yield [("EVAL", RELEASE, 1, key, f"{token:016}")]) == [1], "a lock was not released"

    return Round(2 * pairs, [use(client) for client in range(CLIENTS)])


def _commands(sent: Sequence[Operation], name: str) -> Iterator[Command]:
    return (command for operation in sent for command in operation if command[0] == name)


def _count_call(draws: Draws) -> Operation:
    key = f"calls:{draws.key()}"
    return [("MULTI",), ("INCR", key), ("EXPIRE", key, TTL_S), ("EXEC",)]


def _check_counters(wire: Wire, sent: Sequence[Operation]) -> None:
    counts = Counter(command[1] for command in _commands(sent, "INCR"))
    found = wire.ask_all([("GET", key) for key in counts])
    assert found == [b"%d" % count for count in counts.values()], "transactions were lost or repeated"


def _use_session(draws: Draws) -> Operation:
    key = f"session:{draws.key()}"
    return [("GET", key), ("EXPIRE", key, SESSION_TTL_S)]


def _check_sessions(wire: Wire, sent: Sequence[Operation]) -> None:
    found = wire.ask_all([("TTL", key) for key in {command[1] for command in _commands(sent, "EXPIRE")}])
    assert all(0 < seconds <= SESSION_TTL_S for seconds in found), "an expiry was not set"


def _use_tags(draws: Draws) -> Operation:
    return [("SADD" if draws.happens(20) else "SISMEMBER", f"tags:{draws.key()}", draws.below(SET_LEN + 10))]


def _check_tags(wire: Wire, sent: Sequence[Operation]) -> None:
    found = wire.ask_all([("SISMEMBER", *command[1:]) for command in _commands(sent, "SADD")])
    assert set(found) <= {1}, "a member was not added"


LOADS: dict[str, Mix | Dialogue] = {
    # The scans come first, because they walk all keys.
    "scan": Dialogue("SCAN, for 100 keys", 300, partial(_walk, count=100, prefix=""), 5000, set_page),
    "scan-match": Dialogue(
        "SCAN with MATCH, for 1,000 keys", 45, partial(_walk, count=1000, prefix="page:12"), 5000, set_page
    ),
    "get-100k": _long_values("GET of 100 KB", length=100 << 10, keys=20, operations=1000),
    "get-1m": _long_values("GET of 1 MB", length=1 << 20, keys=8, operations=100),
    "transactions": Mix(
        title="a transaction, in pipelines of 16",
        keys=2000,
        operate=_count_call,
        operations=3200,
        depth=DEPTH,
        check=_check_counters,
    ),
    "sessions": Mix(
        title="GET with EXPIRE",
        keys=2000,
        create=lambda number: [("SET", f"session:{number}", bytes(1000), "EX", TTL_S)],
        operate=_use_session,
        operations=3000,
        check=_check_sessions,
    ),
    "small-sets": Mix(
        title="small sets",
        keys=1000,
        create=lambda number: [("SADD", f"tags:{number}", *range(SET_LEN))],
        operate=_use_tags,
        operations=5000,
        check=_check_tags,
    ),
    **{f"group-{consumers}": _group(consumers) for consumers in (2, 20, 100)},
    # These come last, because their tombstones cause work a minute later.
    "brpop": Dialogue("BRPOP on three lists", 600, _pop_jobs),
    "locks": Dialogue("a lock, taken or released", 5000, _lock),
}
