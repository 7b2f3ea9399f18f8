"""The keys among which a connection's commands take effect in order, and the ways that keep this order. Pure.

A *scope* is a single-leader database, or a hash tag of database 0. Commands on other keys keep their order only for
each key. Linearizable databases have their own, stricter rule (`Dispatcher.users_of`).

Rule 1: Commands of one scope overlap only if they go the same way: to the leader, as blind writes, or as plain GETs in
one batch. Otherwise the later one waits. Everything but a script waits for a script, and everything waits for a blind
write whose key this node has to load from disk.
Rule 2: A command that needs no leader goes there if earlier commands of its scope are pending there, so that it need
not wait. So does a pipelined read other than GET, and a pipelined GET or SET whose key has to be loaded. Otherwise a
pipeline of only GETs and SETs needs a leader only if it changes often between them (see `mixes`).
Rule 3: A run of GETs counts only while the replicas agree (`Reads._keep_order`).
Rule 4: A leader that holds a command holds those that follow it in its pipeline too (`leader.blocked`).
"""

from __future__ import annotations

from respkv.config.database_directives import BY_KEY, Databases
from respkv.config.settings import Settings
from respkv.databases import DATABASES, database_of, scope_of


class Scopes:
    """Applies `dbN-pipeline-order`."""

    def __init__(self) -> None:
        self._unordered: frozenset[int] = frozenset()

    def apply_settings(self, settings: Settings) -> None:
        self._unordered = frozenset(
            [each for each in range(DATABASES) if settings.of_database(Databases.pipeline_order, each) == BY_KEY]
        )

    def of(self, key: bytes) -> bytes:
        """Return the scope of a stored key, or nothing."""
        return b"" if self._unordered and database_of(key) in self._unordered else scope_of(key)
