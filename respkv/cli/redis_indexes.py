"""Reads the definitions of the search indexes of a source, and creates them in the cluster.

Rule: An index that cannot be copied is named, and stops nothing else. No key depends on it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from respkv import formats
from respkv.cli.connection import pairs_of, refusal_of
from respkv.cli.index_words import are_equivalent, words_in
from respkv.cli.redis_node import RedisNode, is_unknown
from respkv.cli.tally import Tally
from respkv.databases import DATABASES
from respkv.datatypes.rdb.files import Index

_RIGHTS: Final = "The user needs +ft._list +ft.info"


def shown_index(name: bytes) -> bytes:
    return b"the search index " + name


def find_indexes(node: RedisNode, tally: Tally) -> dict[int, list[bytes]]:
    """Return the names of the indexes in each database that has some."""
    info = node.info()
    if "respkv_version" in info and not formats.SEARCH.is_in(int(info.get("respkv_format", formats.BASE))):
        return {}  # It has none, and SELECT could switch its format.
    found: dict[int, list[bytes]] = {}
    for number in range(DATABASES):
        names = _listed_in(node, number)
        if isinstance(names, Exception):
            if not is_unknown(names) and not _says_it_has_none(node):
                reason = f"{node.address} answered: {refusal_of(names)}. {_RIGHTS}"
                tally.fail_in_part(b"search indexes, if any", reason)
            break
        # Redis has indexes only in database 0, but lists them in all.
        if names and not (number and "respkv_version" not in info and sorted(names) == found.get(0)):
            found[number] = sorted(names)
    return found


def _listed_in(node: RedisNode, number: int) -> Any:
    """Return the reply to FT._LIST. A database that cannot be selected counts as empty."""
    if number == node.database:
        return node.ask([b"FT._LIST"])[0]
    selected, names, _ = node.ask([b"SELECT", number], [b"FT._LIST"], [b"SELECT", node.database], together=3)
    return [] if isinstance(selected, Exception) else names


def _says_it_has_none(node: RedisNode) -> bool:
    (info,) = node.ask([b"INFO", b"everything"])
    return isinstance(info, bytes) and pairs_of(info).get("search_number_of_indexes") == "0"


def read_indexes(node: RedisNode, names: Mapping[int, list[bytes]], tally: Tally, *, prefix: bytes) -> list[Index]:
    """Return the definitions of some indexes. Their names, and those of their keys, get a prefix."""
    indexes: list[Index] = []
    for number, listed in names.items():
        tally.enter(number)
        replies = node.in_database(number).ask(*[[b"FT.INFO", name] for name in listed])
        for name, reply in zip(listed, replies, strict=True):
            if isinstance(reply, Exception):
                tally.fail_in_part(shown_index(name), f"{node.address} answered: {refusal_of(reply)}")
                continue
            try:
                indexes.append(Index(prefix + name, words_in(reply, prefix=prefix), number))
            except ValueError as error:
                tally.fail_in_part(shown_index(name), str(error))
    tally.enter(0)
    return indexes


def write_index(cluster: RedisNode, index: Index, tally: Tally) -> bool:
    """Create an index in the selected database, in place of a different one. Return whether it is there."""
    creation = [b"FT.CREATE", index.name, *index.words]
    (reply,) = cluster.ask(creation)
    # The cluster has checked the words before it says this, so the index that is dropped will be replaced.
    if str(reply) == "Index already exists":
        others = read_indexes(cluster, {cluster.database: [index.name]}, Tally("read"), prefix=b"")
        if others and are_equivalent(others[0], index):
            return True
        reply = cluster.ask([b"FT.DROPINDEX", index.name], creation, together=2)[1]
    if isinstance(reply, Exception):
        tally.fail(shown_index(index.name), f"the cluster answered: {refusal_of(reply)}")
    return not isinstance(reply, Exception)


class Indexes:
    """The indexes that a source has had. Other indexes of the cluster are left alone."""

    def __init__(self, cluster: RedisNode, *, prefix: bytes) -> None:
        self._cluster, self._prefix = cluster, prefix
        self._written: dict[tuple[int, bytes], tuple[bytes, ...]] = {}
        """The words, by the database of the cluster and the name."""

    @property
    def count(self) -> int:
        return len(self._written)

    def copy(self, source: RedisNode, targets: Mapping[int, int] | None, tally: Tally) -> list[bytes]:
        """Create those that differ and drop those that are gone. Return the names of both.

        `targets` has, for each database of the source that is copied, the one that gets its indexes. Without it, all
        are copied and keep their numbers.
        """
        failed_count = tally.failed_count
        found = find_indexes(source, tally)
        targets = {number: number for number in found} if targets is None else targets
        names = {number: each for number, each in found.items() if number in targets}
        indexes = read_indexes(source, names, tally, prefix=self._prefix)
        theirs = {(targets[index.database], index.name): index for index in indexes}
        # An index that could not be read is not gone.
        gone = sorted(self._written.keys() - theirs.keys()) if tally.failed_count == failed_count else []
        if self._written:
            ours = find_indexes(self._cluster, tally)
            self._written = {place: each for place, each in self._written.items() if place[1] in ours.get(place[0], ())}
        dropped = [place[1] for place in gone if place in self._written and self._drop(place, tally)]
        return [*dropped, *self._write(theirs, tally)]

    def _write(self, indexes: Mapping[tuple[int, bytes], Index], tally: Tally) -> Iterator[bytes]:
        for place, index in indexes.items():
            tally.enter(index.database)
            is_new = self._written.get(place) != index.words
            if is_new and write_index(self._cluster.in_database(place[0]), index, tally):
                self._written[place] = index.words
                yield index.name
        tally.enter(0)

    def _drop(self, place: tuple[int, bytes], tally: Tally) -> bool:
        (reply,) = self._cluster.in_database(place[0]).ask([b"FT.DROPINDEX", place[1]])
        if isinstance(reply, Exception):
            tally.fail(b"the deletion of " + shown_index(place[1]), f"the cluster answered: {refusal_of(reply)}")
            return False
        del self._written[place]
        return True
