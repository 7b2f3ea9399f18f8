"""An operator asks for the hot and the large keys during the load, and the check of the lists at rest.

`TopKeys` sends RESPKV HOT and RESPKV LARGE to random nodes, and checks the rules below.

Rule 1: Whatever fails, the commands are answered in time, and no node goes on counting afterwards.
Rule 2: At rest, the list of large keys has only keys that exist. No leader holds a string in memory that is longer than
the first of them, unless the reply says that keys of that size may be missing.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

import msgspec

from respkv.commands.cluster.top_reports import COUNT_MAX, Hot, Large
from respkv.simulation.history import Outcome
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import World
from respkv.versions.records import FORM_AT, HEADER_BYTES, VALUE

SEEDS_PER_DRAW: Final = 10
"""Only the last of so many mixed seeds asks, because the requests shift the events of a seed."""
REQUESTS: Final = 3
HOT: Final = [b"RESPKV", b"HOT", b"SECONDS", b"1"]
LARGE: Final = [b"RESPKV", b"LARGE", b"COUNT", b"%d" % COUNT_MAX]


class TopKeys(Programs):
    """Sends RESPKV HOT and RESPKV LARGE to random nodes."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"top keys {world.scenario.seed}"))
        self._is_drawn = world.scenario.seed % SEEDS_PER_DRAW == SEEDS_PER_DRAW - 1

    def programs(self) -> list[Program]:
        return [self._ask(HOT, Hot), self._ask(LARGE, Large)] if self._is_drawn else []

    def _ask(self, words: list[bytes], form: type[Hot | Large]) -> Program:
        while (yield self.pause(REQUESTS)) is None and not self.is_over:
            for request in (yield from self.call(0, [words])):
                if request.outcome is Outcome.DONE:
                    assert isinstance(request.reply, bytes)
                    report = msgspec.json.decode(request.reply, type=form)
                    self.world.trace.note(f"{words[1].decode()} has the gaps {report.gaps}")

    def check(self) -> Iterator[str]:
        if not self._is_drawn:
            return
        (reply,) = self.read_at_rest(0, [LARGE])
        if not isinstance(reply, bytes) or not reply.startswith(b"{"):
            yield f"RESPKV LARGE returns {reply!r} at rest"
            return
        report = msgspec.json.decode(reply, type=Large)
        largest = max([report.unlisted_bytes_max, *(each.bytes for each in report.by_bytes)])
        if not report.is_partial and (longest := self._longest_string_bytes()) > largest:
            yield f"RESPKV LARGE knows no key above {largest} bytes, but a string has {longest}"
        for each in report.by_bytes:
            if "\\" not in each.key and not each.is_cut and not self._exists(each.database, each.key.encode()):
                yield f"RESPKV LARGE lists {each.key} of database {each.database}, which does not exist"
        for process, node in self.world.nodes():
            if node.heat.sketches:
                yield f"n{process.index} still counts hot keys"

    def _exists(self, database: int, key: bytes) -> bool:
        """Return False if a key is missing, and still listed afterwards. It may just have expired."""
        (count,) = self.read_at_rest(database, [[b"EXISTS", key]])
        if count != 0:
            return True
        (reply,) = self.read_at_rest(0, [LARGE])
        assert isinstance(reply, bytes)
        listed = msgspec.json.decode(reply, type=Large).by_bytes
        return not any((each.database, each.key.encode()) == (database, key) for each in listed)

    def _longest_string_bytes(self) -> int:
        lengths = [0]
        for _, node in self.world.nodes():
            store = node.store
            for partition, leader in enumerate(node.coordinator.table.first_live):
                if leader == node.me and node.replica.holds[partition] and not store.layout.is_hidden(partition):
                    rows = store.rows(partition, store.records(partition))
                    lengths += [len(record) - HEADER_BYTES for _, record in rows if record[FORM_AT] == VALUE]
        return max(lengths)
