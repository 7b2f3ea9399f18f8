"""Reads the definitions of the search indexes of a source with their aliases, and creates them in the cluster.

Only definitions are copied. The cluster builds each index itself, from the keys that it receives.

Rule: An index that cannot be copied is reported, and the copy goes on. No key depends on it.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Mapping
from functools import cache
from typing import Any, Final

from respkv import formats
from respkv.client.connection import is_database_refused, pairs_of, refusal_of
from respkv.client.redis_node import RedisNode, is_unknown
from respkv.copying.export_target import INDEXES, Target
from respkv.copying.index_aliases import aliases_of
from respkv.copying.index_extras import Extras, is_redis
from respkv.copying.index_words import are_equivalent, words_in
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally
from respkv.databases import DATABASES
from respkv.datatypes.rdb.files import Index
from respkv.errors import NAME_IS_ALIAS
from respkv.search.approximation import words_to_recreate
from respkv.search.arguments import quoted
from respkv.search.definitions import APPROXIMATE, EXACT, SKIP_SCAN

_RIGHTS: Final = "The user needs +ft._list +ft.info"
_EXISTS: Final = re.compile(r"Index (.* )?already exists")
"""Valkey puts the name into this error, and Redis may put a code before it."""

Place = tuple[int, bytes]
"""The database and the name of an index in the cluster."""


def shown_index(name: bytes) -> bytes:
    return b"the search index " + name


def find_indexes(node: RedisNode, tally: Tally) -> dict[int, list[bytes]]:
    """Return the names of the indexes in each database that has some."""
    info = node.info()
    if "respkv_version" in info and not formats.SEARCH.is_in(int(info.get("respkv_format", formats.BASE))):
        return {}  # This format has no indexes, and SELECT could switch to a later one.
    found: dict[int, list[bytes]] = {}
    for number in range(DATABASES):
        names = _listed_in(node, number)
        if isinstance(names, Exception):
            if not is_unknown(names) and not _says_it_has_none(node):
                reason = f"{node.address} answered: {refusal_of(names)}. {_RIGHTS}"
                tally.fail_in_part(b"search indexes, if any", reason)
            break
        # Redis has indexes only in database 0, but lists them in all.
        if names and not (number and is_redis(info) and sorted(names) == found.get(0)):
            found[number] = sorted(names)
    return found


def _listed_in(node: RedisNode, number: int) -> Any:
    """Return the reply to FT._LIST. A database that cannot be selected counts as empty."""
    if number == node.database:
        (names,) = node.ask([b"FT._LIST"])
        return [] if is_database_refused(names) else names
    selected, names, _ = node.ask([b"SELECT", number], [b"FT._LIST"], [b"SELECT", node.database], together=3)
    return [] if isinstance(selected, Exception) else names


def _says_it_has_none(node: RedisNode) -> bool:
    (info,) = node.ask([b"INFO", b"everything"])
    return isinstance(info, bytes) and pairs_of(info).get("search_number_of_indexes") == "0"


def read_indexes(node: RedisNode, names: Mapping[int, list[bytes]], tally: Tally, *, prefix: bytes) -> list[Index]:
    """Return the definitions of some indexes. Their names, aliases and keys get a prefix."""
    indexes: list[Index] = []
    for number, listed in names.items():
        tally.enter(number)
        database = node.in_database(number)
        aliases = aliases_of(database, listed)
        if aliases is None and int(node.info().get("respkv_index_aliases", 0)):
            tally.fail_in_part(b"the aliases of search indexes", "The user needs +ft.aliaslist")
        for name in listed:
            own = tuple([prefix + alias for alias in aliases[name]]) if aliases else ()
            (reply,) = database.ask([b"FT.INFO", name])
            if isinstance(reply, Exception):
                tally.fail_in_part(shown_index(name), f"{node.address} answered: {refusal_of(reply)}")
                continue
            try:
                indexes.append(Index(prefix + name, words_in(reply, prefix=prefix), number, own))
            except ValueError as error:
                tally.fail_in_part(shown_index(name), str(error))
    tally.enter(0)
    return indexes


def _read_back(cluster: RedisNode, name: bytes) -> Index | None:
    """Return the index of this name in the selected database."""
    return next(iter(read_indexes(cluster, {cluster.database: [name]}, Tally("read"), prefix=b"")), None)


def write_index(cluster: RedisNode, index: Index, tally: Tally) -> bool:
    """Create an index in the selected database, in place of a different one or of an alias with its name.

    The aliases of a replaced index stay. Returns whether the index is there with all its aliases.
    """
    if isinstance(cluster, Target) and INDEXES in cluster.lacks:
        tally.fail(shown_index(index.name), f"the target cannot hold {INDEXES}")
        return False
    is_respkv = not isinstance(cluster, Target) or cluster.is_respkv
    words = words_to_recreate(index.name, index.words) if is_respkv else _without_mark(index.words)
    creation, aliases = [b"FT.CREATE", index.name, *words], index.aliases
    (reply,) = cluster.ask(creation)
    if str(reply).removeprefix("ERR ") == f"Unknown argument {quoted(EXACT)}":
        # The node runs an earlier release, in which every index is exact.
        creation = [b"FT.CREATE", index.name, *index.words]
        (reply,) = cluster.ask(creation)
    # The cluster validates the arguments before it gives these errors, so FT.CREATE will succeed after the drop.
    if str(reply) == NAME_IS_ALIAS:
        reply = cluster.ask([b"FT.ALIASDEL", index.name], creation, together=2)[1]
    elif _EXISTS.search(str(reply)):
        if (other := _read_back(cluster, index.name)) and are_equivalent(other, index):
            reply, aliases = b"OK", tuple([alias for alias in aliases if alias not in other.aliases])
        else:
            reply = cluster.ask([b"FT.DROPINDEX", index.name], creation, together=2)[1]
            aliases = tuple(dict.fromkeys(aliases + (other.aliases if other else ())))
    if isinstance(reply, Exception):
        tally.fail(shown_index(index.name), f"{cluster.called} answered: {refusal_of(reply)}")
        return False
    return _change_aliases(cluster, [[b"FT.ALIASUPDATE", alias, index.name] for alias in aliases], tally)


def _without_mark(words: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return the words for a server other than respkv.

    There, the algorithm of a field decides whether it is approximate. SKIPINITIALSCAN is no lasting property there, and
    would only hide the documents that were copied before their index.
    """
    at = words.index(b"SCHEMA")
    return tuple(word for word in words[:at] if word not in {APPROXIMATE, SKIP_SCAN}) + words[at:]


