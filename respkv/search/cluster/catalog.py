"""Creates, alters, finds and drops the definitions of indexes and their aliases, for all nodes. Pure."""

from __future__ import annotations

from collections.abc import Container, Mapping
from functools import partial

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.config import index_definitions, shared_config
from respkv.config.index_definitions import ALIASES_MAX, INDEXES_MAX, Entry, Words
from respkv.config.shared_config import SharedConfig
from respkv.errors import NAME_IS_ALIAS, ClientError, NoQuorumError, Outcome, as_text
from respkv.resp.writer import OK
from respkv.search.alterations import has_added, widened
from respkv.search.cluster.questions import Question, digest_of
from respkv.search.definitions import NAME_BYTES_MAX, Definition, parse_definition
from respkv.transport.steps import Steps

Place = tuple[int, bytes]
"""The database and the name of an index."""


class NoIndexError(ClientError):
    """The index does not exist. Client libraries look for different phrases, so the message has all of them."""

    def __init__(self, name: bytes) -> None:
        super().__init__(f"Unknown index name: no such index, '{as_text(name[:NAME_BYTES_MAX])}' not found")


class Catalog:
    """The definitions in the shared config."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self.defined: dict[Place, Words] = {}
        """The words with which FT.CREATE would make each index as it is now, after any FT.ALTER."""
        self.aliases: dict[Place, bytes] = {}
        """The name of the index of each alias."""
        self._sources: dict[Place, tuple[Words, list[Words]]] = {}
        """The words of the FT.CREATE and of the FT.ALTERs from which each entry of `defined` was made."""
        self._parsed: dict[Place, Definition] = {}

    def follow_config(self) -> bool:
        """Read the definitions from the shared config. Returns whether any has changed."""
        before, indexes = self.defined, self._local.cluster.config.indexes
        additions = indexes.additions()
        sources = {entry[:2]: (entry.words, additions.get(entry[:2], [])) for entry in indexes.defined()}
        self.defined = {
            place: before[place] if source == self._sources.get(place) else widened(place[1], *source)
            for place, source in sources.items()
        }
        self._sources, self.aliases = sources, indexes.aliases()
        self._parsed = {place: each for place, each in self._parsed.items() if each.words == self.defined.get(place)}
        return self.defined != before

    def create(self, place: Place, words: Words) -> Steps:
        """Define an index. Raises ClientError if it exists, or if there are too many."""
        yield from self._local.cluster.wait_for_cluster()
        if place in self.defined:
            raise ClientError("Index already exists")
        if place in self.aliases:
            raise ClientError(NAME_IS_ALIAS)
        if len(self.defined) >= INDEXES_MAX:
            raise ClientError(f"a cluster can have {INDEXES_MAX} indexes. Drop one first")
        return (yield from self._local.cluster.spread(partial(self._changed, {place: words})))

    def alter(self, place: Place, fields: Words) -> Steps:
        """Add fields to an index. Raises ClientError if a concurrent change on another node has prevailed."""
        (entry,) = [each for each in self.entries_in([place[0]]) if each.name == place[1]]
        reply = yield from self._local.cluster.spread(partial(self._changed, {place: entry.adding(fields)}))
        if reply == OK and not has_added(self.find(place), fields):
            raise ClientError("another client has changed the index at the same time, and the fields were not added")
        return reply

    def check_alias(self, place: Place) -> None:
        """Raise ClientError unless `set_alias` may use this name."""
        if place in self.defined:
            raise ClientError("Alias conflicts with an existing index name")
        if place not in self.aliases and len(self.aliases) >= ALIASES_MAX:
            raise ClientError(f"a cluster can have {ALIASES_MAX} aliases. Delete one first")

    def set_alias(self, place: Place, index: bytes) -> Steps:
        return self._local.cluster.spread(partial(self._changed, {place: index_definitions.alias_of(index)}))

    def aliases_of(self, place: Place) -> list[bytes]:
        return [name for (database, name), index in self.aliases.items() if (database, index) == place]

    def drop(self, places: list[Place]) -> Steps:
        """Delete aliases, or indexes with their aliases."""
        if not places:
            return OK
        return (yield from self._local.cluster.spread(partial(self._changed, dict.fromkeys(places, ()))))

    def entries_in(self, databases: Container[int]) -> list[Entry]:
        return [entry for entry in self._local.cluster.config.indexes.defined() if entry.database in databases]

    def check_cluster(self) -> None:
        """Raise NoQuorumError if this node cannot know which indexes exist."""
        if not (self._local.cluster.is_bootstrapped and self._local.cluster.config.settings):
            raise NoQuorumError(
                "this node belongs to no cluster yet (RESPKV STATUS says why)", outcome=Outcome.NOTHING_DONE
            )

    def find(self, place: Place) -> Definition:
        """Return the definition of an index, by its name or an alias. Raises ClientError if there is none."""
        self.check_cluster()
        place = place[0], self.aliases.get(place, place[1])
        words = self.defined.get(place)
        if words is None:
            raise NoIndexError(place[1])
        definition = self._parsed.get(place)
        if definition is None:
            definition = self._parsed[place] = parse_definition(place[1], words)
        return definition

    def check_unchanged(self, question: Question) -> None:
        """Raise ClientError if the index of a running query was dropped, replaced or altered."""
        words = self.defined.get((question.database, question.name))
        if words is None:
            raise NoIndexError(question.name)
        if digest_of(words) != question.digest:
            raise NoQuorumError(f"the definition of the index '{as_text(question.name)}' has changed. Try again")

    def _changed(self, changes: Mapping[Place, Words], config: SharedConfig) -> SharedConfig:
        stamp = self._local.cluster.new_stamp()
        # An alias may also have lost its index across a network cut. It must not return with a new index of that name.
        staying = {place for place in self.defined if changes.get(place) != ()}
        aliases = [entry for entry in config.indexes.entries if entry.aliased is not None]
        changes = {**{each[:2]: () for each in aliases if (each.database, each.aliased) not in staying}, **changes}
        entries = [Entry(database, name, stamp, words) for (database, name), words in changes.items()]
        indexes = index_definitions.changed(config.indexes, entries, is_known_to_all=self._do_all_agree())
        return shared_config.with_indexes(config, indexes)

    def _do_all_agree(self) -> bool:
        """Return whether all members and all live nodes have published the same config hash as this node."""
        cluster, value = self._local.cluster, self._local.membership.application_value
        own = value(cluster.me, published.CONFIG_HASH)
        return all(value(node, published.CONFIG_HASH) == own for node in cluster.members | self._local.live.usable())
