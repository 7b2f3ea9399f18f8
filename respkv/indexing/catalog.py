"""Creates, finds and drops the definitions of indexes, for all nodes. Pure."""

from __future__ import annotations

from collections.abc import Container, Mapping
from functools import partial

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.config import index_definitions, shared_config
from respkv.config.index_definitions import INDEXES_MAX, Entry, Words
from respkv.config.shared_config import SharedConfig
from respkv.errors import ClientError, NoQuorumError, as_text
from respkv.resp.writer import OK
from respkv.search.definitions import Definition, parse_definition
from respkv.transport.steps import Steps

Place = tuple[int, bytes]
"""The database and the name of an index."""


class NoIndexError(ClientError):
    """The index does not exist. Client libraries look for different phrases, so the message has all of them."""

    def __init__(self, name: bytes) -> None:
        super().__init__(f"Unknown index name: no such index, '{as_text(name)}' not found")


class Catalog:
    """The definitions in the shared config."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self.defined: dict[Place, Words] = {}
        self._parsed: dict[Place, Definition] = {}

    def follow_config(self) -> bool:
        """Read the definitions from the shared config. Returns whether any has changed."""
        before, entries = self.defined, self._local.cluster.config.indexes.defined()
        self.defined = {(entry.database, entry.name): entry.words for entry in entries}
        self._parsed = {place: each for place, each in self._parsed.items() if each.words == self.defined.get(place)}
        return self.defined != before

    def create(self, place: Place, words: Words) -> Steps:
        """Define an index. Raises ClientError if it exists, or if there are too many."""
        yield from self._local.cluster.wait_for_cluster()
        if place in self.defined:
            raise ClientError("Index already exists")
        if len(self.defined) >= INDEXES_MAX:
            raise ClientError(f"a cluster can have {INDEXES_MAX} indexes. Drop one first")
        return (yield from self._local.cluster.spread(partial(self._changed, {place: words})))

    def drop(self, places: list[Place]) -> Steps:
        if not places:
            return OK
        return (yield from self._local.cluster.spread(partial(self._changed, dict.fromkeys(places, ()))))

    def entries_in(self, databases: Container[int]) -> list[Entry]:
        return [entry for entry in self._local.cluster.config.indexes.defined() if entry.database in databases]

    def check_cluster(self) -> None:
        """Raise NoQuorumError if this node cannot know which indexes exist."""
        if not (self._local.cluster.is_founded and self._local.cluster.config.settings):
            raise NoQuorumError("this node belongs to no cluster yet (RESPKV STATUS says why); nothing was done")

    def find(self, place: Place) -> Definition:
        """Return the definition of an index. Raises ClientError if there is none."""
        self.check_cluster()
        words = self.defined.get(place)
        if words is None:
            raise NoIndexError(place[1])
        definition = self._parsed.get(place)
        if definition is None:
            definition = self._parsed[place] = parse_definition(place[1], words)
        return definition

    def _changed(self, changes: Mapping[Place, Words], config: SharedConfig) -> SharedConfig:
        stamp = self._local.cluster.clock.next()
        entries = [Entry(database, name, stamp, words) for (database, name), words in changes.items()]
        indexes = index_definitions.changed(config.indexes, entries, is_known_to_all=self._do_all_agree())
        return shared_config.with_indexes(config, indexes)

    def _do_all_agree(self) -> bool:
        """Return whether all members and all live nodes have published the same config hash as this node."""
        cluster, value = self._local.cluster, self._local.membership.application_value
        own = value(cluster.me, published.CONFIG_HASH)
        return all(value(node, published.CONFIG_HASH) == own for node in cluster.members | self._local.live.usable())
