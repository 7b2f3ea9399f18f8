"""What people want a linearizable database for: locks, unique names, transfers and a queue.

All clients do all four, on the same keys. With shards, each of several hash tags has such keys. `History` counts what
the application would notice, and runs the checker.

Locks use redis-py's `Lock` and a script that issues fencing tokens, and names use SET NX. The queue uses RPUSH, LPOP
and BLPOP. Transfers between three accounts use a script, or WATCH and MULTI. Pipelines mix that script with reads
of the accounts. The application would notice a token, a name or a job that is given twice, and an MGET with a wrong
sum.

The checker lets keys expire 0.1 seconds early or late, and at any time while clocks jump.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

from redis.exceptions import LockError, NoScriptError
from redis.lock import Lock

from respkv.simulation.linearizable.linearizability import Finding, Operation, check
from respkv.simulation.linearizable.one_redis import Script, Words
from tools.cluster.harness import wait_until
from tools.cluster.wire import Word
from tools.faults.cluster_histories import ClusterRecorder
from tools.faults.histories import TAG, TAG_START, FailedError, Recorder, has_succeeded
from tools.faults.systems import Sharded, System

TAGS_MAX = 3
TAGS_TRIED = 100
BALANCE = 100_000
AMOUNT_MAX = 10_000
LOCK_S = 1.0
NAME_S = 0.2
"""For so long all clients want the same name."""
PAUSE_S = 0.02

TAKE_TOKEN = b"if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('INCR', KEYS[2])"
TRANSFER = (
    b"if tonumber(redis.call('GET', KEYS[1]) or 0) < tonumber(ARGV[1]) then return 0 end "
    b"return {redis.call('DECRBY', KEYS[1], ARGV[1]), redis.call('INCRBY', KEYS[2], ARGV[1])}"
)


def _take_token(call: Callable[..., Any], keys: Words, arguments: Words) -> object:
    return call(b"INCR", keys[1]) if call(b"GET", keys[0]) == arguments[0] else 0


def _release(call: Callable[..., Any], keys: Words, arguments: Words) -> object:
    return call(b"DEL", keys[0]) if call(b"GET", keys[0]) == arguments[0] else 0


def _transfer(call: Callable[..., Any], keys: Words, arguments: Words) -> object:
    if int(call(b"GET", keys[0]) or 0) < int(arguments[0]):
        return 0
    return [call(b"DECRBY", keys[0], arguments[0]), call(b"INCRBY", keys[1], arguments[0])]


RELEASE_DIGEST = hashlib.sha1(Lock.LUA_RELEASE_SCRIPT.encode(), usedforsecurity=False).hexdigest().encode()
SCRIPTS = {TAKE_TOKEN: Script(_take_token), TRANSFER: Script(_transfer), RELEASE_DIGEST: Script(_release)}


class Keys:
    """The keys of one hash tag. `name` is a prefix."""

    def __init__(self, tag: str) -> None:
        self.lock, self.fence, self.queue, self.name = (
            tag.encode() + name for name in (b"lock", b"fence", b"queue", b"name:")
        )
        self.accounts = [b"%baccount:%d" % (tag.encode(), number) for number in range(3)]


class Worker(threading.Thread):
    """A client that does one random task after another."""

    def __init__(self, client: Recorder, keys: Sequence[Keys], enough: threading.Event) -> None:
        super().__init__(name=client.name, daemon=True)
        self.client = client
        self.failure: BaseException | None = None
        self._keys = keys
        self._enough = enough
        self._random = Random(client.name)
        self._values = (f"{client.name}-{number}" for number in itertools.count())

    def run(self) -> None:
        tasks = [self._lock, self._claim_name, self._transfer, self._transfer_watching, self._audit, self._use_queue]
        tasks.append(self._transfer_in_pipeline)
        try:
            while not self._enough.wait(self._random.uniform(0, 2 * PAUSE_S)):
                self.client.return_home()
                with contextlib.suppress(FailedError, LockError, NoScriptError):
                    self._random.choice(tasks)(self._random.choice(self._keys))
        except BaseException as error:
            self.failure = error
            raise
        finally:
            self.client.hang_up()

    def _lock(self, keys: Keys) -> None:
        lock, holder = Lock(self.client, keys.lock.decode(), timeout=LOCK_S), next(self._values)
        if lock.acquire(blocking=False, token=holder):
            self.client.execute_command("EVAL", TAKE_TOKEN, 2, keys.lock, keys.fence, holder)
            lock.release()

    def _claim_name(self, keys: Keys) -> None:
        self.client.set(b"%b%d" % (keys.name, time.monotonic() // NAME_S), next(self._values), nx=True)

    def _some_transfer(self, keys: Keys) -> Sequence[Word]:
        return "EVAL", TRANSFER, 2, *self._random.sample(keys.accounts, 2), self._random.randint(1, AMOUNT_MAX)

    def _transfer(self, keys: Keys) -> None:
        self.client.execute_command(*self._some_transfer(keys))

    def _transfer_in_pipeline(self, keys: Keys) -> None:
        """If a node retries the pipeline, a read must not see the transfers that follow it."""
        reads: list[Sequence[Word]] = [("MGET", *keys.accounts), ("GET", self._random.choice(keys.accounts))]
        commands = [*reads, self._some_transfer(keys), self._some_transfer(keys)]
        self.client.send_together(self._random.sample(commands, len(commands)))

    def _transfer_watching(self, keys: Keys) -> None:
        payer, payee = self._random.sample(keys.accounts, 2)
        self.client.execute_command("WATCH", payer, payee)
        paying, paid = (int(each or 0) for each in self.client.execute_command("MGET", payer, payee))
        amount = max(0, min(paying, self._random.randint(1, AMOUNT_MAX)))
        self.client.transact(("SET", payer, paying - amount), ("SET", payee, paid + amount))

    def _audit(self, keys: Keys) -> None:
        self.client.execute_command("MGET", *keys.accounts)

    def _use_queue(self, keys: Keys) -> None:
        """A job stays in the queue for a moment, so that others can take it."""
        if self._random.getrandbits(1):
            self.client.execute_command("RPUSH", keys.queue, next(self._values))
        else:
            self.client.execute_command(*self._random.choice([("LPOP", keys.queue), ("BLPOP", keys.queue, "0.05")]))


@dataclass
class History:
    """What the clients have sent and seen in one scene."""

    keys: list[Keys]
    clients: list[Recorder]

    @property
    def operations(self) -> list[Operation]:
        return [operation for client in self.clients for operation in client.operations]

    def successes_count(self) -> int:
        return sum(map(has_succeeded, self.operations))

    def findings(self, *, clock_error_s: float) -> list[Finding]:
        return check(self.operations, scripts=SCRIPTS, clock_error_s=clock_error_s)

    def anomalies(self) -> dict[str, int]:
        """Count what an application would notice."""
        tokens, names, jobs, wrong_sums = Counter[object](), Counter[bytes](), Counter[object](), 0
        prefixes, accounts = tuple(keys.name for keys in self.keys), [keys.accounts for keys in self.keys]
        for operation in filter(has_succeeded, self.operations):
            match [*operation.words], operation.reply:
                case [b"EVAL", script, _, lock, *_], int(token) if script == TAKE_TOKEN and token:
                    tokens[lock, token] += 1
                case [b"SET", key, *_], b"OK" if key.startswith(prefixes):
                    names[key] += 1
                case ([b"LPOP", _], bytes(job)) | ([b"BLPOP", *_], [_, job]):
                    jobs[job] += 1
                case [b"MGET", *keys], list(balances) if keys in accounts:
                    wrong_sums += sum(int(each or 0) for each in balances) != BALANCE * len(keys)
        twice = [counts.total() - len(counts) for counts in (tokens, names, jobs)]
        return dict(zip(ANOMALIES, [*twice, wrong_sums], strict=True))


ANOMALIES = ("tokens twice", "names twice", "jobs twice", "wrong sums")


def _insist(client: Recorder, *words: object) -> None:
    """Send a command until it succeeds. Each attempt is an operation of the history."""

    def succeeds() -> bool:
        with contextlib.suppress(FailedError):
            client.execute_command(*words)
            return True
        return False

    wait_until(f"{words[0]} succeeds", succeeds)


def _tags(system: System) -> list[str]:
    """Return TAG, and with shards further tags that have other leaders. So a fault hits the leader of only some."""
    if not isinstance(system, Sharded):
        return [TAG]
    by_leader: dict[int, str] = {}
    for tag in [TAG, *(f"{TAG_START}{number}}}" for number in range(TAGS_TRIED))]:
        by_leader.setdefault(system.replica_ports(tag)[0], tag)
        if len(by_leader) == TAGS_MAX:
            break
    return list(by_leader.values())


@contextlib.contextmanager
def recording(system: System) -> Iterator[History]:
    """Let clients work on both sides of any cut. Afterwards wait until the system has healed, and read all keys."""
    system.put_leader_first(TAG)
    homes = [0, system.minority] * 3 + [1, len(system.machines) - 1]
    recorder, keys = ClusterRecorder if isinstance(system, Sharded) else Recorder, [Keys(tag) for tag in _tags(system)]
    enough, auditor = threading.Event(), recorder(system, name="auditor", home=0)
    workers = [Worker(recorder(system, name=f"c{index}", home=home), keys, enough) for index, home in enumerate(homes)]
    history = History(keys, [auditor, *(worker.client for worker in workers)])
    for account in [account for each in keys for account in each.accounts]:
        _insist(auditor, "SET", account, BALANCE, "NX")
    auditor.hang_up()
    for worker in workers:
        worker.start()
    try:
        yield history
    finally:
        enough.set()
        for worker in workers:
            worker.join()
    for worker in workers:
        if worker.failure:
            raise worker.failure
    system.wait_healed()
    for each in keys:
        _read_all(auditor, each, history.operations)


def _read_all(auditor: Recorder, keys: Keys, operations: Sequence[Operation]) -> None:
    names = {word for operation in operations for word in operation.words if word.startswith(keys.name)}
    for key in [keys.fence, *sorted(names)]:
        _insist(auditor, "GET", key)
    _insist(auditor, "MGET", *keys.accounts)
    _insist(auditor, "LRANGE", keys.queue, 0, -1)
    auditor.hang_up()
