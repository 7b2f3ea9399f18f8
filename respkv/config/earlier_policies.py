"""Finds the databases whose eviction policy was set under release 0.5.0 or earlier, and that have no limit. Pure.

Those releases promised that the `maxmemory` of a node evicts nothing from a database with a policy of its own. Such a
database keeps its keys until its policy or its limit is set again. It is recognised by its directives, which have no
stamps until then.

But the directives with which a cluster is founded have no stamps either, so the format has to tell how old the cluster
is. Later releases create clusters in a format with `formats.POOLED_POLICIES`. When an older cluster with such databases
switches to that format, it leaves a mark in the shared config.
"""

from __future__ import annotations

from typing import Final

from respkv import formats
from respkv.config import shared_config
from respkv.config.database_directives import Databases
from respkv.config.eviction import NO_EVICTION
from respkv.config.shared_config import SharedConfig

_MARK: Final = "has-earlier-policies"
"""The mark is stored among the directives, because all releases keep directives whose names they do not know."""


def spared_databases(config: SharedConfig, *, format_in_use: int) -> list[int]:
    """Return the databases that lose no keys to `maxmemory`, although their policy evicts."""
    if formats.POOLED_POLICIES.is_in(format_in_use) and _MARK not in config.settings:
        return []
    spared = []
    for database, (policy, limit) in enumerate(
        zip(Databases.maxmemory_policy.each, Databases.maxmemory.each, strict=True)
    ):
        policy_stamp, policy_text = shared_config.directive_in(config, policy.name)
        limit_stamp, limit_text = shared_config.directive_in(config, limit.name)
        if policy_text not in {"", NO_EVICTION} and limit_text in {"", "0"} and not (policy_stamp or limit_stamp):
            spared.append(database)
    return spared


def after_switch(config: SharedConfig, *, former_format: int, next_format: int) -> SharedConfig:
    """Return a config that spares the same databases in the next format."""
    if spared_databases(config, format_in_use=former_format) == spared_databases(config, format_in_use=next_format):
        return config
    return shared_config.edited(config, {_MARK: "yes"})


def warning_about(database: int) -> str:
    return (
        f"database {database} loses no keys to maxmemory, because it has no limit and its policy was set before "
        f"release 0.6.0. To let it evict, use CONFIG SET for db{database}-maxmemory or db{database}-maxmemory-policy. "
        "To keep its keys without this warning, set that policy to noeviction"
    )
