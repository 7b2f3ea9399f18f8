"""Reads the definitions of the search indexes of a source with their aliases, and creates them in the cluster.

Only definitions are copied. The cluster builds each index itself, from the keys that it receives.

Rule 1: An index that cannot be copied is reported, and the copy goes on. No key depends on it.
Rule 2: An index or an alias is dropped only when its replacement is known to work.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Container, Iterator, Mapping
from functools import cache
from typing import Any, Final

from respkv import formats
from respkv.client.connection import is_database_refused, pairs_of, refusal_of
from respkv.client.redis_node import RedisNode, is_unknown
from respkv.copying.export_target import INDEXES, Target
from respkv.copying.index_aliases import aliases_of
from respkv.copying.index_dialects import dialect_warning
from respkv.copying.index_extras import Extras, is_redis
from respkv.copying.index_words import are_equivalent, words_in
from respkv.copying.large_keys import is_not_offered
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally
from respkv.databases import DATABASES
from respkv.datatypes.rdb.files import Index
from respkv.errors import NAME_IS_ALIAS
from respkv.search.approximation import words_to_recreate
from respkv.search.arguments import quoted
from respkv.search.definitions import APPROXIMATE, EXACT, SKIP_SCAN

_PERMISSIONS: Final = "The user needs +ft._list +ft.info"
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
                reason = f"{node.address} answered: {refusal_of(names)}. {_PERMISSIONS}"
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

    A replaced index keeps its synonyms, and the aliases that the server lists. Returns whether the index is there with
    all its aliases.
    """
    if isinstance(cluster, Target) and INDEXES in cluster.lacks:
        tally.fail(shown_index(index.name), f"the target cannot hold {INDEXES}")
        return False
    creation, aliases = _creation_of(cluster, index), index.aliases
    (reply,) = cluster.ask(creation)
    if str(reply).removeprefix("ERR ") == f"Unknown argument {quoted(EXACT)}":
        # The node runs an earlier release, in which every index is exact.
        creation = [b"FT.CREATE", index.name, *index.words]
        (reply,) = cluster.ask(creation)
    if str(reply) == NAME_IS_ALIAS:
        reply = _refusal_of_trial(cluster, creation)
        reply = reply or cluster.ask([b"FT.ALIASDEL", index.name], creation, together=2)[1]
    elif _EXISTS.search(str(reply)):
        if (other := _read_back(cluster, index.name)) and _is_copy(other, of=index, on=cluster):
            reply, aliases = b"OK", tuple([alias for alias in aliases if alias not in other.aliases])
        else:
            # respkv validates the arguments before it looks at the name, and Redis afterwards.
            reply = None if _is_respkv(cluster) else _refusal_of_trial(cluster, creation)
            reply = reply or _replace(cluster, creation, other, tally)
            aliases = tuple(dict.fromkeys(aliases + (other.aliases if other else ())))
    if isinstance(reply, Exception):
        tally.fail(shown_index(index.name), f"{cluster.called} answered: {refusal_of(reply)}")
        return False
    return _change_aliases(cluster, [[b"FT.ALIASUPDATE", alias, index.name] for alias in aliases], tally)


def _is_respkv(cluster: RedisNode) -> bool:
    return not isinstance(cluster, Target) or cluster.is_respkv


def _is_copy(found: Index, *, of: Index, on: RedisNode) -> bool:
    """Return whether an index that a server has is what `write_index` would create there."""
    return are_equivalent(found, of if _is_respkv(on) else Index(of.name, _without_mark(of.words), of.database))


def _creation_of(cluster: RedisNode, index: Index) -> list[bytes]:
    words = words_to_recreate(index.name, index.words) if _is_respkv(cluster) else _without_mark(index.words)
    return [b"FT.CREATE", index.name, *words]


def _refusal_of_trial(cluster: RedisNode, creation: list[bytes]) -> Exception | None:
    """Create an index under a temporary name, and drop it again. Return the error, if there is one."""
    name = b"%b:respkv-trial:%b" % (creation[1], secrets.token_hex(4).encode())
    drop = [b"FT.DROPINDEX", name]
    (reply,) = cluster.ask(drop)
    if not is_not_offered(reply):  # Otherwise the temporary index would stay.
        reply, _ = cluster.ask([b"FT.CREATE", name, *creation[2:]], drop, together=2)
    return reply if isinstance(reply, Exception) else None


