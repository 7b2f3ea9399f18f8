from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.cluster.members import APPLICATION_TEXT_LEN_MAX
from respkv.cluster.published import ID_DIGITS, decode_hints, encode_hints, encode_unreachable
from respkv.commands.keys.partition_walk import Walk
from respkv.engine.context import Request
from tests.support.harness import World

NODES = st.text("0123456789abcdef", min_size=40, max_size=40)


@pytest.mark.slow
@given(st.dictionaries(NODES, st.integers(1, 10**9), max_size=40))
def test_hints_can_be_decoded(counts: dict[str, int]) -> None:
    text = encode_hints(counts)
    assert len(text) <= APPLICATION_TEXT_LEN_MAX
    told = decode_hints(text)
    assert (
        told.items()
        <= {
            owner[:ID_DIGITS]: count for owner, count in sorted(counts.items(), key=lambda item: (item[1], item[0]))
        }.items()
    )
    if len(counts) <= 12:
        assert len(told) == len({owner[:ID_DIGITS] for owner in counts})


def test_malformed_hints_are_ignored() -> None:
    assert [decode_hints(text) for text in (None, 7, "", "x", "a:", "a:-1", "a:b,c:3,:")] == [
        {},
        {},
        {},
        {},
        {},
        {},
        {"c": 3},
    ]


@pytest.mark.slow
def test_replicas_that_lack_writes_are_not_asked_for_keys() -> None:
    world = World(3)
    context = world.processes[0].node.context
    walk = Walk(Request(context, [b"DBSIZE"], client=None, resp=2, quorum=None))
    ((_, lagging),) = walk.groups([0])[0]
    (holder,) = [process.node for process in world.processes[1:] if process.address.node != lagging]
    # Another node publishes that it holds hints for this one.
    holder.hints.replay_add(lagging, [b"a", b"b"], world.now)
    holder.handoff.usable = frozenset()
    holder.cron.due = world.now
    world.run(0.9)
    assert walk.groups([0])[0] == {(context.me, holder.me): [0]}


@given(st.lists(NODES, max_size=40, unique_by=lambda node: node[:ID_DIGITS]))
def test_unreachable_nodes_fit_into_gossip(nodes: list[str]) -> None:
    text = encode_unreachable(nodes)
    assert len(text) <= APPLICATION_TEXT_LEN_MAX
    if len(nodes) <= 28:
        assert set(filter(None, text.split(","))) == {node[:ID_DIGITS] for node in nodes}
