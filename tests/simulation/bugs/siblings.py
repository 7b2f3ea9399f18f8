"""Planted bugs in keys that keep concurrent values."""

from __future__ import annotations

import dataclasses
import hashlib

from respkv.keyspace.actor import LocalActor
from respkv.node.node import Node
from respkv.node.start_state import StartState
from respkv.simulation.scenario import SIBLINGS_PREFIXES
from respkv.versions import vectors
from tests.simulation.bug import SLOPPY, Patch, bug

SIBLINGS = {"conflict-resolution-prefix": SIBLINGS_PREFIXES}


@bug("actor reused", rare="outages")
def actor_reused() -> list[Patch]:
    """A node keeps its actor id although it lost its last writes: the oldest bug of Dynamo's kind."""
    begin = Node.__init__

    def reuse(self: Node, start: StartState) -> None:
        begin(self, dataclasses.replace(start, actor=hashlib.sha1(start.address.node.encode()).digest()[:8]))

    return [(Node, "__init__", reuse)]


@bug(
    "actor kept after a loss",
    faults=("cut", "kill"),
    directives={**SLOPPY, **SIBLINGS, "replication-factor": "1"},
    nodes=3,
    keys=5,
    fault_pause_s=0.4,
    clients=9,
    think_s=0.03,
)
def actor_kept() -> list[Patch]:
    """A node that gave up copies goes on with its old actor id."""
    return [(LocalActor, "renew_actor", lambda self: None)]


@bug("sibling dropped by a merge", faults=("cut", "stop"), directives={**SLOPPY, **SIBLINGS})
def sibling_dropped() -> list[Patch]:
    """A merge keeps only the newest of several concurrent values."""
    joined = vectors.merge_parts

    def newest(left: vectors.Dotted, right: vectors.Dotted) -> vectors.Dotted:
        whole = joined(left, right)
        return whole._replace(siblings=dict([max(whole.siblings.items())] if whole.siblings else []))

    return [(vectors, "merge_parts", newest)]


@bug("replaced value comes back", directives=SIBLINGS)
def replaced_comes_back() -> list[Patch]:
    """A merge keeps a value of one side although the other side has replaced it."""
    joined = vectors.merge_parts

    def everything(left: vectors.Dotted, right: vectors.Dotted) -> vectors.Dotted:
        return joined(left, right)._replace(siblings={**left.siblings, **right.siblings})

    return [(vectors, "merge_parts", everything)]


@bug("context ignored", directives=SIBLINGS)
def context_ignored() -> list[Patch]:
    """A write replaces all values that its coordinator holds, not only those that its client has seen."""
    replaced = LocalActor.replaced
    return [(LocalActor, "replaced", lambda self, key, plain, seen: replaced(self, key, plain, None))]