def _replace(cluster: RedisNode, creation: list[bytes], old: Index | None, tally: Tally) -> Any:
    """Drop an index, and return the reply to the creation of the new one. If that fails, the old one is put back."""
    name = creation[1]
    (synonyms,) = [[]] if _is_respkv(cluster) else cluster.ask([b"FT.SYNDUMP", name])
    dropped, reply = cluster.ask([b"FT.DROPINDEX", name], creation, together=2)
    if not isinstance(reply, Exception):
        _add_synonyms(cluster, name, synonyms, tally)
        return reply
    if isinstance(dropped, Exception):
        return dropped
    if old is None or isinstance(cluster.ask(_creation_of(cluster, old))[0], Exception):
        tally.fail(b"the former version of " + shown_index(name), "it was dropped, and could not be put back")
    else:
        _change_aliases(cluster, [[b"FT.ALIASUPDATE", alias, name] for alias in old.aliases], tally)
        _add_synonyms(cluster, name, synonyms, tally)
    return reply


def _add_synonyms(cluster: RedisNode, name: bytes, dump: Any, tally: Tally) -> None:
    """Give a new index the synonyms of the one that it replaces. `dump` is the reply of that one to FT.SYNDUMP."""
    pairs = zip(dump[::2], dump[1::2], strict=True) if isinstance(dump, list) else ()
    updates = [[b"FT.SYNUPDATE", name, group, term] for term, groups in pairs for group in groups]
    if refusals := [reply for reply in cluster.ask(*updates) if isinstance(reply, Exception)]:
        reason = f"{cluster.called} answered: {refusal_of(refusals[0])}"
        tally.fail_in_part(b"the synonyms of " + shown_index(name), reason)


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
        self._reporter, self._extras = reporter, Extras(reporter)
        self._has_compared_dialects = False
        self._aliases: set[Place] = set()
        """The aliases that the source had at the last copy."""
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
        wanted = {(targets[index.database], index.name): index for index in indexes}
        self._aliases = {(number, alias) for (number, _), index in wanted.items() for alias in index.aliases}
        # The second drop is for the indexes whose aliases have moved meanwhile.
        changed = [*self._drop_gone(tally), *self._write(wanted, tally), *self._drop_gone(tally)]
        if self._written and not self._has_compared_dialects:
            self._has_compared_dialects = True
            if warning := dialect_warning(source, self._cluster):
                self._reporter.complain(warning)
        return changed

    def _drop_gone(self, tally: Tally) -> list[bytes]:
        """Drop the copies of the indexes that the source no longer has, and return their names."""
        gone = [] if self._listed is None else sorted(self._written.keys() - self._listed)
        return [place[1] for place in gone if not self._serves_alias(place) and self.drop(place, tally)]

    def _serves_alias(self, place: Place) -> bool:
        """Return whether an alias of the source still points to this index, which then stays until the alias moves."""
        number, name = place
        questions = [[b"FT.INFO", alias] for each, alias in self._aliases if each == number and alias != name]
        replies = self._in_database(number).ask(*questions)
        return any(isinstance(reply, list) and reply[:2] == [b"index_name", name] for reply in replies)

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
                found += [] if other and _is_copy(other, of=index, on=self._cluster) else [index.name]
        return found

    def surplus(self, databases: Container[int], tally: Tally) -> list[Place]:
        """Return the indexes with the prefix that only the cluster had at the last copy, in some of its databases."""
        if self._listed is None or (isinstance(self._cluster, Target) and INDEXES in self._cluster.lacks):
            return []
        ours = find_indexes(self._cluster, tally)
        places = [(number, name) for number, names in ours.items() if number in databases for name in names]
        unlisted = [place for place in places if place[1].startswith(self._prefix) and place not in self._listed]
        return [place for place in unlisted if not self._serves_alias(place)]

    def _write(self, indexes: Mapping[Place, Index], tally: Tally) -> Iterator[bytes]:
        for place, index in indexes.items():
            tally.enter(index.database)
            cluster = self._in_database(place[0])
            written, present = self._written.get(place), _read_back(cluster, index.name)
            # A client of the cluster may have dropped or replaced it.
            if written == (index, present):
                continue
            # Only copied aliases are deleted. One that has moved to another index is updated with that index.
            copied = set(written[0].aliases) & set(present.aliases) if written and present else set()
            gone = [[b"FT.ALIASDEL", alias] for alias in sorted(copied) if (place[0], alias) not in self._aliases]
            if _change_aliases(cluster, gone, tally) and write_index(cluster, index, tally):
                self._written[place] = index, _read_back(cluster, index.name)
                if present and not _is_copy(present, of=index, on=cluster):
                    self._warn_of_aliases(cluster, index.name)
                yield index.name
        tally.enter(0)

    def _warn_of_aliases(self, cluster: RedisNode, name: bytes) -> None:
        if not _is_respkv(cluster) and aliases_of(cluster, [name]) is None:
            self._reporter.complain(
                f"warning: {shown_index(name).decode(errors='replace')} was replaced, and the target does not list "
                "aliases. If it had any that the cluster lacks, add them again with FT.ALIASADD"
            )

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
