"""Clients that read an index through cursors. Each page is read on a new connection to any node of the region.

A *walk* reads one cursor from its first page to its last. It checks that cursors survive faults and a change of node.

Rule: A walk that reaches its end has each old document exactly once, in the order that it has asked for. A client
repeats a READ that has failed, or whose reply was lost. It gives up if the cursor is gone.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final, NamedTuple

from respkv.simulation.history import Request
from respkv.simulation.programs import Program, Programs
from respkv.simulation.search.search_story import Story, has_old_documents
from respkv.simulation.world import World

SEEDS_PER_WALKING_SEED: Final = 5
WALKS: Final = 3
PAGES: Final = 6
"""A walk takes about this many pauses."""
STEPS: Final = (
    "LOAD 1 @__key",
    "LOAD 1 @__key SORTBY 2 @__key DESC MAX 10000",
    "GROUPBY 1 @__key",
)
"""One for each way to continue: behind a hit, behind a row, and in stored rows."""


class Walk(NamedTuple):
    """A walk that has reached its end."""

    story: Story
    first: Request
    last: Request
    keys: list[bytes]


class Walks(Programs):
    """Walks through the indexes of `searches`."""

    def __init__(self, world: World, stories: list[Story]) -> None:
        super().__init__(world, random.Random(f"cursors {world.scenario.seed}"))
        self._stories = [] if (world.scenario.seed + 1) % SEEDS_PER_WALKING_SEED else stories
        self.ended: list[Walk] = []

    def programs(self) -> list[Program]:
        return [self._walk(story) for story in self._stories for _ in range(WALKS)]

    def _walk(self, story: Story) -> Program:
        rng = self.rng
        region = rng.choice(self.world.processes).region
        yield self.pause(PAGES)
        options = f"* {rng.choice(STEPS)} WITHCURSOR COUNT {rng.randint(2, 6)}"
        words = [b"FT.AGGREGATE", story.name, *options.encode().split()]
        pages: list[Request] = []
        keys: list[bytes] = []
        while not self.is_over:
            for request in (yield from self.call(story.database, [words], region=region)):
                if "Cursor not found" in str(request.reply):
                    return
                if isinstance(request.reply, list):
                    (_, *rows), cursor_id = request.reply
                    pages.append(request)
                    keys += [row[1] for row in rows]
                    if not cursor_id:
                        self.ended.append(Walk(story, pages[0], request, keys))
                        return
                    words = [b"FT.CURSOR", b"READ", story.name, b"%d" % cursor_id]
            yield self.pause(4 * PAGES)

    def check(self) -> Iterator[str]:
        for story, first, last, keys in self.ended:
            indexed = {key for key, document in story.old.items() if story.schema.values(document) is not None}
            if keys != sorted(set(keys), reverse=b"DESC" in first.words):
                yield f"a walk has keys twice or out of order: {keys}, from {first}"
            elif has_old_documents(self.world, story, last) and (missing := indexed - set(keys)):
                yield f"a walk misses {sorted(missing)}: {first}"
