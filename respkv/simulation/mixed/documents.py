"""Clients of JSON documents. `document_stories` checks their reads, the backups and the final state.

Each key is used for a short time, by one client in each region, and then left alone. So many changes are concurrent,
and no later change hides the result of merging them. A client changes values that it has just read, mostly the newest.
"""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final

from respkv.databases import stored
from respkv.datatypes.kinds.documents import DOCUMENT_KIND, PACKED_BYTES_MAX
from respkv.simulation.backups import cut_promises
from respkv.simulation.checks.copies import newest_record
from respkv.simulation.checks.promises import SAME_MOMENT_S, is_done_before, is_fresh, may_be_lost
from respkv.simulation.clients import Reader
from respkv.simulation.cuts import Snapshot
from respkv.simulation.faults import Faults
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome, Request
from respkv.simulation.long_scripts import maybe_in_script
from respkv.simulation.mixed.document_stories import LIST, NUMBER, Reading, Story, Value, check_cells, has_hit
from respkv.simulation.programs import Program, Programs, Wait, send
from respkv.simulation.world import World
from respkv.versions.records import is_collection

STORIES: Final = 5
STEPS: Final = 5
PAUSES_S: Final = (0.005, 0.03, 0.1)
AIMED_RATIO: Final = 0.6
KEYS: Final = "ab"
COPY: Final = b":copy"
type Change = tuple[list[str], Callable[[Request], object]]
"""A command without its key, and a function that records its request in the story."""
type Draw = Callable[[Story, list[Value]], Change]
"""Draws a change, given the values that the client has read."""


