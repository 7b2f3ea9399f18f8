"""Ids of nodes, actors and clusters."""

from __future__ import annotations

import random
import re

NodeId = str
"""40 lowercase hexadecimal digits, as Redis Cluster shows them."""

is_node_id = re.compile(r"[0-9a-f]{40}").fullmatch

ACTOR_BYTES = 8
CLUSTER_BYTES = 16
LINEAGE_BYTES = 8
NO_NODE: NodeId = ""
NO_CLUSTER = bytes(CLUSTER_BYTES)
"""The id of the cluster of a node that belongs to none yet."""


def new_node_id(rng: random.Random) -> NodeId:
    """Return the id for an empty directory.

    A node that has lost its disk is another node, because it has forgotten its votes.
    """
    return rng.randbytes(20).hex()


def new_actor(rng: random.Random) -> bytes:
    """Return a new actor id. A node takes one at each start and after every loss of data.

    If a node that has lost data kept its old id, its new writes would be overwritten by its old ones (Riak's kv679).
    """
    return rng.randbytes(ACTOR_BYTES)


def lineage_of(cluster: bytes) -> bytes:
    """Return the end of a cluster id. `respkv adopt` keeps it, so a cluster and its copies have the same one."""
    return cluster[-LINEAGE_BYTES:]
