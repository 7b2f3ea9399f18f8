"""Routes: where requests go, and which nodes count."""

from __future__ import annotations

import dataclasses
import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.quorums import Quorums
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import Route, View
from respkv.ids import NodeId
from respkv.placement import next_ring
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import BOTH, Member
from tests.support.addresses import node_id_at

NODES = sorted(node_id_at("127.0.0.1", 17001 + number) for number in range(7))


def draw_view(draw: st.DrawFn, members: list[NodeId], me: NodeId) -> View:
    some = st.sets(st.sampled_from(members)).map(frozenset)
    return View(
        me=me,
        usable=draw(some) | {me},
        rebuilding=draw(some),
        stale=draw(some) - {me},
        sloppy=draw(st.booleans()),
    )


@st.composite
def tables(draw: st.DrawFn) -> tuple[RouteTable, View, Quorums]:
    members = NODES[: draw(st.integers(1, 7))]
    me = draw(st.sampled_from(members))
    view = draw_view(draw, members, me)
    n = draw(st.integers(1, 5))
    r, w = draw(st.integers(1, n)), draw(st.integers(1, n))
    quorum = Quorums(n, r, w, draw(st.integers(0, r)), draw(st.integers(0, w)))
    ring = first_ring([Member(node) for node in members], ring_size=64, replica_count=n)
    return RouteTable(ring, view=view, quorums=lambda size, _: quorum._replace(n=size).cut()), view, quorum


@given(tables())
def test_routes_keep_their_rules(drawn: tuple[RouteTable, View, Quorums]) -> None:
    table, view, quorum = drawn
    me = view.me
    members = len(table.ring.members)
    for partition, route in enumerate(table.routes[: table.ring.size]):
        preference = table.ring.preference_list(partition)
        primaries = set(preference[: min(quorum.n, members)])
        assert route.primary_set == primaries
        assert table.holds[partition] == (me in primaries)
        # Every live node gets each write once, as a primary or as a fallback.
        hint_holders = [peer for peer, _ in route.fallback_peers]
        sent = [*route.write_peers, *hint_holders]
        assert len(sent) == len(set(sent))
        assert me not in sent
        assert set(sent) <= view.usable
        assert primaries & view.usable <= set(sent) | {me}
        assert route.local_write or me not in primaries
        # Fallbacks are the first able nodes behind the primaries.
        able = [node for node in preference[len(primaries) :] if node in view.usable - view.rebuilding]
        fallbacks = {node for node in (*hint_holders, *((me,) if route.local_owners else ())) if node not in primaries}
        assert fallbacks == set(able[: len(fallbacks)])
        # One node keeps the hints of each owner that is away, if that is possible.
        owners = [owner for _, owners in route.fallback_peers for owner in owners] + list(route.local_owners)
        unreachable = primaries - view.usable
        assert len(owners) == len(set(owners))
        assert set(owners) <= unreachable
        fallbacks = (view.usable - view.rebuilding - primaries) if view.sloppy else frozenset()
        if primaries & view.usable or fallbacks:
            assert set(owners) == unreachable
        # Primaries with all their data count, and fallbacks while the quorum is sloppy.
        counting_primaries = {node for node in primaries & view.usable if node not in view.rebuilding}
        assert route.primaries_up == len(counting_primaries)
        assert route.counting & primaries == counting_primaries
        assert not (route.counting & view.rebuilding)
        assert route.counting <= set(sent) | ({me} if route.local_write else set())
        assert route.write_up == len(route.counting) <= len(primaries)
        if not view.sloppy:
            assert route.counting <= primaries
        # Reads ask the nodes that count. Those that lack hinted writes come last.
        assert set(route.read_peers) | ({me} if route.local_read else set()) == route.counting
        assert len(route.read_peers) == len(set(route.read_peers))
        assert route.local_read == (me in route.counting)
        spread = route.read_peers[: route.spread_count]
        assert set(spread) == counting_primaries - view.stale - {me}
        late = [node for node in route.read_peers if node in primaries and node in view.stale]
        assert list(route.read_peers[len(route.read_peers) - len(late) :]) == late
        if route.instant_read:
            assert me in counting_primaries
        # The leader is the first live primary, if possible one that has its data.
        up = [node for node in preference if node in view.usable]
        whole = [node for node in up if node in counting_primaries]
        assert table.first_live[partition] == next(
            iter(whole or [node for node in up if node in primaries] or up), None
        )


@st.composite
def views(draw: st.DrawFn) -> View:
    view = draw_view(draw, NODES, NODES[0])
    some = st.sets(st.sampled_from(NODES)).map(frozenset)
    forgotten = draw(some) - view.usable
    holders = draw(st.dictionaries(st.sampled_from(sorted(view.usable)), some, max_size=2))
    return dataclasses.replace(view, forgotten=forgotten, hint_holders=holders, sloppy=True)


