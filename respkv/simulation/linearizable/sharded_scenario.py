"""How a mixed or a linearizable seed gets shards. They are drawn last, so they change nothing about other seeds.

In a third of the linearizable seeds and a quarter of the mixed ones, database 0 has 1 to 16 shards. The usual workload
of a mixed seed then moves to other databases. Ledgers, documents, filters, indexes, the stock and the chains of backups
also use the shards.

In most mixed seeds with shards that also draw a change of kind, database 0 switches between available and linearizable,
and between numbers of shards. It then has only the keys that are written during the switches, half of them by a plain
`SET`. `tests/linearizable/test_shard_switches.py` does the same more densely, and with keys that only fallbacks hold.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from respkv import formats
from respkv.simulation.features import Feature
from respkv.simulation.scenario import Scenario

SHARD_COUNTS: Final = (1, 2, 2, 4, 4, 4, 8, 16)
SWITCHING_RATIO: Final = 0.6
"""The share of the seeds with shards and changes of kind in which database 0 is the one that changes."""
SINGLE_LEADER, CACHE = 1, 2


def mixed_with_shards(scenario: Scenario) -> Scenario:
    """If a mixed seed has drawn shards, give database 0 to them, and move the usual workload to other databases."""
    features, rng = scenario.features, random.Random(f"mixed shards {scenario.seed}")
    if Feature.SHARDS not in features:
        return scenario
    scenario = replace(
        scenario.configured({}, without={"cluster-enabled"}),
        shards=rng.choice(SHARD_COUNTS),
        databases=tuple(sorted({SINGLE_LEADER, *scenario.databases} - {0})),
        cache=None if scenario.cache is None else CACHE,
        # The clients of the shards take the place of the others.
        clients=scenario.clients // 2,
        newest_format=formats.NEWEST,
    )
    if Feature.KIND_CHANGE in features and rng.random() < SWITCHING_RATIO:
        if formats.SHARDS.is_in(scenario.first_format) and rng.random() < 0.5:
            scenario = scenario.configured({"db0-consistency": "linearizable"})
        return replace(scenario, emptied=0)
    if Feature.LINEARIZABLE in features:
        scenario = scenario.configured({f"db{scenario.emptied}-consistency": "linearizable"})
    return replace(scenario, linearizable=0, first_format=formats.NEWEST)


def linearizable_with_shards(scenario: Scenario, *, adds_node: bool) -> Scenario:
    """Put the workload of a linearizable seed into shards. A further node gives the shards different replicas."""
    rng = random.Random(f"linearizable shards {scenario.seed}")
    shards = rng.choice(SHARD_COUNTS)
    nodes = scenario.nodes + (adds_node and 1 < scenario.nodes < 5 and not scenario.moves and rng.random() < 0.5)
    scenario = replace(scenario.configured({}, without={"cluster-enabled"}), nodes=nodes, shards=shards, linearizable=0)
    scenario = replace(scenario, first_format=formats.NEWEST)
    is_steady = not (scenario.moves or scenario.factors or scenario.reaps or scenario.cuts_link)
    if is_steady and shards > 1 and nodes > scenario.quorums.n and rng.random() < 0.25:
        return replace(scenario, strands_shard=True, load_s=min(scenario.load_s, 2.0))
    return scenario
