"""Tracks the masters of a source, and finds the one that has a key.

The source stays in use during an import, so its masters can restart or fail over. `LiveSource` notices that, and keeps
listening for changed keys on each master.

Rule 1: Tracking is turned on for a master before anything is read from it.
Rule 2: A new or restarted master is a gap in the backlog. After a failover it may lack writes that were copied.
Rule 3: Servers report no keys for SWAPDB, nor for the commands of consumer groups. The call counts in INFO reveal them.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

from redis.exceptions import AskError, MovedError

from respkv.client.connection import Address, UnreachableError, pairs_of, refusal_of
from respkv.client.redis_node import RedisNode
from respkv.copying.follow.changes import Backlog, Listener
from respkv.copying.redis_databases import counts_in
from respkv.copying.redis_masters import Masters, show_slots
from respkv.copying.redis_source import scan_names
from respkv.errors import RefusedError
from respkv.placement.slots import SLOT_COUNT, key_slot
from respkv.resp.glob import matches

REDIRECTS_MAX: Final = 5
_OTHER_MASTERS: Final = "has restarted, or has other masters"
_UNNAMED: Final = re.compile(r"cmdstat_x(readgroup|ack|claim|autoclaim|setid|group|nack|cfgset|idmprecord)")
_LITERAL_START: Final = re.compile(rb"[^*?\[\\]*")


@dataclass(frozen=True, slots=True)
class Selection:
    """The keys that are followed, and their names in the cluster."""

    pattern: bytes = b"*"
    prefix: bytes = b""
    bitmaps: bytes = b""
    """The pattern of `--bitmaps`, or nothing."""

    @property
    def is_everything(self) -> bool:
        return self.pattern == b"*" and not self.prefix

    @property
    def start(self) -> bytes:
        """What all names in the source begin with."""
        found = _LITERAL_START.match(self.pattern)
        return found[0] if found else b""

    @property
    def pattern_in_cluster(self) -> bytes:
        return re.sub(rb"[*?\[\]\\]", rb"\\\g<0>", self.prefix) + self.pattern

    def of_source(self, keys: list[bytes]) -> list[bytes]:
        return [key for key in keys if matches(self.pattern, key)]

    def of_cluster(self, keys: list[bytes]) -> list[bytes]:
        """Return the names that these keys of the cluster have in the source."""
        return self.of_source([key[len(self.prefix) :] for key in keys if key.startswith(self.prefix)])


@dataclass(slots=True)
class Places:
    """Where some keys are."""

    present: defaultdict[RedisNode, list[bytes]]
    absent: list[bytes]
    refused: dict[bytes, str]
    """The keys for which the source has answered with an error, each with the reason."""


class LiveSource:
    """A Redis, or the masters of a Redis Cluster, while they are in use."""

    called = "the source"
    why_unsettled = ""
    """Why the source may have writes that it cannot show yet, as of the last look."""

    def __init__(self, first: RedisNode, backlog: Backlog, selection: Selection, *, is_whole: bool = False) -> None:
        """`is_whole` says that the first server answers for all keys."""
        self._first, self._backlog, self._selection = first, backlog, selection
        self._listeners: dict[str, Listener] = {}
        self._infos: dict[str, dict[str, str]] = {}
        """The listener and the last INFO of each master, by its `run_id`."""
        self._connections: dict[tuple[str, int, bool], RedisNode] = {}
        self._masters = Masters(first, is_whole=is_whole)
        if not self._masters.knows_migrations:
            raise RefusedError(
                f"{first.address} may be a part of a cluster. The user needs +cluster|slots +cluster|nodes"
            )
        self._owners, self._receivers = self._masters.routes()
        self.moves_count = 0
        """How many times the masters or their slots have changed."""

    @property
    def nodes(self) -> list[RedisNode]:
        return self._masters.nodes

    @property
    def limits_buffers(self) -> bool:
        """Whether each master limits the names that it buffers for this process."""
        return all(listener.is_limited for listener in self._listeners.values())

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()

    def look(self, *, is_ending: bool = False) -> None:
        """Find the masters, listen to each, and note a gap if changes may have been missed.

        With `is_ending`, the numbers of keys have to be up to date. Those of Redis always are.
        """
        if not self._masters.is_current():
            self._find_masters()
        infos = {info.get("run_id", str(node.address)): (node, info) for node in self.nodes for info in [_info(node)]}
        for run in self._listeners.keys() - infos.keys():
            self._listeners.pop(run).close()
            self._backlog.note_gap(f"{self.called} {_OTHER_MASTERS}")
        for run, (node, info) in infos.items():
            if run not in self._listeners or self._listeners[run].is_lost:
                self._listen(run, node.address)
            elif _has_swapped(self._infos.get(run, info), info):
                self._backlog.note_gap(f"{node.address} has run SWAPDB, or has reset the count of that")
        self._infos = {run: info for run, (_, info) in infos.items()}

    def wait_until_heard(self, moment: float) -> None:
        """Wait until the backlog has the changes of all slots until a moment."""
        if 0 < len(self._owners) < SLOT_COUNT:
            raise UnreachableError(
                f"the slots {show_slots(set(range(SLOT_COUNT)) - self._owners.keys())} have no master"
            )
        for listener in self._listeners.values():
            listener.wait_until_heard(moment)

    def quiet_s(self) -> float:
        """Return how long after a write `wait_until_heard` may still miss it."""
        return 0.0

    def _new_listener(self, address: Address) -> Listener:
        selection = self._selection
        return Listener(address, self._backlog, prefix=selection.start, chosen=selection.of_source, is_source=True)

    def _listen(self, run: str, address: Address) -> None:
        former, self._listeners[run] = self._listeners.get(run), self._new_listener(address)
        if former is not None:
            lag = f"{address} has named keys faster than they could be read"
            self._backlog.note_gap(lag if former.has_lagged else f"the connection to {address} was lost")
        elif self._infos:
            self._backlog.note_gap(f"{self.called} {_OTHER_MASTERS}")

    def _find_masters(self) -> None:
        self._masters = self._masters.found_again(self._first, called=self.called)
        self._owners, self._receivers = self._masters.routes()
        self._connections.clear()
        self.moves_count += 1

    # --- what INFO said at the last look

    def counts(self, field: str = "keys") -> Counter[int]:
        """Return the number of `keys` in each database, or that of `expires`."""
        return sum((Counter(counts_in(info, field)) for info in self._infos.values()), Counter())

    def count_range(self, database: int) -> tuple[int, int]:
        """Return the least and the most keys of a database. Redis counts expired keys until it finds them."""
        count = self.counts()[database]
        return count - self.counts("expires")[database], count

    def unnamed_changes(self) -> set[tuple[str, str, str]]:
        """Return the call counts of the commands that change a stream without reporting its key."""
        return {
            (run, name, text.partition(",")[0])
            for run, info in self._infos.items()
            for name, text in info.items()
            if _UNNAMED.match(name)
        }

    @property
    def is_replica(self) -> bool:
        return any("master_link_status" in info for info in self._infos.values())

    @property
    def is_cut_off(self) -> bool:
        """Whether it is a replica that does not hear from its master."""
        return any(info.get("master_link_status", "up") != "up" for info in self._infos.values())

    # --- keys

    def scan(self, database: int) -> Iterator[list[bytes]]:
        """Yield the names of all keys. Some may be missing if `moves_count` changes until the next look."""
        for node in self.nodes:
            yield from scan_names(self._connection(node, database), self._selection.pattern)

    def locate(self, database: int, names: list[bytes]) -> Places:
        """Find the server that has each key. A key in a migrating slot may be on either of two masters."""
        places = Places(defaultdict(list), [], {})
        for _ in range(REDIRECTS_MAX):
            asked, names = self._ask_for(database, names, places, is_asking=False)
            if asked:
                names += chain(*self._ask_for(database, asked, places, is_asking=True))
            if not names:
                return places
            self.look()
        raise UnreachableError(f"the masters of the source do not agree on who has the slot {key_slot(names[0])}")

    def _ask_for(
        self, database: int, names: list[bytes], places: Places, *, is_asking: bool
    ) -> tuple[list[bytes], list[bytes]]:
        """Add keys to the places. Return those that have left a moving slot, and those whose route is outdated."""
        routes, groups = self._receivers if is_asking else self._owners, defaultdict(list)
        for name in names:
            groups[routes.get(key_slot(name)) if self._owners else self._first].append(name)
        asked, outdated = [], groups.pop(None, [])
        for master, group in groups.items():
            assert master is not None
            node = self._connection(master, database, is_asking=is_asking)
            for name, reply in zip(group, self._exist(node, group), strict=True):
                if isinstance(reply, MovedError):
                    outdated.append(name)
                elif isinstance(reply, AskError):
                    asked.append(name)
                elif isinstance(reply, Exception):
                    places.refused[name] = f"{node.address} answered: {refusal_of(reply)}"
                else:
                    (places.present[node] if reply else places.absent).append(name)
        return asked, outdated

    def _exist(self, node: RedisNode, names: list[bytes]) -> list[Any]:
        """Return the reply to EXISTS for each key. Outside of a cluster, one command often answers for all."""
        if not self._owners and (count := node.ask([b"EXISTS", *names])[0]) in {0, len(names)}:
            return [count] * len(names)
        replies = node.ask(*[[b"EXISTS", name] for name in names])
        node.check_serving()
        return replies

    def _connection(self, master: RedisNode, database: int, *, is_asking: bool = False) -> RedisNode:
        place = (str(master.address), database, is_asking)
        if place not in self._connections:
            self._connections[place] = RedisNode(master.address.in_database(database), is_asking=is_asking)
        return self._connections[place]


def _info(node: RedisNode) -> dict[str, str]:
    (reply,) = node.ask([b"INFO", b"all"])
    node.check_serving()
    if isinstance(reply, Exception):
        raise RefusedError(
            f"{node.address} answered: {refusal_of(reply).rstrip('.')}. "
            "--follow needs +info, because only INFO tells of some changes"
        )
    info = pairs_of(reply)
    if "respkv_version" in info:
        raise RefusedError(
            f"{node.address} is a node of respkv, and --follow only follows Redis and Valkey. "
            "Run `respkv export --follow` on that cluster instead"
        )
    return info


def _has_swapped(before: dict[str, str], after: dict[str, str]) -> bool:
    swaps = [info.get("cmdstat_swapdb", "calls=0").partition(",")[0] for info in (before, after)]
    commands = [int(info.get("total_commands_processed", 0)) for info in (before, after)]
    return swaps[0] != swaps[1] or commands[1] < commands[0]