def content(table: RouteTable) -> list[object]:
    """Return everything that a table says, without the order of equal nodes.

    Each route is named by its first partition.
    """
    first = {route: partition for partition, route in reversed(list(enumerate(table.routes)))}
    values = [[getattr(route, name) for name in Route.__slots__] for route in table.routes]
    told = [[frozenset(value) if isinstance(value, tuple) else value for value in each] for each in values]
    return [told, [first[route] for route in table.routes], table.first_live, table.places, table.holds]


FIELDS = ["usable", "rebuilding", "stale", "forgotten", "hint_holders"]


@pytest.mark.slow
@given(views(), st.lists(st.tuples(st.sampled_from(FIELDS), views()), min_size=1, max_size=4), st.booleans())
def test_a_table_that_keeps_former_routes_equals_a_new_one(
    view: View,
    changes: list[tuple[str, View]],
    moves: bool,  # noqa: FBT001 - hypothesis fills it in
) -> None:
    ring = first_ring([Member(node) for node in NODES], ring_size=64)
    former = None
    for name, other in [("usable", view), *changes]:
        changed = dataclasses.replace(view, **{name: getattr(other, name)})
        view = dataclasses.replace(changed, forgotten=changed.forgotten - changed.usable)
        drawn = [RouteTable(ring, view=view, quorums=quorums_of_three, former=each) for each in (former, None)]
        assert content(drawn[0]) == content(drawn[1])
        former = drawn[0]
        if moves:
            ring = (
                next_ring.at_stage(ring, ring.stage + 1)
                if ring.stage
                else next_ring.moving_to(ring, (*ring.sets[:32], *ring.sets[33:], ring.sets[32]))
            )


def quorums_of_three(size: int, _database: int | None) -> Quorums:
    return Quorums(size, min(size, 2), min(size, 2), 0, 0)


def test_partitions_with_the_same_replicas_share_a_route() -> None:
    ring = first_ring([Member(node) for node in NODES[:3]], ring_size=1024)
    table = RouteTable(
        ring, view=View(me=NODES[0], usable=frozenset(NODES[:3])), quorums=lambda *_: Quorums(3, 2, 2, 0, 0)
    )
    assert len(table.placed_routes) == 1


def test_fallbacks_that_rebuild_their_data_are_passed_over() -> None:
    ring = first_ring([Member(node) for node in NODES], ring_size=64)
    for unreachable, rebuilds in itertools.permutations(NODES[1:], 2):
        view = View(me=NODES[0], usable=frozenset(NODES) - {unreachable}, rebuilding=frozenset({rebuilds}))
        table = RouteTable(ring, view=view, quorums=lambda *_: Quorums(3, 2, 2, 0, 0))
        for partition, route in enumerate(table.routes[: table.ring.size]):
            able = [node for node in table.ring.preference_list(partition)[3:] if node not in {unreachable, rebuilds}]
            hint_holders = [peer for peer, _ in route.fallback_peers] + [view.me] * bool(route.local_owners)
            assert hint_holders == able[: len(hint_holders)]


def test_fallbacks_of_nodes_that_have_been_away_for_too_long_are_still_read() -> None:
    ring = first_ring([Member(node) for node in NODES[:5]], ring_size=64)
    for unreachable in itertools.combinations(NODES[1:5], 2):
        view = View(me=NODES[0], usable=frozenset(NODES[:5]) - set(unreachable), forgotten=frozenset(unreachable))
        table = RouteTable(ring, view=view, quorums=lambda *_: Quorums(3, 2, 2, 0, 0))
        for partition, route in enumerate(table.routes[: table.ring.size]):
            preference = table.ring.preference_list(partition)
            gone = len(route.primary_set & set(unreachable))
            assert route.write_up == 3 - gone
            assert not route.fallback_peers
            assert not route.local_owners
            readers = [*route.read_peers, *[view.me] * route.local_read]
            assert set(readers) == (route.primary_set - set(unreachable)) | set(
                [node for node in preference[3:] if node not in unreachable][:gone]
            )
            assert len(readers) == 3


def test_a_replica_that_the_next_ring_drops_keeps_the_hint_for_one_that_stays():
    """Otherwise its cleanup would leave a single copy of a write that two nodes have acknowledged."""
    away, me, other = NODES[:3]
    ring = first_ring([Member(node) for node in NODES[:3]], ring_size=64)
    ring = next_ring.at_stage(next_ring.moving_to(ring, [replicas[:2] for replicas in ring.sets]), BOTH)
    table = RouteTable(ring, view=View(me=me, usable=frozenset({me, other})), quorums=quorums_of_three)
    holders = {
        (placement.dropped, me if route.local_owners == (away,) else route.fallback_peers[0][0])
        for placement, route in zip(ring.placements[: ring.size], table.routes, strict=False)
    }
    assert holders == {((away,), me), ((me,), me), ((other,), other)}