def _change_aliases(cluster: RedisNode, commands: list[list[bytes]], tally: Tally) -> bool:
    """Send commands whose first argument is an alias. Return whether all have succeeded."""
    replies = [(command[1], cluster.ask(command)[0]) for command in commands]
    refused = [(alias, reply) for alias, reply in replies if isinstance(reply, Exception)]
    for alias, reply in refused:
        tally.fail_in_part(b"the alias " + alias, f"{cluster.called} answered: {refusal_of(reply)}")
    return not refused


class Indexes:
    """Keeps the cluster's copies of the source's indexes up to date. Its other indexes are dropped on request."""

    def __init__(self, cluster: RedisNode, reporter: Reporter, *, prefix: bytes) -> None:
        self._cluster, self._prefix = cluster, prefix
        self._in_database = cache(cluster.in_database)
        self._extras = Extras(reporter)
        self._written: dict[Place, tuple[Index, Index | None]] = {}
        """For each copied index: its definition in the source, and the one that the cluster showed afterwards."""
        self._listed: set[Place] | None = None
        """The indexes that the source had at the last copy, or None if they could not be listed."""

    @property
    def count(self) -> int:
        return len(self._written)

    def copy(self, source: RedisNode, targets: Mapping[int, int] | None, tally: Tally) -> list[bytes]:
        """Create the indexes that differ, and drop those that the source no longer has. Return the names of both.

        `targets` maps databases of the source to databases of the cluster. Without it, all databases are copied and
        keep their numbers.
        """
        failed_count = tally.failed_count
        found = find_indexes(source, tally)
        targets = {number: number for number in found} if targets is None else targets
        names = {number: each for number, each in found.items() if number in targets}
        listed = {(targets[number], self._prefix + name) for number, each in names.items() for name in each}
        self._listed = listed if tally.failed_count == failed_count else None
        indexes = read_indexes(source, names, tally, prefix=self._prefix)
        self._extras.name_lost(source, names, tally, shown=shown_index)
        gone = [] if self._listed is None else sorted(self._written.keys() - listed)
        dropped = [place[1] for place in gone if self.drop(place, tally)]
        return [*dropped, *self._write({(targets[index.database], index.name): index for index in indexes}, tally)]

    def conflicts(self, source: RedisNode, targets: Mapping[int, int] | None) -> list[bytes]:
        """Return the names of the indexes that `copy` would replace with different ones."""
        tally = Tally("read")
        names = {
            number: each for number, each in find_indexes(source, tally).items() if number in (targets or [number])
        }
        ours = find_indexes(self._cluster, tally)
        found: list[bytes] = []
        for index in read_indexes(source, names, tally, prefix=self._prefix):
            number = targets[index.database] if targets else index.database
            if index.name in ours.get(number, ()):
                other = _read_back(self._in_database(number), index.name)
                found += [] if other and are_equivalent(other, index) else [index.name]
        return found

    def surplus(self, databases: Container[int], tally: Tally) -> list[Place]:
        """Return the indexes with the prefix that only the cluster had at the last copy, in some of its databases."""
        if self._listed is None:
            return []
        ours = find_indexes(self._cluster, tally)
        places = [(number, name) for number, names in ours.items() if number in databases for name in names]
        return [place for place in places if place[1].startswith(self._prefix) and place not in self._listed]

    def _write(self, indexes: Mapping[Place, Index], tally: Tally) -> Iterator[bytes]:
        wanted = {(number, alias) for (number, _), index in indexes.items() for alias in index.aliases}
        for place, index in indexes.items():
            tally.enter(index.database)
            cluster = self._in_database(place[0])
            written, present = self._written.get(place), _read_back(cluster, index.name)
            # A client of the cluster may have dropped or replaced it.
            if written == (index, present):
                continue
            # Only copied aliases are deleted. One that has moved to another index is updated with that index.
            copied = set(written[0].aliases) & set(present.aliases) if written and present else set()
            gone = [[b"FT.ALIASDEL", alias] for alias in sorted(copied) if (place[0], alias) not in wanted]
            if _change_aliases(cluster, gone, tally) and write_index(cluster, index, tally):
                self._written[place] = index, _read_back(cluster, index.name)
                yield index.name
        tally.enter(0)

    def drop(self, place: Place, tally: Tally) -> bool:
        """Drop an index of the cluster, and return whether that has changed anything."""
        cluster = self._in_database(place[0])
        if place[1] not in cluster.demand(b"FT._LIST"):
            # The name may be an alias by now, and FT.DROPINDEX would drop the index behind it.
            self._written.pop(place, None)
            return False
        (reply,) = cluster.ask([b"FT.DROPINDEX", place[1]])
        if isinstance(reply, Exception) and place[1] in cluster.demand(b"FT._LIST"):
            tally.fail(b"the deletion of " + shown_index(place[1]), f"{cluster.called} answered: {refusal_of(reply)}")
        else:
            self._written.pop(place, None)
        return not isinstance(reply, Exception)
