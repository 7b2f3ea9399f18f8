"""What `respkv status` and the console make of 64 nodes in three zones."""

from __future__ import annotations

import weakref
from itertools import product

import pytest
from msgspec.structs import replace

from respkv.cli.console.events import Events
from respkv.cli.console.history import History, Reading
from respkv.cli.console.sampler import in_asking_order
from respkv.cli.console.verdict import judge
from respkv.cli.console.views import Picture
from respkv.cli.output import print_parts
from respkv.cli.status import table
from respkv.cli.status_warnings import warnings
from respkv.commands.cluster.reports import Cluster, Node, Problem, SetAside, Status

CLUSTER = Cluster(n=3, r=2, w=2, sloppy="yes", epoch=1, agreed="64/64")
NODES = [
    Node(id=f"n{each}", name=f"n{each}", host="h", port=each, cluster_port=each, state="up", zone="abc"[each // 22])
    for each in range(64)
]
ZONE_C = range(44, 64)
DOWN = {"state": "down"}
SLOW = {"unfit": True, "problem": Problem(kind="slow", text="it answers n0 late")}


def status_with(changes):
    return Status(CLUSTER, [replace(node, **changes.get(index, {})) for index, node in enumerate(NODES)])


@pytest.mark.slow
def test_unhealthy_nodes_come_first_in_a_large_table_only(capsys):
    def names(status):
        print_parts(table(status))
        return [line.split()[1] for line in capsys.readouterr().out.splitlines()[1:]]

    status = status_with({0: {"standing": "left", **DOWN}, 5: {"rebuilding": True}, 9: SLOW, 60: DOWN})
    shown = names(status)
    assert (shown[:4], shown[-1], len(set(shown))) == (["n60", "n9", "n5", "n1"], "n0", 64)
    assert names(Status(CLUSTER, status.nodes[:10])) == [node.name for node in NODES[:10]]


def test_a_lost_zone_is_named_and_a_suggested_command_has_all_names():
    status = status_with(dict.fromkeys([3, *ZONE_C], DOWN))
    assert warnings(status)[0].plain.startswith("[WARN] 21 nodes down (all of zone c, and n3): writes")
    waiting = Status(replace(CLUSTER, n=30, waits=True), status.nodes)
    assert warnings(waiting)[-1].plain.endswith("respkv leave n3 " + " ".join(f"n{each}" for each in ZONE_C))


def test_warnings_stay_few_and_short_if_every_node_has_every_problem():
    fields = {"behind": True, "refuses_writes": "full", "internal_error": "E", "memory_full": True, "unfinished": "tls"}
    changes = {
        each: {**SLOW, **fields, "set_aside": SetAside(bytes=1, is_redundant=each != 63), "certificate_left_s": 0}
        for each in range(64)
    }
    lines = [line.plain for line in warnings(status_with(changes))]
    assert len(lines) == 11
    assert not any("n20" in line for line in lines)
    assert lines[0].endswith("The same goes for 63 other nodes: n1, n2, n3, n4, n5 and 58 more")
    assert any("n63 lacks disk space" in line and "Do not delete it" in line for line in lines)


def test_what_happens_to_a_zone_is_one_event():
    events, whole = Events(), status_with({})
    deaf = Reading({f"respkv_node{each}": f"id=n{each},state=down" for each in ZONE_C}, {})
    cut = {node.id: Reading({}, {}) if node.zone == "c" else deaf for node in NODES}
    for status, readings in ((whole, {}), (status_with(dict.fromkeys(ZONE_C, DOWN)), {}), (whole, cut), (whole, cut)):
        events.compare(0, status, readings)
    assert [event.text for event in events.recent] == [
        "20 nodes are down: n44, n45, n46, n47, n48 and 15 more",
        "20 nodes are up: n44, n45, n46, n47, n48 and 15 more",
        "880 pairs of nodes cannot reach each other",
    ]


def test_the_headline_says_where_a_partition_is():
    def headline(ones, others):
        return judge(Picture(status_with({}), {}), [(f"n{a}", f"n{b}") for a, b in product(ones, others)]).headline

    assert "880 pairs of nodes cannot reach each other, all between zone c and other" in headline(range(44), ZONE_C)
    assert "all between zone a and zone c." in headline(range(22), ZONE_C)
    assert "all with n63." in headline(range(63), [63])
    assert "cannot reach each other. " in headline([0, 1], [2, 3])


def test_the_console_tries_answering_nodes_first_and_each_zone_in_turn():
    def first(answering):
        return [node.id for node in in_asking_order(NODES, answering=answering)[:3]]

    assert first({node.id for node in NODES}) == ["n0", "n22", "n44"]
    assert first({"n63"})[0] == "n63"


def test_the_history_keeps_latencies_but_no_earlier_readings():
    class Info(dict):
        """A plain dict has no weak references."""

    history, infos = History(), []
    for time in range(4):
        info = Info()
        infos.append(weakref.ref(info))
        history.add(time, {"x": Reading(info, {"reads": [(1000, time)]})}, hints=0)
    assert [each() is not None for each in infos] == [False, False, False, True]
    assert [history.latencies("reads", since=since) for since in (0, 2)] == [[(1000, 3)], [(1000, 1)]]
