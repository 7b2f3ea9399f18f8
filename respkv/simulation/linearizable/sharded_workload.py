"""The commands that clients send to a database with shards, and how those across slots enter a history.

The usual families of keys exist under each of three hash tags. The first two tags are in one shard, and the third is
in another one if there is any.

Rule 1: MGET, EXISTS and DEL across slots count as one command for each key.
Rule 2: every other command or transaction across slots is refused, and has no effect even if its reply is lost.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from respkv.databases import DATABASES
from respkv.placement.slots import SLOT_COUNT, key_slot
from respkv.simulation.features import Feature
from respkv.simulation.linearizable.linearizability import UNKNOWN, UNTOLD, Operation
from respkv.simulation.linearizable.linearizable_workload import BLOCKING, KEYS, SCRIPTS, LinearizableWorkload, Packet
from respkv.simulation.linearizable.one_redis import Script, Words, keys_of
from respkv.simulation.scenario import Scenario

NAMES: Final = frozenset((*KEYS, b"y"))
COLLECTIONS: Final = ("hashes", "sets", "sorted sets", "lists")
DIVIDED: Final = frozenset((b"MGET", b"EXISTS", b"DEL"))
REFUSED: Final = (b"MSET %k x %K x", b"RENAME %k %K", b"SMOVE %k %K x", b"LMOVE %k %K LEFT RIGHT", b"BLPOP %k %K 0.1")


def _tagged(words: Words, tag: bytes) -> list[bytes]:
    return [tag + word if word in NAMES else _script_text(word, tag) if word in SCRIPTS else word for word in words]


def _script_text(text: bytes, tag: bytes) -> bytes:
    for name in SCRIPTS[text].undeclared:
        text = text.replace(b"'%b'" % name, b"'%b%b'" % (tag, name))
    return text


def _script_model(script: Script, tag: bytes) -> Script:
    return Script(
        lambda call, keys, arguments: script.run(lambda *words: call(*_tagged(words, tag)), keys, arguments),
        undeclared=tuple(tag + key for key in script.undeclared),
    )


class ShardedWorkload(LinearizableWorkload):
    """Draws the commands of one run with shards."""

    def __init__(self, rng: random.Random, scenario: Scenario) -> None:
        wanted = [rng.choice(COLLECTIONS)] * (Feature.LARGE_COLLECTIONS in scenario.features) + [
            "fields"
        ] * scenario.fields
        super().__init__(rng, scenario, 0, wanted=wanted)
        shards = scenario.shards
        near, far = rng.sample(range(shards), 2) if shards > 1 else (0, 0)
        names = (b"{%d}" % number for number in itertools.count(rng.randrange(1000)))
        self.groups = {}
        for shard in (near, near, far):
            taken = set(map(key_slot, self.groups))
            tag = next(
                each for each in names if key_slot(each) * shards // SLOT_COUNT == shard and key_slot(each) not in taken
            )
            self.groups[tag] = DATABASES + shard
        self.scripts = {
            _script_text(text, tag): _script_model(script, tag)
            for tag in self.groups
            for text, script in SCRIPTS.items()
        }

    def packets(self) -> list[Packet]:
        rng = self._rng
        kind, tags = rng.random(), rng.sample(list(self.groups), rng.randint(2, 3))
        if kind < 0.7:
            return [[_tagged(words, tags[0]) for words in packet] for packet in super().packets()]
        keys = [tag + rng.choice(self._keys) for tag in tags]
        if kind < 0.8:
            pipeline = [_tagged(self._command(), rng.choice(tags)) for _ in range(rng.randint(2, 5))]
            return [[words for words in pipeline[:-1] if words[0] not in BLOCKING] + pipeline[-1:]]
        if kind < 0.88:
            return [[[b"MGET", *keys]]]
        if kind < 0.92:
            # The keys are named once, twice and four times, so the bits of the reply tell which of them exist.
            return [[[b"EXISTS", *(key for place, key in enumerate(keys) for _ in range(1 << place))]]]
        if kind < 0.96:
            return [[[b"DEL", *keys]]]
        if kind < 0.98:
            return [[rng.choice(REFUSED).replace(b"%k", keys[0]).replace(b"%K", keys[1]).split()]]
        return [[[b"MULTI"], *([b"SET", key, b"x"] for key in keys), [b"EXEC"]]]

    def reads(self, tag: bytes) -> Packet:
        return [_tagged(words, tag) for words in super().reads(tag)]

    def steps(self, operations: Iterable[Operation], problems: list[str]) -> Iterator[Operation]:
        for operation in operations:
            commands = operation.transaction or [operation.words]
            slots = {key_slot(key) for words in commands for key in keys_of(words, self.scripts)}
            names_no_key = all(words[0] == b"EVAL" and words[2] == b"0" for words in commands)
            if len(slots) == 1:
                # Unless it watches a key, a transaction that names none cannot know its slot.
                if not (names_no_key and str(operation.reply).startswith("EXECABORT")):
                    yield operation
            elif operation.words and operation.words[0] in DIVIDED:
                yield from _for_each_key(operation)
            elif operation.reply is not UNKNOWN and not operation.did_nothing:
                problems.append(f"a step across slots is not refused: {operation}")


def _for_each_key(operation: Operation) -> Iterator[Operation]:
    name, reply = operation.words[0], operation.reply
    keys = list(dict.fromkeys(operation.words[1:]))
    for place, key in enumerate(keys):
        own = reply
        if isinstance(reply, list):
            own = reply[place : place + 1]
        elif isinstance(reply, int) and name == b"EXISTS":
            own = reply >> place & 1
        elif isinstance(reply, int):
            own = UNTOLD if 0 < reply < len(keys) else reply // len(keys)
        yield replace(operation, words=[name, key], reply=own)
