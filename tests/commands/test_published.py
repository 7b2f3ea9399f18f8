from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from respkv.cluster.members import APPLICATION_TEXT_LEN_MAX
from respkv.cluster.published import ID_DIGITS, decode_hints, encode_away, encode_hints
from respkv.commands.partition_walk import best_replicas
from tests.commands.harness import World

NODES = st.text("0123456789abcdef", min_size=40, max_size=40)


@given(st.dictionaries(NODES, st.integers(1, 10**9), max_size=40))
def test_hints_can_be_decoded(counts: dict[str, int]) -> None:
    text = encode_hints(counts)
    assert len(text) <= APPLICATION_TEXT_LEN_MAX
    told = decode_hints(text)
    assert (
        told.items() <= {owner[:ID_DIGITS]: count for owner, count in sorted(counts.items(), key=lambda item: (item[1], item[0]))}.items()
    )
    if len(counts) <= 12:
        assert len(told) == len({owner[:ID_DIGITS] for owner in counts})


def test_malformed_hints_are_ignored() -> None:
    assert [decode_hints(text) for text in (None, 7, "", "x", "a:", "a:-1", "a:b,c:3,:")] == [{}, {}, {}, {}, {}, {}, {"c": 3}]


def test_replicas_that_lack_writes_are_not_asked_for_keys() -> None:
    world = World(3)
    context = world.processes[0].node.context
    first = best_replicas(context)
    assert set(first) == {address.node for address in world.addresses}
    lagging = world.addresses[1].node
    # Another node publishes that it holds hints for this one.
    world.processes[2].node.hints.replay_add(lagging, [b"a", b"b"], world.now)
    world.processes[2].node.handoff.usable = frozenset()
    world.processes[2].node.pulse.due = world.now
    world.run(0.9)
    assert lagging not in best_replicas(context)


@given(st.lists(NODES, max_size=40, unique_by=lambda node: node[:ID_DIGITS]))
def test_unreachable_nodes_fit_into_gossip(nodes: list[str]) -> None:
    text = encode_away(nodes)
    assert len(text) <= APPLICATION_TEXT_LEN_MAX
    if len(nodes) <= 28:
        assert set(filter(None, text.split(","))) == {node[:ID_DIGITS] for node in nodes}
