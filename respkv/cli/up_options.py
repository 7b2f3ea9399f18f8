"""Makes the directives among the options of `respkv up` take effect in a cluster that exists already, or refuses them.

`respkv up` writes them into the files of the nodes. That is enough for most. But the cluster keeps some directives
itself, and its files only count when it is created. Those need CONFIG SET, and a few cannot change at all.
"""

from __future__ import annotations

import time
from typing import Any, Final

import redis

from respkv.cli.local_cluster import LocalCluster, NodeFolder, check_conf, identity_of, read_text
from respkv.client.connection import connect
from respkv.config.conf_file import settings_in, with_directives
from respkv.config.conf_lines import FACTOR
from respkv.config.database_directives import AVAILABLE, CLUSTER_ENABLED, LINEARIZABLE, OF_DATABASES, SHARDS, Databases
from respkv.config.directives import ACCEPTED
from respkv.errors import RefusedError
from respkv.placement.ring import DEFAULT_REGION
from respkv.server.config_file import read_files
from respkv.storage.disk.files import replace_file

EDITS_S: Final = 2.0
"""How long the nodes may take to agree on the edits of their files, once they are up."""
RETRIES_S: Final = 20.0
"""How long a change is repeated that the cluster has postponed, for example while its nodes count their keys."""
POLL_S: Final = 0.05
CONSISTENCIES: Final = [each.name for each in Databases.consistency.each]
_OF_RING: Final = frozenset({CLUSTER_ENABLED, SHARDS, FACTOR, *OF_DATABASES})


def refuse_unchangeable(cluster: LocalCluster) -> None:
    """Raise `RefusedError` if an option differs from what the cluster was created with, and can never change."""
    saved = next(filter(None, map(identity_of, cluster.nodes)), None)
    if saved is None:
        return
    (its_id, ring), given = saved, cluster.directives
    fixed = {"ring-size": str(ring.size)}
    if not ring.is_distributed:
        fixed[CLUSTER_ENABLED] = "no"
    if ring.region_of(its_id) != DEFAULT_REGION:
        fixed["region"] = ring.region_of(its_id)
    for name in sorted(fixed.keys() & given.keys()):
        if check_conf("options", with_directives("", {name: given[name]})).show(name) != fixed[name]:
            raise RefusedError(
                f"{cluster.folder} holds a cluster with {name} {fixed[name]}, which cannot change; "
                f"leave out --{name}, or choose another --dir"
            )


def apply_options(cluster: LocalCluster, node: NodeFolder) -> None:
    """Send CONFIG SET to a running node for the options that the files have not put into force.

    If the cluster refuses one, restore the lines of the files, and raise `RefusedError`.
    """
    names = [name for name in cluster.directives if ACCEPTED[name].is_shared or name in _OF_RING]
    if not names:
        return
    settings = settings_in(str(node.conf_path), read=read_files)
    wanted = {name: settings.show(name) for name in names}
    with connect(cluster.address_of(node), timeout_s=RETRIES_S) as client:
        deadline = time.monotonic() + EDITS_S
        while (unmet := _unmet(client, node, wanted)).keys() - _OF_RING and time.monotonic() < deadline:
            time.sleep(POLL_S)
        # `cluster-enabled` cannot change together with other directives.
        for group in (unmet.keys() & {CLUSTER_ENABLED}, unmet.keys() - {CLUSTER_ENABLED}):
            if group and (reason := _set(client, {name: wanted[name] for name in sorted(group)})):
                _write_back(cluster, left := _unmet(client, node, wanted))
                options = " ".join(f"--{name} {wanted[name]}" for name in sorted(left))
                raise RefusedError(
                    f"the cluster in {cluster.folder} refuses {options}, and was stopped. To follow any advice, start "
                    f"it without that first. {reason}"
                )


def in_force(client: Any, node: NodeFolder, names: list[str]) -> dict[str, str]:
    """Return the values of some directives. If CONFIG is renamed or forbidden, the node's files have to tell them."""
    try:
        words = [word.decode() for word in client.execute_command("CONFIG", "GET", *names)]
    except redis.ResponseError:
        settings, saved = settings_in(str(node.conf_path), read=read_files), identity_of(node)
        found = {name: settings.show(name) for name in names}
        if saved is None:
            return found
        ring = saved[1]
        of_ring = {CLUSTER_ENABLED: "yes" if ring.is_distributed else "no", SHARDS: str(ring.db0_shards)}
        for database, name in enumerate(CONSISTENCIES):
            of_ring[name] = LINEARIZABLE if database in ring.linearizable else AVAILABLE
        return {name: of_ring.get(name, text) for name, text in found.items()}
    return dict(zip(words[::2], words[1::2], strict=True))


def _unmet(client: Any, node: NodeFolder, wanted: dict[str, str]) -> dict[str, str]:
    """Return the values in force that differ from the wanted ones."""
    return {name: text for name, text in in_force(client, node, list(wanted)).items() if text != wanted[name]}


def _set(client: Any, values: dict[str, str]) -> str:
    """Send CONFIG SET, and return why it was refused, or nothing."""
    deadline = time.monotonic() + RETRIES_S
    while True:
        try:
            client.execute_command("CONFIG", "SET", *[word for item in values.items() for word in item])
        except redis.ResponseError as error:
            if "try again" not in str(error) or time.monotonic() > deadline:
                return str(error)
        else:
            return ""
        time.sleep(POLL_S)


def _write_back(cluster: LocalCluster, values: dict[str, str]) -> None:
    """Replace refused lines, of which each later start would warn."""
    for node in cluster.nodes:
        text = with_directives(read_text(node.conf_path), {name: [value] for name, value in values.items()})
        replace_file(node.conf_path, text.encode("utf-8", "surrogateescape"))
