"""Handles what `CLIENT TRACKING` does not report: functions, indexes, and databases that are empty in the source.

The follower learns only of changed keys. `Rest` copies the other definitions itself, and looks for data that only the
cluster has.

Rule: What only the cluster has may be left from a trial, or may belong to another program. It is deleted with
`--replace-all`. Otherwise it is reported, and the two sides are not equal.
"""

from __future__ import annotations

import sys
from collections.abc import Container
from typing import Final

from respkv.client.connection import refusal_of
from respkv.client.redis_node import RedisNode
from respkv.config.quoting import printable
from respkv.copying.change_streams import scan_without_streams
from respkv.copying.follow.follower import Follower, Plan
from respkv.copying.redis_databases import databases_with_keys
from respkv.copying.redis_indexes import Indexes, shown_index
from respkv.copying.redis_libraries import Libraries
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally, show_keys
from respkv.errors import RefusedError

_ONLY_KEYS: Final = (
    "if a trial has left them, run FLUSHDB there or pass --replace-all. "
    "If they belong to another program, name the source's database {}, and use --into"
)
_ONLY_DEFINITION: Final = "delete it there or pass --replace-all. To keep it, compare only keys with --match '*'"


class Rest:
    """All that the follower's backlogs do not cover."""

    def __init__(self, follower: Follower, cluster: RedisNode, plan: Plan, reporter: Reporter) -> None:
        self._follower, self._cluster, self._plan = follower, cluster, plan
        self._reporter = reporter
        # Libraries belong to all databases, but the user may be limited to the one that is written to.
        self._libraries = Libraries(cluster.in_database(plan.into) if plan.into else cluster, reporter)
        self._indexes = Indexes(cluster, reporter, prefix=plan.selection.prefix)
        self._owns_libraries = plan.is_whole_server and plan.selection.is_everything
        """Libraries belong to no database and get no prefix, so other programs may have their own."""

    @property
    def uncompared(self) -> str:
        """A line about what "equal" does not cover, or an empty string."""
        if not self._plan.has_definitions:
            return "functions and search indexes were not compared, because of --match"
        if self._libraries.surplus and not self._owns_libraries:
            names = ", ".join(map(printable, self._libraries.surplus))
            return (
                f"only a part of {self._cluster.called} was followed, so it keeps its own function libraries: {names}"
            )
        return ""

    def refuse_conflicts(self) -> None:
        """Raise RefusedError if a copy would overwrite a function library or an index that differs."""
        if self._plan.may_replace or not self._plan.has_definitions:
            return
        nodes = self._follower.source.nodes
        names = [*map(_shown_library, self._libraries.conflicts(nodes))]
        names += map(shown_index, self._indexes.conflicts(nodes[0], self._follower.targets()))
        if names:
            raise RefusedError(
                f"nothing was written, because {self._cluster.called} has its own version of "
                f"{show_keys(names, len(names))}. With --replace, it gets that of the source"
            )

    def copy_definitions(self, tally: Tally) -> list[bytes]:
        """Make functions and indexes equal, and return those that were not."""
        if not self._plan.has_definitions:
            return []
        nodes = self._follower.source.nodes
        libraries = self._libraries.copy(
            nodes, tally, may_delete=lambda name: self._owns_libraries and self._may_delete(_shown_library(name), tally)
        )
        indexes = self._indexes.copy(nodes[0], self._follower.targets(), tally)
        for number, name in self._indexes.surplus(self._databases(), tally):
            shown = shown_index(name) + (b" in database %d" % number if number else b"")
            if self._may_delete(shown, tally) and self._indexes.drop((number, name), tally):
                indexes.append(name)
        return [*map(_shown_library, libraries), *map(shown_index, indexes)]

    def _may_delete(self, shown: bytes, tally: Tally) -> bool:
        if self._plan.may_replace_all:
            self._reporter.say(f"deleting {printable(shown)}, which only {self._cluster.called} has")
        else:
            tally.fail_as_surplus(shown, _ONLY_DEFINITION, side=self._cluster.called)
        return self._plan.may_replace_all

    def _databases(self) -> Container[int]:
        """Return the databases of the cluster that have to become equal."""
        return range(sys.maxsize) if self._plan.is_whole_server else [self._plan.into or 0]

    def check_databases(self, tally: Tally) -> None:
        """Report or empty the databases that have keys in the cluster, but have never had any in the source."""
        if self._plan.database is not None:
            return
        numbers = databases_with_keys(self._cluster) if self._plan.into is None else [self._plan.into]
        if numbers is None:
            reason = f"the user of {self._cluster.called} needs +select +dbsize and all databases to compare them"
            tally.fail(b"empty databases, if any", reason)
        followed = {mirror.target.database for mirror in self._follower.mirrors.values()}
        for number in numbers or ():
            if number in self._databases() and number not in followed:
                self._check_database(number, tally)

    def _check_database(self, number: int, tally: Tally) -> None:
        database, shown = self._cluster.in_database(number), b"the keys of database %d" % number
        batches = filter(None, scan_without_streams(database, self._plan.selection.pattern_in_cluster))
        deleted_count = 0
        for names in batches:
            if not self._plan.may_replace_all:
                advice = _ONLY_KEYS.format("with --database" if self._plan.is_export else "in the URL")
                tally.fail_as_surplus(shown, advice, side=self._cluster.called)
                return
            (reply,) = database.ask([b"DEL", *names])
            database.check_serving()
            if isinstance(reply, Exception):
                tally.fail(b"the deletion of " + shown, f"{self._cluster.called} answered: {refusal_of(reply)}")
                return
            deleted_count += reply
        if deleted_count:
            self._reporter.say(
                f"deleted {deleted_count} keys in database {number} of {self._cluster.called}, "
                "which is empty in the source"
            )


def _shown_library(name: bytes) -> bytes:
    return b"the function library " + name
