"""The commands that clients send. There are few keys, so that clients collide, and every value is unique.

Most commands are drawn from patterns. In these, %k is a key, %K another key of its family, %v a new value for the key
and %u one for the key `u`. %e is a new element and %o one that was added before. %n is a new number, and %p a power of
two that is new for the key. `a|b` is one of the two words. A pattern that is listed twice is drawn twice as often.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial

from respkv.databases import DISTRIBUTED, stored
from respkv.simulation.history import Request
from respkv.simulation.scenario import Scenario
from respkv.versions.vectors import encode_context

PADDING_MAX = 60
BIG_PADDING = 20_000
RARE = 0.03
SINGLE_RATIO = 0.15
WORKER_RATIO = 0.5
WAITING_RATIO = 0.7
BURST_RATIO = 0.2
CHAIN_RATIO = 0.3
TRANSACTION_RATIO = 0.15
TRANSFER_RATIO = 0.04
FIRST_PORT = 7000
"""The port of the first node. The others use the ports after it."""
ALONE = frozenset((b"FLUSHALL", b"FLUSHDB", b"CONFIG", b"RESPKV"))
"""Commands that are never sent within a transaction."""
UPDATES = (
    b"DEL %k",
    b"GETDEL %k",
    b"GETSET %k %v",
    b"SET %k %v PX 50|500|2000",
    b"PSETEX %k 100|1000 %v",
    b"SET %k %v GET",
    b"SET %k %v XX",
    b"SETNX %k %v",
)
EXPIRIES = (
    b"SET %k %v",
    b"SET %k %v PX 100|1000|100000",
    b"PEXPIRE %k 100|1000|100000",
    b"EXPIRE %k 1",
    b"PERSIST %k",
    b"PTTL %k",
    b"GET %k",
    b"GET %k",
)
PLAIN_ON_SIBLINGS = (
    b"SET %k %v",
    b"SET %k %v",
    b"SET %k %v",
    b"SET %k %v NX|XX|GET",
    b"DEL %k %K",
    b"PSETEX %k 100|1000 %v",
    b"PEXPIRE %k 100|1000|100000",
    b"MSET %k %v u %u",
    b"MGET %k u",
    b"GET %k",
)
COLLECTIONS: dict[str, tuple[list[bytes], ...]] = {
    "t": ([b"SADD %k %e", b"SADD %k %e %e"], [b"SREM %k %o"], [b"SPOP %k"], [b"SMEMBERS %k"]),
    "h": ([b"HSET %k %e 1", b"HSET %k %e 1 %e 2"], [b"HDEL %k %o"], [], [b"HKEYS %k"]),
    "z": ([b"ZADD %k 1 %e", b"ZADD %k 2 %e 3 %e"], [b"ZREM %k %o"], [b"ZPOPMIN %k"], [b"ZRANGE %k 0 -1"]),
    "x": ([b"XADD %k * %e 1"], [b"XTRIM %k MAXLEN 3"], [], [b"XRANGE %k - +"]),
    "l": ([b"RPUSH %k %e", b"LPUSH %k %e %e"], [b"LREM %k 0 %o"], [b"LPOP %k", b"RPOP %k"], [b"LRANGE %k 0 -1"]),
}
"""For each family: how to add, remove, pop and read elements."""
QUEUE = (b"LPUSH %k %e", b"LPUSH %k %e %e", *[b"BRPOP %k empty 0.2"] * 4, b"BLPOP %k empty 0.05")
"""Commands on a list that is mostly empty. The key `empty` gives the pops a second leader."""
COLLECTION_KINDS = {"sets": "t", "hashes": "h", "zsets": "z", "streams": "x", "lists": "l"}
TRANSFERS = (
    b"return redis.call('INCRBY', ARGV[1], -ARGV[3]) + redis.call('INCRBY', ARGV[2], ARGV[3])",
    b"return redis.call('INCRBY', KEYS[1], -ARGV[2]) + redis.call('INCRBY', ARGV[1], ARGV[2])",
    b"return redis.call('INCRBY', KEYS[1], -ARGV[1]) + redis.call('INCRBY', KEYS[2], ARGV[1])",
)
"""One script for each number of declared keys."""
ENDING = [b"DEL %k", b"PEXPIRE %k 100", b"PEXPIRE %k 1000", b"PERSIST %k", b"SET %k string"]
"""Commands that remove all elements, or change when that happens."""
FIELDS = (
    *[b"HSETEX %k PX 100|1000|3000|100000 FIELDS 1 %e 1"] * 4,
    b"HSET %k %e 1",
    b"HINCRBY %k %e 1",
    *[b"HPEXPIRE %k 100|1000|100000 FIELDS 1 %o"] * 2,
    b"HGETEX %k PX 1000|100000 FIELDS 1 %o",
    b"HPERSIST %k FIELDS 1 %o",
    b"HGETDEL %k FIELDS 1 %o",
    *[b"HKEYS %k"] * 4,
)
MEMBERS = (
    *[b"SADDEX %k PX 100|1000|3000|100000 MEMBERS 1 %e"] * 4,
    *[b"SADD %k %e"] * 2,
    *[b"SPEXPIRE %k 100|1000|100000 MEMBERS 1 %o"] * 3,
    b"SPERSIST %k MEMBERS 1 %o",
    b"SREM %k %o",
    *[b"SMEMBERS %k"] * 4,
)
STRINGS_OF_ELEMENTS = {
    "bitmaps": ("i", b"SETBIT %k %n 1", [b"GET %k"]),
    "hyperloglogs": ("j", b"PFADD %k %e", [b"GET %k"]),
    "collected": ("d", b"INCRBY %k %p", [b"GET %k", b"GETDEL %k", b"GETDEL %k"]),
}
"""Kinds that are not in the usual mix: their family, how to add an element, and how to read or take all of them."""
REMOVABLE = {
    "strings": "r",
    "expiries": "e",
    **COLLECTION_KINDS,
    **{kind: family for kind, (family, _, _) in STRINGS_OF_ELEMENTS.items()},
}
"""The kinds whose keys may be deleted and may expire, with their families."""
POWERS_MAX = 62
ELEMENTS_LEN = 8
"""How many elements of a key clients remember."""
CONTEXTS_LEN = 4
"""How many contexts of a key clients remember. Old ones make writes that have not seen the latest values."""


class Workload:
    """Draws commands that suit a scenario."""

    def __init__(self, rng: random.Random, scenario: Scenario) -> None:
        self._rng = rng
        self._scenario = scenario
        self._contexts: defaultdict[bytes, deque[bytes]] = defaultdict(lambda: deque(maxlen=CONTEXTS_LEN))
        """The latest contexts that RESPKV SIBLINGS returned, by key."""
        self._elements: defaultdict[bytes, deque[bytes]] = defaultdict(lambda: deque([b"none"], maxlen=ELEMENTS_LEN))
        """The elements that were added last, by key."""
        self._delivered: defaultdict[bytes, deque[bytes]] = defaultdict(lambda: deque(maxlen=ELEMENTS_LEN))
        """The IDs of the entries that consumer groups got last, by stream."""
        self._powers: Counter[bytes] = Counter()
        """How many powers of two were added, by key."""
        self._prefix = DISTRIBUTED
        """The key prefix of the database for which commands are being drawn."""
        self._number = 0
        self._locks = 0
        self._collections = [
            family for kind, family in COLLECTION_KINDS.items() if kind in (scenario.kinds or COLLECTION_KINDS)
        ]
        kinds = self._kinds()
        chosen = scenario.kinds or [kind for kind in kinds if kind not in {*STRINGS_OF_ELEMENTS, "scores", "groups"}]
        choices = {draw: weight for kind in chosen for draw, weight in kinds[kind].items()}
        if scenario.keeps_siblings:
            choices |= {self._siblings: 8, partial(self._one_of, PLAIN_ON_SIBLINGS, "u"): 4}
        if scenario.groups:
            choices[self._group] = 80 if scenario.consumers_wait else 8
        if scenario.workers_wait:
            choices[self._queue] = 200
        if scenario.fields:
            choices[self._field] = 16
        if scenario.reads_copies and self._collections:
            choices = {draw: weight / 4 for draw, weight in choices.items()}
            choices |= {self._collection: 25, self._whole_collection: 75}
        if scenario.flushes:
            choices[lambda: [b"FLUSHALL"]] = RARE * (10 if scenario.paging else 1)
        if scenario.flushes and len(scenario.databases) > 1:
            choices[lambda: [b"FLUSHDB"]] = 3 * RARE * (10 if scenario.paging else 1)
        if scenario.rules:
            choices[self._reconfigure] = RARE
        if scenario.factors:
            choices[self._resize] = 5 * RARE
        if scenario.operates:
            choices |= {self._repair: 10 * RARE, self._rebuild: 10 * RARE}
        if scenario.leavers:
            choices[self._change_ring] = 10 * RARE
        self._nodes = [b"127.0.0.1:%d" % (FIRST_PORT + index) for index in range(scenario.nodes)]
        self._choices = list(choices)
        self._weights = list(choices.values())

    def _kinds(self) -> dict[str, dict[Callable[[], list[bytes]], float]]:
        """Return what draws the commands of each kind, and how often."""
        return {
            "strings": {
                lambda: self._fill(b"SET %k %v", self._key("r")): 10,
                lambda: self._fill(b"GET %k", self._key("r")): 10,
                partial(self._one_of, UPDATES, "r"): 4,
                self._many: 3,
            },
            "locks": {self._conditional: 1},
            "counters": {self._count: 3},
            "appends": {self._append: 2},
            "expiries": {partial(self._one_of, EXPIRIES, "e"): 2},
            "numbers": {self._count_element: 2},
            **{kind: {self._collection: 8} for kind in COLLECTION_KINDS},
            "transfers": {self._transfer: 2},
            "scores": {self._score: 6},
            "groups": {self._group: 16},
            **{kind: {partial(self._string_of_elements, *how): 8} for kind, how in STRINGS_OF_ELEMENTS.items()},
        }

    def batch(self, client: int, prefix: bytes) -> list[list[bytes]]:
        """Return the commands of one packet, for the database with this prefix."""
        rng, self._prefix = self._rng, prefix
        if prefix and rng.random() < TRANSFER_RATIO:
            return self._transfer_in_transaction()
        if self._scenario.bursts and rng.random() < BURST_RATIO:
            return self._burst()
        if self._scenario.chains_transactions and rng.random() < CHAIN_RATIO:
            return self._transactions()
        if "groups" in self._scenario.kinds and rng.random() < WORKER_RATIO:
            return self._worker()
        count = 1 if rng.random() < 0.6 else rng.randint(2, 8)
        commands = [rng.choices(self._choices, self._weights)[0]() for _ in range(count)]
        if rng.random() < SINGLE_RATIO and self._scenario.keeps_siblings:
            commands[0] = self._single(client)
        if count > 1 and rng.random() < TRANSACTION_RATIO and all(command[0] not in ALONE for command in commands):
            return [[b"MULTI"], *commands, [b"EXEC"]]
        return commands

    def removals(self) -> list[list[bytes]]:
        """Return commands that delete most keys of database 0 or let them expire, so that there is much to reap."""
        rng, scenario = self._rng, self._scenario
        families = [REMOVABLE[kind].encode() for kind in scenario.kinds if kind in REMOVABLE]
        keys = [b"%b%d" % (family, number) for family in families for number in range(scenario.keys)]
        patterns = (b"DEL %k", b"PEXPIRE %k 100")
        return [self._fill(rng.choice(patterns), key) for key in keys if key == keys[0] or rng.random() < 0.7]

    def heard(self, request: Request) -> None:
        """Remember the context of a reply, or the entries in it. All clients share them."""
        match request.words, request.reply:
            case [b"RESPKV", b"SIBLINGS", key], [bytes(context), list()]:
                self._contexts[request.stored(key)].append(context)
            case [b"XREADGROUP", *_], [[bytes(key), list(entries)]]:
                self._delivered[request.stored(key)].extend(entry_id for entry_id, _ in entries)
            case _:
                pass

    def _stored(self, key: bytes) -> bytes:
        return stored(self._prefix, key)

    def _key(self, family: str) -> bytes:
        # The square makes some keys hot.
        return b"%b%d" % (family.encode(), int(self._scenario.keys * self._rng.random() ** 2))

    def _value(self, key: bytes) -> bytes:
        self._number += 1
        rng = self._rng
        padding = BIG_PADDING if rng.random() < 0.003 else rng.randint(0, PADDING_MAX)
        return b"%b:%d:%b" % (key, self._number, b"x" * padding)

    def _one_of(self, patterns: Sequence[bytes], family: str) -> list[bytes]:
        key = self._key(family)
        return self._fill(self._rng.choice(patterns), key)

    def _fill(self, pattern: bytes, key: bytes) -> list[bytes]:
        return [self._word(word, key) for word in pattern.split()]

    def _word(self, word: bytes, key: bytes) -> bytes:
        match word:
            case b"%k":
                word = key
            case b"%K":
                word = self._key(key[:1].decode())
            case b"%v":
                word = self._value(key)
            case b"%u":
                word = self._value(b"u")
            case b"%e":
                self._number += 1
                word = b"e%d" % self._number
                self._elements[self._stored(key)].append(word)
            case b"%n":
                self._number += 1
                word = b"%d" % self._number
            case b"%p":
                word = b"%d" % (1 << self._powers[self._stored(key)])
                self._powers[self._stored(key)] += 1
            case b"%o":
                word = self._rng.choice(self._elements[self._stored(key)])
            case _:
                word = self._rng.choice(word.split(b"|")) if b"|" in word else word
        return word

    def _many(self) -> list[bytes]:
        rng = self._rng
        keys = list(dict.fromkeys(self._key("r") for _ in range(rng.randint(2, 5))))
        match rng.randint(0, 3):
            case 0:
                return [b"DEL", *keys]
            case 1:
                return [b"MSET", *(word for key in keys for word in (key, self._value(key)))]
            case _:
                return [b"MGET", *keys]

    def _conditional(self) -> list[bytes]:
        """Several clients try to be the first to set a key."""
        rng = self._rng
        if rng.random() < 0.2:
            self._locks += 1
        key = b"n%d" % self._locks
        return [b"GET", key] if rng.random() < 0.2 else [b"SET", key, self._value(key), b"NX"]

    def _count(self) -> list[bytes]:
        rng, key = self._rng, self._key("c")
        if rng.random() < 0.2:
            return [b"GET", key]
        return [b"INCR", key] if rng.random() < 0.7 else [b"INCRBY", key, b"%d" % rng.randint(2, 5)]

    def _count_element(self) -> list[bytes]:
        key = self._key("m")
        amount = b"%d" % self._rng.randint(1, 5)
        if int(key[1:]) % 2:
            return self._rng.choice(
                ([b"ZSCORE", key, b"n"], [b"ZINCRBY", key, amount, b"n"], [b"ZINCRBY", key, amount, b"n"])
            )
        return self._rng.choice(
            ([b"HGET", key, b"n"], [b"HINCRBY", key, b"n", amount], [b"HINCRBY", key, b"n", amount])
        )

    def _score(self) -> list[bytes]:
        condition, member = self._rng.choice(((b"GT", b"high"), (b"LT", b"low")))
        return [b"ZADD", self._key("v"), condition, b"%d" % self._rng.randrange(1000), member]

    def _collection(self) -> list[bytes]:
        rng = self._rng
        family = rng.choice(self._collections)
        key = self._key(family)
        adding, removing, popping, reading = COLLECTIONS[family]
        (chosen,) = rng.choices((adding, removing, popping or removing, reading, ENDING), (10, 3, 3, 4, 1))
        return self._fill(rng.choice(chosen), key)

    def _whole_collection(self) -> list[bytes]:
        """Read a collection with a command that needs no leader."""
        family = self._rng.choice(self._collections + ["f"] * self._scenario.fields)
        key = self._key(family)
        if family in "hf":
            return [b"SMEMBERS" if self._scenario.is_expiring_set(key) else b"HGETALL", key]
        return self._fill(COLLECTIONS[family][-1][0], key)

    def _queue(self) -> list[bytes]:
        return self._fill(self._rng.choice(QUEUE), b"lq")

    def _field(self) -> list[bytes]:
        ends, key = self._rng.random() < RARE, self._key("f")
        patterns = ENDING if ends else MEMBERS if self._scenario.is_expiring_set(key) else FIELDS
        return self._fill(self._rng.choice(patterns), key)

    def _string_of_elements(self, family: str, adding: bytes, reading: list[bytes]) -> list[bytes]:
        rng, key = self._rng, self._key(family)
        may_add = self._powers[self._stored(key)] < POWERS_MAX
        (chosen,) = rng.choices(([adding], reading, ENDING[:-1]), (10 * may_add, 6, 1))
        return self._fill(rng.choice(chosen), key)

    def _burst(self) -> list[list[bytes]]:
        """Add or pop many elements of one key, one by one."""
        rng = self._rng
        family = rng.choice(list(COLLECTIONS))
        key = self._key(family)
        adding, _, popping, _ = COLLECTIONS[family]
        pattern = rng.choice(adding + popping)
        return [self._fill(pattern, key) for _ in range(rng.randint(2, 20))]

    def _transactions(self) -> list[list[bytes]]:
        """Pipeline some transactions. Most have one command, so that they have one leader."""
        rng = self._rng
        packet: list[list[bytes]] = []
        for _ in range(rng.randint(2, 5)):
            commands = [draw() for draw in rng.choices(self._choices, self._weights, k=rng.choice((1, 1, 1, 2)))]
            is_allowed = all(command[0] not in ALONE for command in commands)
            packet += [[b"MULTI"], *commands, [b"EXEC"]] if is_allowed else commands
        return packet

    def _group(self) -> list[bytes]:
        """Add an entry to a stream, or do what the consumers of its group do."""
        rng, key = self._rng, self._key("g")
        consumer, delivered = b"c%d" % rng.randint(1, 3), self._delivered[self._stored(key)]
        match rng.randint(0, 9):
            case 0:
                return [b"XGROUP", b"CREATE", key, b"g", b"0", b"MKSTREAM"]
            case 1 | 2 | 3 | 4 | 5 if self._scenario.consumers_wait and rng.random() < WAITING_RATIO:
                options = [b"COUNT", b"1", b"BLOCK", b"200"]
                return [b"XREADGROUP", b"GROUP", b"g", consumer, *options, b"STREAMS", key, b">"]
            case 1 | 2 | 3:
                return [b"XREADGROUP", b"GROUP", b"g", consumer, b"COUNT", b"3", b"STREAMS", key, b">"]
            case 4:
                return [b"XAUTOCLAIM", key, b"g", consumer, b"0", b"0", b"COUNT", rng.choice((b"2", b"100", b"100"))]
            case 5 | 6 if delivered:
                return [b"XACK", key, b"g", rng.choice(delivered)]
            case _:
                return [b"XADD", key, b"*", b"field", b"value"]

    def _worker(self) -> list[list[bytes]]:
        """Do what the worker of a queue does in one round: take new jobs, claim those of others, and add a job."""
        key, consumer = self._key("g"), b"c%d" % self._rng.randint(1, 3)
        return [
            [b"XGROUP", b"CREATE", key, b"g", b"0", b"MKSTREAM"],
            [b"XREADGROUP", b"GROUP", b"g", consumer, b"STREAMS", key, b">"],
            [b"XAUTOCLAIM", key, b"g", consumer, b"0", b"0"],
            [b"XADD", key, b"*", b"field", b"value"],
        ]

    def _transfer(self) -> list[bytes]:
        """Move an amount between two accounts that were empty at the beginning. The reply is their sum."""
        declared = self._rng.randint(0, 2) if self._prefix else 2
        return [b"EVAL", TRANSFERS[declared], b"%d" % declared, *self._accounts(), b"%d" % self._rng.randint(1, 9)]

    def _transfer_in_transaction(self) -> list[list[bytes]]:
        (one, other), amount = self._accounts(), self._rng.randint(1, 9)
        return [[b"MULTI"], [b"DECRBY", one, b"%d" % amount], [b"DECRBY", other, b"%d" % -amount], [b"EXEC"]]

    def _accounts(self) -> tuple[bytes, bytes]:
        """Only the distributed database needs a hash tag to give two keys the same home."""
        pair = (b"%b:" if self._prefix else b"{%b}") % self._key("b")
        return pair + b"1", pair + b"2"

    def _append(self) -> list[bytes]:
        key = self._key("a")
        if self._rng.random() < 0.3:
            return [b"GET", key]
        self._number += 1
        return [b"APPEND", key, b"%d," % self._number]

    def _siblings(self) -> list[bytes]:
        rng, key = self._rng, self._key("s")
        if rng.random() < 0.5:
            return [b"RESPKV", b"SIBLINGS", key]
        contexts = self._contexts[self._stored(key)]
        context = rng.choice(contexts) if contexts and rng.random() < 0.9 else encode_context(self._stored(key), b"")
        return [b"RESPKV", b"RESOLVE", key, context, self._value(key)]

    def _single(self, client: int) -> list[bytes]:
        """Read or write a key that no other client writes."""
        key = b"o%d" % client
        return [b"GET", key] if self._rng.random() < 0.3 else [b"SET", key, self._value(key)]

    def _reconfigure(self) -> list[bytes]:
        read, write = self._rng.choice(self._scenario.rules)
        return [b"CONFIG", b"SET", b"read-quorum", b"%d" % read, b"write-quorum", b"%d" % write]

    def _resize(self) -> list[bytes]:
        return [b"CONFIG", b"SET", b"replication-factor", b"%d" % self._rng.choice(self._scenario.factors)]

    def _change_ring(self) -> list[bytes]:
        kind = self._rng.random()
        if kind < 0.2:
            return [b"RESPKV", b"REBALANCE" if kind < 0.1 else b"CANCEL"]
        return [b"RESPKV", b"LEAVE", self._rng.choice(self._nodes[: self._scenario.leavers])]

    def _repair(self) -> list[bytes]:
        rng = self._rng
        partition = [b"PARTITION", b"%d" % rng.randrange(self._scenario.ring_size)] if rng.random() < 0.3 else []
        node = [b"NODE", rng.choice(self._nodes)] if rng.random() < 0.3 else []
        return [b"RESPKV", b"REPAIR", *partition, *node]

    def _rebuild(self) -> list[bytes]:
        return [b"RESPKV", b"REBUILD", self._rng.choice(self._nodes)]