class Documents(Programs):
    """Plays some stories of documents, if the seed has drawn this feature."""

    def __init__(self, world: World) -> None:
        scenario = world.scenario
        super().__init__(world, random.Random(f"documents {scenario.seed}"))
        databases = [*scenario.databases * 3, scenario.flushed or 0, *[scenario.linearizable or 0] * 2]
        databases = [each for each in databases if each != scenario.emptied]
        count = STORIES if Feature.DOCUMENTS in scenario.features else 0
        self._stories = [Story(self.rng.choice(databases), b"{J%d}document" % number) for number in range(count)]
        self._numbers = itertools.count(1)
        self._flushes: list[Request] = []
        self._faults = Faults(world, random.Random(self.rng.random()))

    def programs(self) -> list[Program]:
        return [*(self._play(story) for story in self._stories), *([self._heal()] if self._stories else [])]

    def _heal(self) -> Program:
        yield self.end - self.world.schedule.now
        self._faults.end()

    def _play(self, story: Story) -> Program:
        rng, scenario = self.rng, self.world.scenario
        yield rng.uniform(0.0, 0.8 * scenario.load_s)
        regions = list(dict.fromkeys(scenario.regions or [""]))
        rng.shuffle(regions)
        pause_s = rng.choice(PAUSES_S)
        if len(regions) > 2 and "wide-cut" in scenario.faults and rng.random() < AIMED_RATIO:
            # The first client then receives the second client's changes to the third client's values, but not those
            # values.
            self._faults.stall(source=regions[2], target=regions[0])
            pause_s = scenario.round_trip_s
        yield [
            self._write(story, plan, region=regions[number % len(regions)], pause_s=pause_s, is_first=not number)
            for number, plan in enumerate(self._plans())
        ]

    def _plans(self) -> list[list[Draw]]:
        """Return the steps of three clients."""
        rng = self.rng
        if rng.random() < 0.35:
            changes: list[Draw] = [self._change_box] * STEPS
            return [[*changes, self._delete_key], changes, [self._set_document]]
        if rng.random() < 0.3:
            # All three clients change the outermost box, so they trim the same body.
            return [rng.choices((self._set_outer, self._delete_outer), (2, 3), k=STEPS) for _ in range(3)]
        weights: dict[Draw, int] = {
            self._set_member: rng.choice((1, 4, 8)),
            self._delete_value: rng.choice((1, 4, 8)),
            self._change_box: 4,
            self._set_document: rng.choice((0, 0, 2)),
            self._change_key: rng.choice((0, 0, 2)),
        }
        return [rng.choices(list(weights), list(weights.values()), k=STEPS) for _ in range(3)]

    def _write(self, story: Story, plan: list[Draw], *, region: str, pause_s: float, is_first: bool) -> Program:
        rng, scenario = self.rng, self.world.scenario
        yield 0.0 if is_first else scenario.round_trip_s * bool(scenario.regions) + rng.expovariate(1 / pause_s)
        reader = yield from self.connect(story.database, region=region or None)
        if reader is None:
            return
        for draw in plan:
            seen = story.values_in((yield from self._read(story, reader)))
            if self.is_over or not reader.is_open:
                break
            (verb, *arguments), note = draw(story, seen) if seen else self._set_document(story, seen)
            words = [verb.encode(), *[story.key] * (verb != "FLUSHDB"), *(each.encode() for each in arguments)]
            request = yield from self._send(story, reader, words)
            story.requests.append(request)
            note(request)
            if has_hit(request):
                self.world.effects.note(
                    Feature.DOCUMENTS, request.replied, in_shards=self.world.scenario.is_sharded(story.database)
                )
            yield rng.expovariate(1 / pause_s)
        reader.close()

    def _read(self, story: Story, reader: Reader) -> Generator[Wait, None, object]:
        if not reader.is_open:
            return None
        request = yield from self._send(story, reader, [b"JSON.GET", story.key])
        story.reads.append(request)
        return request.reply

    def _send(self, story: Story, reader: Reader, words: list[bytes]) -> Generator[Wait, None, Request]:
        """Send a command alone, in a transaction or in a script. Returns the request that has its outcome."""
        scenario, packet = self.world.scenario, [words]
        if self.rng.random() < 0.1 and words[1:]:
            packet = [[b"MULTI"], words, [b"EXEC"]]
        elif Feature.LONG_SCRIPTS in scenario.features and words[0] != b"JSON.GET":
            packet = [maybe_in_script(words, self.rng, is_single_leader=bool(scenario.prefix(story.database)))]
        requests = yield from send(reader, packet)
        return requests[len(requests) // 2]

    # --- changes

    def _new(self, story: Story, box: Value | None, key: str, *, depth: int, came_with_box: bool = False) -> Value:
        is_box = depth > 0 and (box is None or self.rng.random() < 0.6)
        value = Value(f"{'b' if is_box else 's'}{next(self._numbers)}", box, key, is_box, came_with_box)
        (story.documents if box is None else box.inside).append(value)
        story.values[value.tag] = value
        for inner in (*KEYS, LIST) if is_box else ():
            self._new(story, value, inner, depth=depth - 1, came_with_box=True)
        return value

    def _pick(self, values: list[Value]) -> Value:
        """Return one of the values of the last write, or any."""
        if self.rng.random() < 0.5:
            values = [each for each in values if each.request is values[-1].request]
        return self.rng.choice(values)

    def _set_document(self, story: Story, seen: list[Value]) -> Change:
        value = self._new(story, None, "", depth=self.rng.randint(1, 2))
        if self.rng.random() < 0.1 and self.world.scenario.features.isdisjoint({Feature.MAXMEMORY, Feature.EVICTION}):
            # Such a document stays open, and is not trimmed after each deletion.
            self._new(story, value, "k" * PACKED_BYTES_MAX, depth=0, came_with_box=True)
        return ["JSON.SET", "$", json.dumps(value.written())], value.note_sent

    def _set_member(self, story: Story, seen: list[Value]) -> Change:
        box = self._pick([each for each in seen if each.is_box])
        value = self._new(story, box, self.rng.choice(KEYS), depth=1)
        return ["JSON.SET", f"{box.path()}.{value.key}", json.dumps(value.written())], value.note_sent

    def _delete_value(self, story: Story, seen: list[Value]) -> Change:
        if not (inner := [each for each in seen if each.box is not None]):
            return self._set_member(story, seen)
        value = self._pick(inner)
        return ["JSON.DEL", value.own_path()], value.removals.append

    def _set_outer(self, story: Story, seen: list[Value]) -> Change:
        return self._set_member(story, seen[:1])

    def _delete_outer(self, story: Story, seen: list[Value]) -> Change:
        return self._delete_value(story, [each for each in seen if seen[0] in {each, each.box}])

    def _change_box(self, story: Story, seen: list[Value]) -> Change:
        box, kind = self._pick([each for each in seen if each.is_box]), self.rng.random()
        if kind < 0.35:
            amount = 1 << next(story.exponents)
            return ["JSON.NUMINCRBY", f"{box.path()}.{NUMBER}", str(amount)], partial(
                box.increments.__setitem__, amount
            )
        if kind < 0.7:
            value = self._new(story, box, LIST, depth=1)
            return ["JSON.ARRAPPEND", f"{box.path()}.{LIST}", json.dumps(value.written())], value.note_sent
        if kind < 0.95:
            value = self._new(story, box, f"m{next(self._numbers)}", depth=1)
            return ["JSON.MERGE", f"$..{box.tag}", json.dumps({value.key: value.written()})], value.note_sent
        return ["JSON.CLEAR", f"{box.path()}.{LIST}"], box.clearings.append

    def _delete_key(self, story: Story, seen: list[Value]) -> Change:
        return ["DEL"], story.deletions.append

    def _change_key(self, story: Story, seen: list[Value]) -> Change:
        kind, other = self.rng.random(), (story.key + COPY).decode()
        if story.database == self.world.scenario.flushed and kind < 0.5:
            return ["FLUSHDB"], self._flushes.append
        if kind < 0.7:
            return self._delete_key(story, seen)
        if kind < 0.8:
            return ["RENAME", other], story.deletions.append
        if kind < 0.9:
            return ["COPY", other, "REPLACE"], lambda _: None
        return ["PEXPIRE", str(self.rng.choice((20, 200)))], story.expiries.append

    # --- checks

    def check(self) -> Iterator[str]:
        world = self.world
        for story in self._stories:
            text, copy = self.read_at_rest(story.database, [[b"JSON.GET", story.key], [b"JSON.GET", story.key + COPY]])
            yield from self._check(story, text, "at rest", is_due=lambda _: True, is_settled=True)
            yield from self._check(story, copy, "as a copy", is_due=None)
            for read in story.reads:
                if read.outcome is Outcome.DONE:
                    yield from self._check_read(story, read)
            record = newest_record(world, stored(world.scenario.prefix(story.database), story.key))
            if is_collection(record) and not any(self._may_be_lost(story, each) for each in story.requests):
                yield from [f"{story.key!r} of database {story.database}: {each}" for each in check_cells(record)]

    def _check_read(self, story: Story, read: Request) -> Iterator[str]:
        if story.database == self.world.scenario.linearizable:
            return self._check(story, read.reply, read, is_due=lambda each: each.replied < read.invoked)
        is_due = partial(is_done_before, later=read) if is_fresh(self.world, read) else None
        return self._check(story, read.reply, read, is_due=is_due)

    def check_cut(self, snapshot: Snapshot) -> Iterator[str]:
        for story in self._stories:
            value = snapshot.values.get((story.database, story.key))
            text = value and (value.elements if value.kind == DOCUMENT_KIND.name else value.kind)
            is_due = story.database == self.world.scenario.linearizable or cut_promises.is_fresh(self.world, snapshot)
            yield from self._check(
                story, text, snapshot, is_due=(lambda each: each.replied < snapshot.began) if is_due else None
            )

    def _check(
        self,
        story: Story,
        text: object,
        where: object,
        *,
        is_due: Callable[[Request], bool] | None,
        is_settled: bool = False,
    ) -> Iterator[str]:
        """Check the text of a document against its story. Without `is_due`, the text may lack any write."""
        world, place = self.world, f"{story.key!r} of database {story.database}"
        if text is not None and not isinstance(text, bytes):
            yield f"{place} cannot be read: {text!r} ({where})"
            return
        evictions = [each.request for each in world.history.flushes(world.scenario.prefix(story.database))]
        flushes = [
            each
            for each in self._flushes
            if story.database == self.world.scenario.flushed and each.outcome is not Outcome.REFUSED
        ]
        is_linearizable = story.database == world.scenario.linearizable
        reading = Reading(
            story,
            is_due=lambda each: is_due is not None and is_due(each) and not self._may_be_lost(story, each),
            is_settled=lambda each: is_linearizable or (is_settled and not self._may_be_lost(story, each)),
            is_earlier=self._is_earlier,
            flushes=evictions + flushes,
        )
        yield from [f"{place}: {violation}; {text!r:.300} ({where})" for violation in reading.violations(text)]

    def _may_be_lost(self, story: Story, request: Request) -> bool:
        if story.database == self.world.scenario.linearizable:
            return False
        return may_be_lost(self.world, request) or self._may_be_undone(story, request)

    def _may_be_undone(self, story: Story, request: Request) -> bool:
        """Return whether a write may be undone because of an expiry.

        If a region writes a key after its expiry without knowing of that expiry, that region's copy of the key lives
        on.
        """
        return any(
            write.region not in {expiry.region, request.region}
            and write.replied + self.world.skew_s() > expiry.invoked + int(expiry.words[-1]) / 1000
            for expiry in story.expiries
            for write in story.requests
        )

    def _is_earlier(self, first: Request, second: Request) -> bool:
        return first.outcome is Outcome.DONE and first.replied + self.world.skew_s() + SAME_MOMENT_S < second.invoked
