"""The directives `dbN-NAME`, which set NAME for database N in the whole cluster.

As in `directives`, the string below each one is its documentation. `Settings.of_database` returns their values.
"""

from __future__ import annotations

from typing import Any

from respkv.config.directive import DatabaseDirective, PerDatabase, Quorum


class Databases:
    """Databases.

    Write the number of a database in the place of N, as in `db2-write-quorum all`. These directives belong to the
    cluster. They are unset by default, and "" unsets them again.
    """

    read_quorum = PerDatabase(Quorum(""))
    """R for the keys of this database, instead of read-quorum."""
    write_quorum = PerDatabase(Quorum(""))
    """W for the keys of this database, instead of write-quorum."""


PER_DATABASE: tuple[PerDatabase[Any], ...] = tuple(
    each for each in vars(Databases).values() if isinstance(each, PerDatabase)
)
OF_DATABASES: dict[str, DatabaseDirective[Any]] = {each.name: each for family in PER_DATABASE for each in family.each}
"""Each of them under its name. The shared config has only those that are set."""
