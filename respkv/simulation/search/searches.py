"""Clients that write documents, and create, alter, query, drop and flush indexes. `search_story` has their rules.

A third of the mixed seeds keep one or two indexes of hashes or JSON documents, in any kind of database. Clients write
and delete documents, let keys and fields expire, and create, drop and flush the indexes. They send the random queries
of `simulation/naive_search.py`, most of them during or just after a write or a change of the routes. Almost a third of
these seeds have no random fault. In some of those, nodes restart in order. Slices and segments are often tiny, so that
a few documents take many turns.
"""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from respkv import formats
from respkv.databases import stored
from respkv.simulation.checks import copies
from respkv.simulation.checks.promises import SAME_MOMENT_S
from respkv.simulation.clients import Reader
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome, Request
from respkv.simulation.long_scripts import maybe_in_script
from respkv.simulation.programs import Packet, Program, Programs, send
from respkv.simulation.schedule import TINY_S
from respkv.simulation.search import search_at_rest
from respkv.simulation.search.naive_search import (
    ALL,
    Document,
    Question,
    Schema,
    draw_aggregation,
    draw_document,
    draw_schema,
    draw_search,
)
from respkv.simulation.search.search_promises import check_queries
from respkv.simulation.search.search_story import MARK, OLD, Change, Query, Story, is_calm
from respkv.simulation.world import World

OLD_DOCUMENTS: Final = 8
WRITES, QUERIES, DEFINITIONS = 16, 6, 1.5
"""About this many of each fit into the load, in all indexes together."""
SCHEMA_CHANGES: Final = 4
"""How often FT.ALTER or an alias changes an index before it is dropped, in the seeds that have these."""
KEYS: Final = 3
"""A writer changes this many documents in turn."""
BURST: Final = 12
AIMED_QUERIES: Final = 8
LOOK_S: Final = 0.005
LOOKS_MAX: Final = 600
TTLS_MS: Final = (20, 100, 800)
WAITED_TTL_S: Final = 0.1
PREPARING_S: Final = 10.0


