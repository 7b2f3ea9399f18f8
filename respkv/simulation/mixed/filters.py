"""Clients of Bloom filters, and the check that no item is lost.

The filters are small, so that they grow, and clients reserve them with different sizes while others add to them.

Rule 1: an acknowledged item is found in the end, by every fresh read, and in every fresh cut, unless its filter was
deleted meanwhile.
Rule 2: a filter that is never deleted counts each item that was reported as new, and none that was refused.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from typing import Final

from respkv.datatypes.kinds.filters import FILTER_KIND
from respkv.datatypes.rdb.filters import SavedLayer
from respkv.datatypes.types.filter_layers import hashes_of
from respkv.simulation.backups import cut_promises
from respkv.simulation.checks.promises import is_done_before, is_excused, is_fresh
from respkv.simulation.cuts import Snapshot
from respkv.simulation.features import Feature
from respkv.simulation.history import NEVER, Outcome, Request
from respkv.simulation.long_scripts import maybe_in_script
from respkv.simulation.programs import Packet, Program, Programs, Wait
from respkv.simulation.world import World

WRITERS: Final = 2
PACKETS: Final = 6
"""Each writer sends about this many packets in each database."""
LASTING, DELETED = b"{B}lasting", b"{B}deleted"
SIZES: Final = ((b"0.001", b"2"), (b"0.0001", b"5"), (b"0.001", b"400"))
"""Error rates and capacities. The last filter has several pieces."""
DELETION_SLACK_S: Final = 1.0


@dataclass(slots=True)
class _Addition:
    items: list[bytes]
    request: Request

    def new_items(self) -> list[bytes]:
        """Return the items that the reply reports as newly added."""
        reply = self.request.reply
        answers = reply if isinstance(reply, list) else [reply]
        return [item for item, answer in zip(self.items, answers, strict=False) if answer == 1]


@dataclass(slots=True)
class _Story:
    """What clients did with one filter."""

    database: int
    key: bytes
    additions: list[_Addition] = field(default_factory=list)
    deletions: list[Request] = field(default_factory=list)
    reads: list[tuple[Request, dict[bytes, int]]] = field(default_factory=list)

    def items(self) -> list[bytes]:
        return [item for addition in self.additions for item in addition.items]


class Filters(Programs):
    """Keeps two filters in each database, if the seed has drawn this feature."""

    def __init__(self, world: World) -> None:
        scenario = world.scenario
        super().__init__(world, random.Random(f"filters {scenario.seed}"))
        databases = [*scenario.databases, *([] if scenario.linearizable is None else [scenario.linearizable])]
        self._stories = {
            database: [_Story(database, LASTING), _Story(database, DELETED)]
            for database in (databases if Feature.FILTERS in scenario.features else ())
        }
        self._numbers = itertools.count(1)

    def programs(self) -> list[Program]:
        return [self._use(database) for database in self._stories for _ in range(WRITERS)]

    def _use(self, database: int) -> Program:
        actions = (self._add, self._read, self._reserve, self._delete)
        while (yield self.pause(PACKETS)) is None and not self.is_over:
            (story,) = self.rng.choices(self._stories[database], (2, 1))
            (action,) = self.rng.choices(actions, (8, 3 * bool(story.additions), 1, 2 * (story.key == DELETED)))
            yield from action(story)

    def _packet(self, words: list[bytes], database: int) -> Packet:
        scenario = self.world.scenario
        if self.rng.random() < 0.15:
            return [[b"MULTI"], words, [b"EXEC"]]
        if Feature.LONG_SCRIPTS in scenario.features:
            return [maybe_in_script(words, self.rng, is_single_leader=bool(scenario.prefix(database)))]
        return [words]

    def _send(self, story: _Story, words: list[bytes]) -> Generator[Wait, None, Request | None]:
        """Send a command alone, in a transaction or in a script. Returns the request that has its outcome."""
        requests = yield from self.call(story.database, self._packet(words, story.database))
        return requests[len(requests) // 2] if requests else None

    def _add(self, story: _Story) -> Program:
        items = [b"item%d" % next(self._numbers) for _ in range(self.rng.randint(1, 4))]
        error_rate, capacity = self.rng.choice(SIZES)
        words = [b"BF.INSERT", story.key, b"CAPACITY", capacity, b"ERROR", error_rate, b"ITEMS", *items]
        if self.rng.random() < 0.3:
            words = [b"BF.MADD" if items[1:] else b"BF.ADD", story.key, *items]
        if request := (yield from self._send(story, words)):
            story.additions.append(_Addition(items, request))
            if request.outcome is Outcome.DONE:
                self.world.effects.note(
                    Feature.FILTERS, request.replied, in_shards=self.world.scenario.is_sharded(story.database)
                )

    def _read(self, story: _Story) -> Program:
        items = story.items()
        request = yield from self._send(story, [b"BF.MEXISTS", story.key, *items])
        if request and isinstance(request.reply, list):
            story.reads.append((request, dict(zip(items, request.reply, strict=True))))

    def _reserve(self, story: _Story) -> Program:
        yield from self._send(story, [b"BF.RESERVE", story.key, *self.rng.choice(SIZES)])

    def _delete(self, story: _Story) -> Program:
        request = yield from self._send(story, [b"DEL", story.key])
        if request and request.outcome is not Outcome.REFUSED:
            story.deletions.append(request)

    # --- checks

    def check(self) -> Iterator[str]:
        for story in itertools.chain(*self._stories.values()):
            items = [*story.items(), b"another"]
            answers, count = self.read_at_rest(
                story.database, [[b"BF.MEXISTS", story.key, *items], [b"BF.CARD", story.key]]
            )
            if not isinstance(answers, list) or not isinstance(count, int):
                yield f"the filter {story.key!r} of database {story.database} cannot be read at rest: {answers} {count}"
                continue
            found = dict(zip(items, answers, strict=True))
            for addition in self._kept(story):
                yield from _missing(addition, found, where="at rest")
            yield from self._check_count(story, count)
            yield from self._check_reads(story)

    def _kept(self, story: _Story) -> list[_Addition]:
        """Return the acknowledged additions that nothing may have undone."""
        world = self.world
        if story.database == world.scenario.cache:
            return []
        slack_s = world.skew_s() + DELETION_SLACK_S
        ends = [each.replied + slack_s if each.outcome is Outcome.DONE else NEVER for each in story.deletions]
        return [
            addition
            for addition in story.additions
            if addition.request.outcome is Outcome.DONE and addition.request.invoked > max(ends, default=-NEVER)
            if story.database == world.scenario.linearizable or not is_excused(world, addition.request)
        ]

    def _check_count(self, story: _Story, count: int) -> Iterator[str]:
        least = sum(len(addition.new_items()) for addition in self._kept(story))
        most = sum(len(each.items) for each in story.additions if each.request.outcome is not Outcome.REFUSED)
        if story.key == LASTING and not least <= count <= most:
            yield f"the filter {story.key!r} of database {story.database} counts {count} items, not {least} to {most}"

    def _check_reads(self, story: _Story) -> Iterator[str]:
        is_linearizable = story.database == self.world.scenario.linearizable
        for addition, (read, found) in itertools.product(self._kept(story), story.reads):
            write = addition.request
            is_due = is_done_before(write, read) and is_fresh(self.world, read)
            if write.replied < read.invoked if is_linearizable else is_due:
                yield from _missing(addition, found, where=f"for {read}")

    def check_cut(self, snapshot: Snapshot) -> Iterator[str]:
        for story in itertools.chain(*self._stories.values()):
            if story.database != self.world.scenario.linearizable and not cut_promises.is_fresh(self.world, snapshot):
                continue
            value = snapshot.values.get((story.database, story.key))
            layers = value.elements if value is not None and value.kind == FILTER_KIND.name else []
            for addition in self._kept(story):
                if addition.request.replied < snapshot.began:
                    found = {item: int(_is_in(layers, item)) for item in addition.items}
                    yield from _missing(addition, found, where=f"in {snapshot}")


def _missing(addition: _Addition, found: dict[bytes, int], *, where: str) -> Iterator[str]:
    """Report the added items that were not found.

    Items that were not reported as new are skipped: a write that has been lost since may have set their bits.
    """
    if lost := [item for item in addition.new_items() if found.get(item) == 0]:
        yield f"a filter has lost the items {lost} {where}: {addition.request}"


def _is_in(layers: list[SavedLayer], item: bytes) -> bool:
    """Look an item up as Redis would in the payload of a filter."""
    start, step = hashes_of(item)
    for layer, _, bitmap in layers:
        places = [(start + number * step) % (1 << 64) % layer.bits for number in range(layer.hashes)]
        if all(bitmap[place >> 3] >> (place & 7) & 1 for place in places):
            return True
    return False