class Searches(Programs):
    """Keeps one or two indexes, if the seed has drawn this feature."""

    def __init__(self, world: World) -> None:
        scenario = world.scenario
        super().__init__(world, rng := random.Random(f"searches {scenario.seed}"))
        databases = [0, *scenario.databases, scenario.searched or 0, *[scenario.linearizable or 0] * 2]
        databases = [each for each in databases if each != scenario.emptied]
        count = rng.choice((1, 1, 2)) * (Feature.INDEXES in scenario.features)
        self._stories = [
            Story(database, b"D%d" % number, draw_schema(rng))
            for number, database in enumerate(dict.fromkeys(rng.choices(databases, k=count)))
        ]
        self._numbers = itertools.count(1)
        is_drawn = random.Random(f"schemas {scenario.seed}").random() < 0.4
        self._changes_schemas = is_drawn and formats.NEWER_INDEXES.is_in(scenario.first_format)

    @property
    def stories(self) -> list[Story]:
        return self._stories

    def prepare(self) -> str:
        """Write the old documents, and wait until all replicas have them. Returns the problem, or an empty string."""
        world, ended = self.world, list[bool]()
        if not self._stories:
            return ""
        self._join([self._write_old(story) for story in self._stories], lambda: ended.append(True))
        world.wait(lambda: "" if ended else "writing", PREPARING_S, step_s=0.01)
        obstacle = world.wait(lambda: next(copies.check_replicas(world), "") or self._why_not_stored(), PREPARING_S)
        for story in self._stories:
            story.old_at = world.schedule.now
        return obstacle

    def _why_not_stored(self) -> str:
        """Name an old document of the linearizable database that a replica lacks.

        `check_replicas` skips that database. Its replicas store and log a decided write only with the next proposal.
        """
        world = self.world
        for story in self._stories:
            if story.database == world.scenario.linearizable:
                for key in (stored(world.scenario.stored_prefix(story.database), name) for name in story.old):
                    for process in world.primaries(key):
                        if not copies.held_record(process, key):
                            return f"n{process.index} has not stored {key!r}"
        return ""

    def _write_old(self, story: Story) -> Program:
        """Write the old documents. Most indexes are created in the same packet, before or after their documents."""
        story.old = {self._new_key(story): self._draw(story, OLD) for _ in range(OLD_DOCUMENTS)}
        packet = [story.schema.write(key, document) for key, document in story.old.items()]
        if self.rng.random() < 0.75:
            is_first = self.rng.random() < 0.3 and not self.world.scenario.may_lack_memory
            packet.insert(0 if is_first else len(packet), story.creation())
        requests = yield from self.call(story.database, packet)
        written = {each.words[1] for each in requests if each.outcome is Outcome.DONE}
        story.definitions += [each for each in requests if each.words[1] == story.name and story.name in written]
        story.changes |= {key: [] for key in story.old if key not in written}
        story.old = {key: document for key, document in story.old.items() if key in written}
        if failed := [each for each in requests if each.outcome is Outcome.UNKNOWN]:
            self.world.trace.problems.append(f"a write fails before the first fault: {failed[0]}")

    def programs(self) -> list[Program]:
        uses = (
            self._write,
            self._ask,
            self._ask_at_changes,
            self._define,
            *[self._write_burst] * is_calm(self.world, ""),
        )
        return [use(story) for story in self._stories for use in uses]

    def _pause(self, count: float) -> float:
        return self.pause(count / len(self._stories))

    def _new_key(self, story: Story) -> bytes:
        return b"%b%d" % (story.prefix, next(self._numbers))

    def _draw(self, story: Story, mark: str) -> Document:
        marked = {MARK: mark} if story.schema.is_json else {MARK.encode(): mark.encode()}
        return draw_document(self.rng, story.schema) | marked

    # --- Writes.

    def _write(self, story: Story) -> Program:
        world, rng = self.world, self.rng
        region = rng.choice(world.processes).region
        keys = [self._new_key(story) for _ in range(KEYS)]
        while (yield self._pause(WRITES)) is None and not self.is_over:
            place = rng.randrange(KEYS)
            changes = story.changes.get(keys[place])
            if changes and (changes[-1].request.outcome is not Outcome.DONE or changes[-1].ttl_s is not None):
                keys[place] = self._new_key(story)
            elif changes:
                yield max(changes[-1].request.replied + world.skew_s() + SAME_MOMENT_S - world.schedule.now, 0.0)
            yield from self._change_and_ask(story, keys[place], region)

    def _change_and_ask(self, story: Story, key: bytes, region: str) -> Program:
        """Change a document, and query on another connection: during the write, just after it, or after its expiry."""
        world, rng, changes = self.world, self.rng, story.changes.setdefault(key, [])
        mark, kind = _mark_of(changes[-1].document) if changes else None, rng.random()
        question = _draw_census(rng, story.schema, mark) if rng.random() < 0.7 else self._draw_question(story)
        if mark and kind < 0.4:
            yield [self._ask_now(story, question, region=region), self._change(story, key, region)]
            return
        asker = (yield from self.connect(story.database, region=region)) if mark or kind < 0.4 else None
        yield from self._change(story, key, region)
        if asker is not None:
            if changes and (ttl_s := changes[-1].ttl_s) is not None and ttl_s <= WAITED_TTL_S:
                yield ttl_s + world.skew_s() + 2 * SAME_MOMENT_S
            yield from self._ask_and_close(story, question, asker)

    def _write_burst(self, story: Story) -> Program:
        """Write many new documents at once, and count them. If nodes restart, do so while one is away."""
        world, rng = self.world, self.rng
        yield rng.uniform(0.0, (0.0 if world.scenario.faults else 0.8) * world.scenario.load_s)
        while world.scenario.faults and len(world.nodes()) == len(world.processes) and not self.is_over:
            yield LOOK_S
        documents = {self._new_key(story): self._draw(story, "burst") for _ in range(BURST)}
        if (reader := (yield from self.connect(story.database))) is None:
            return
        for request in (yield from send(reader, [story.schema.write(*pair) for pair in documents.items()])):
            if request.outcome is not Outcome.REFUSED:
                story.changes[request.words[1]] = [Change(request, documents[request.words[1]])]
        yield from self._ask_and_close(story, _draw_census(rng, story.schema, "burst"), reader)

    def _change(self, story: Story, key: bytes, region: str) -> Program:
        scenario, changes = self.world.scenario, story.changes[key]
        packet, document, ttl_s = self._draw_change(story, key, changes[-1].document if changes else None)
        if len(packet) > 1 or self.rng.random() < 0.1:
            packet = [[b"MULTI"], *packet, [b"EXEC"]]
        elif Feature.LONG_SCRIPTS in scenario.features:
            packet = [maybe_in_script(packet[0], self.rng, is_single_leader=bool(scenario.prefix(story.database)))]
        requests = yield from self.call(story.database, packet, region=region)
        writes = requests[1:-1] or requests
        if any(each.outcome is not Outcome.REFUSED for each in writes):
            # In a transaction, the DEL of a hash may succeed while the HSET of its new fields is refused.
            is_whole = writes[-1].outcome is not Outcome.REFUSED
            changes.append(Change(writes[-1] if is_whole else writes[0], document if is_whole else None, ttl_s))

    def _draw_change(
        self, story: Story, key: bytes, before: Document | None
    ) -> tuple[Packet, Document | None, float | None]:
        """Return the commands, the resulting document, and for an expiry the seconds until that result applies."""
        rng, schema, new = self.rng, story.schema, self._draw(story, f"new{next(self._numbers)}")
        if before is None:
            return [schema.write(key, new)], new, None
        expires_fields = self.world.scenario.fields and not schema.is_json
        (kind,) = rng.choices(
            ("whole", "set", "unset", "delete", "expire", "fields"), (3, 4, 1, 2, 1, 3 * expires_fields)
        )
        fields, ttl_ms = [name for name in before if name not in {"x", b"x"}], rng.choice(TTLS_MS)
        if kind == "delete":
            return [[b"DEL", key]], None, None
        if kind == "expire":
            return [[b"PEXPIRE", key, b"%d" % ttl_ms]], None, ttl_ms / 1000
        if kind == "set":
            names = rng.sample(list(new), 1 if schema.is_json else 2)
            return (
                [_setting(schema, key, {name: new[name] for name in names})],
                before | {n: new[n] for n in names},
                None,
            )
        if kind == "whole" or not fields:
            return [*([] if schema.is_json else [[b"DEL", key]]), schema.write(key, new)], new, None
        names = rng.sample(fields, 1 if kind == "unset" else rng.randint((len(fields) + 1) // 2, len(fields)))
        rest = {name: value for name, value in before.items() if name not in names}
        if kind == "fields":
            return [[b"HPEXPIRE", key, b"%d" % ttl_ms, b"FIELDS", b"%d" % len(names), *names]], rest, ttl_ms / 1000
        return [[b"JSON.DEL", key, f"$.{names[0]}".encode()] if schema.is_json else [b"HDEL", key, *names]], rest, None

    # --- Queries.

    def _ask(self, story: Story) -> Program:
        """Send queries at random times, concurrently, so that a slow query does not hold up the next one."""
        yield [self._ask_once(story) for _ in range(QUERIES // len(self._stories))]

    def _ask_once(self, story: Story) -> Program:
        yield self.rng.uniform(0.0, self.end - self.world.schedule.now)
        yield from self._ask_now(story, self._draw_question(story), is_about_old=self.rng.random() < 0.6)

    def _ask_at_changes(self, story: Story) -> Program:
        """Send a query just when a node has seen another node come or go, or has learnt a new ring."""
        world, is_about_old = self.world, not is_calm(self.world, "")

        def views() -> list[tuple[int, int]]:
            return [(len(node.live.usable()), node.cluster.ring.epoch) for _, node in world.nodes()]

        for _ in range(AIMED_QUERIES // len(self._stories)):
            before = views()
            while views() == before:
                if self.is_over:
                    return
                yield max(LOOK_S, world.scenario.load_s / LOOKS_MAX)
            yield from self._ask_now(story, _draw_census(self.rng, story.schema), is_about_old=is_about_old)

    def _ask_now(
        self, story: Story, question: Question, *, is_about_old: bool = False, region: str | None = None
    ) -> Program:
        question = _about_old(question) if is_about_old else question
        requests = yield from self.call(story.database, [_words(story, question)], region=region)
        self._note(story, requests, question, is_about_old=is_about_old)

    def _ask_and_close(self, story: Story, question: Question, reader: Reader) -> Program:
        """Send a query, and close the connection. A pause first puts the query strictly after the previous reply."""
        yield TINY_S
        self._note(story, (yield from send(reader, [_words(story, question)])), question, is_about_old=False)
        reader.close()

    def _draw_question(self, story: Story) -> Question:
        draw = self.rng.choice((draw_search, draw_search, draw_aggregation, _draw_census, _draw_census))
        return draw(self.rng, story.schema)

    def _note(self, story: Story, requests: list[Request], question: Question, *, is_about_old: bool) -> None:
        for request in requests:
            story.queries.append(Query(request, question, is_about_old))
            if request.outcome is Outcome.DONE:
                self.world.effects.note(
                    Feature.INDEXES, request.replied, in_shards=self.world.scenario.is_sharded(story.database)
                )

    # --- Definitions.

    def _define(self, story: Story) -> Program:
        """Create the index, and drop or flush it, in turn. The index exists for most of the time."""
        while True:
            exists = bool(story.definitions) and story.definitions[-1].words[0] == b"FT.CREATE"
            if exists and self._changes_schemas:
                for _ in range(SCHEMA_CHANGES):
                    yield from self._change_schema(story)
            else:
                yield self.pause(DEFINITIONS if exists else 8 * DEFINITIONS)
            if self.is_over:
                return
            ending = [b"FLUSHDB"] if story.database == self.world.scenario.searched else [b"FT.DROPINDEX", story.name]
            words = ending if exists else story.creation(self.rng.randrange(2))
            for request in (yield from self.call(story.database, [words])):
                if request.outcome is not Outcome.REFUSED:
                    story.definitions.append(request)
                    story.schema_changes.clear()
                    story.flushes += [request] * (words[0] == b"FLUSHDB")

    def _change_schema(self, story: Story) -> Program:
        """Add a field or an alias, and use it at once on any node of the region to ask for the old documents."""
        rng, number = self.rng, next(self._numbers)
        yield self.pause((SCHEMA_CHANGES + 1) * DEFINITIONS)
        if self.is_over:
            return
        question, name = _draw_census(rng, story.schema, OLD), story.name
        if rng.random() < 0.6:
            words = story.alteration(f"{MARK}{number}")
            question = replace(question, words=[f"@{MARK}{number}:{{{OLD}}}".encode(), *question.words[1:]])
        else:
            name += b"-alias%d" % rng.randrange(2)
            words = [rng.choice((b"FT.ALIASADD", b"FT.ALIASUPDATE")), name, story.name]
        for change in (yield from self.call(story.database, [words])):
            if change.outcome is not Outcome.REFUSED:
                story.schema_changes.append(change)
            if change.outcome is Outcome.DONE:
                asking = [question.command, name, *question.words]
                requests = yield from self.call(story.database, [asking], region=change.region)
                self._note(story, requests, question, is_about_old=True)

    def check(self) -> Iterator[str]:
        for story in self._stories:
            yield from check_queries(self.world, story)
        if self._stories:
            yield from search_at_rest.check_definitions(self.world, self._stories)
        for story in self._stories:
            yield from search_at_rest.check_index(self.world, story, self.rng)


def _words(story: Story, question: Question) -> list[bytes]:
    return [question.command, story.name, *question.words]


def _setting(schema: Schema, key: bytes, fields: Document) -> list[bytes]:
    """Return the command that sets some fields of a hash, or one member of a JSON document."""
    if not schema.is_json:
        return schema.write(key, fields)
    ((name, value),) = fields.items()
    return [b"JSON.SET", key, f"$.{name}".encode(), json.dumps(value).encode()]


def _mark_of(document: Document | None) -> str | None:
    mark = None if document is None else document.get(MARK) or document.get(MARK.encode())
    return mark.decode() if isinstance(mark, bytes) else mark


def _draw_census(rng: random.Random, schema: Schema, mark: str | None = None) -> Question:
    """Return a query for all documents or those with a mark, or for their count."""
    text, limit = f"@{MARK}:{{{mark}}}" if mark else "*", rng.choice((ALL, 0))

    def matches(document: Document) -> bool:
        return schema.values(document) is not None and mark in {None, _mark_of(document)}

    def contents(flat: list[Any]) -> dict[bytes, Any]:
        return {b"$": json.loads(flat[1])} if schema.is_json else dict(zip(flat[::2], flat[1::2], strict=True))

    def expected(documents: Any) -> tuple[int, list[Any]]:
        hits = [(key, {b"$": each} if schema.is_json else each) for key, each in documents.items() if matches(each)]
        return len(hits), sorted(hits, key=lambda hit: hit[0])[:limit]

    def understood(reply: list[Any]) -> tuple[int, list[Any]]:
        return reply[0], sorted(zip(reply[1::2], map(contents, reply[2::2]), strict=True), key=lambda hit: hit[0])

    return Question(
        b"FT.SEARCH", [text.encode(), b"LIMIT", b"0", b"%d" % limit, b"DIALECT", b"2"], expected, understood, matches
    )


def _about_old(question: Question) -> Question:
    """Return `question` with an added filter that only the old documents pass."""
    text, arrow, nearest = question.words[0].partition(b"=>")
    text = f"@{MARK}:{{{OLD}}}".encode() + (b"" if text in {b"*", b"(*)"} else b" (%b)" % text)
    return replace(question, words=[b"(%b)%b%b" % (text, arrow, nearest), *question.words[1:]])
