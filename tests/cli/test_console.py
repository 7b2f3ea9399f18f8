"""What the console computes: predictions, figures over time, events, and metrics."""

from __future__ import annotations

import json
import random
import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from respkv.cli.console.events import EVENTS_MAX, Events
from respkv.cli.console.exposition import exposition
from respkv.cli.console.history import Errors, History, Reading, separated
from respkv.cli.console.slow_commands import ENTRIES_MAX, SlowCommand, SlowCommands
from respkv.cli.console.staleness import Delays, predict
from respkv.client.connection import pairs_of
from respkv.commands.cluster.reports import Archive, Cluster, Margin, Node, Status

DASHBOARD = Path(__file__).parents[2] / "conf" / "grafana.json"
HISTOGRAMS = ("reads", "writes", "replica_reads", "replica_writes", "network")


def reading(*, actor: str = "a", writes: int = 0, latencies: tuple[tuple[int, int], ...] = (), **info: str) -> Reading:
    fields = {"respkv_actor": actor, "respkv_writes": str(writes), **info}
    return Reading(fields, dict.fromkeys(HISTOGRAMS, latencies))


def test_a_read_is_stale_only_if_it_overtakes_the_write() -> None:
    """Half of all packets take 50 ms to the other node.

    Half of the reads ask that node alone, and begin 1 ms after the write.
    """
    delays = Delays(reads=[(200_000, 1)], writes=[(200_000, 1)], network=[(1000, 1), (100_000, 1)])
    costs = {(cost.r, cost.w): cost for cost in predict(delays, replicas=2, nodes=2, rng=random.Random(1))}
    assert costs[1, 1].stale_ratio == pytest.approx(0.25, abs=0.03)
    assert costs[1, 1].fresh_after_ms == 49
    assert [costs[1, w].write_ms for w in (1, 2)] == [costs[r, 1].read_ms for r in (1, 2)] == [(0, 0), (200, 200)]


@pytest.mark.parametrize("replicas", [1, 3, 5])
def test_reads_meet_the_write_if_r_and_w_overlap(replicas: int) -> None:
    trips = [(10**exponent, 1) for exponent in range(7)]
    costs = predict(Delays(trips, trips, trips), replicas=replicas, nodes=7, rng=random.Random(1), draws=1000)
    assert len(costs) == replicas**2
    assert all((cost.stale_ratio > 0) == (cost.r + cost.w <= replicas) for cost in costs)


def test_counters_become_rates_also_after_a_restart() -> None:
    history = History()
    history.add(10, {"x": reading(writes=100, latencies=((1000, 7),)), "y": reading(writes=50)}, hints=0)
    history.add(12, {"x": reading(writes=140, latencies=((1000, 7), (5000, 1)))}, hints=3)
    history.add(14, {"x": reading(actor="b", writes=6, latencies=((2000, 1),)), "y": reading(writes=90)}, hints=0)
    series = history.series()
    assert series["time"] == [12, 14]
    # What a node did while it did not answer belongs to no moment.
    assert series["writes"] == [20, 3]
    assert series["writes_p99_ms"] == [5, 2]
    assert series["hints"] == [3, 0]
    assert history.latencies("writes", since=12) == [(2000, 1)]


def test_ordinary_errors_clients_and_free_disk_are_figures():
    def node(wrong, other, *, free, actor="a"):
        errors = {"errorstat_WRONGTYPE": f"count={wrong}", "errorstat_ERR": f"count={other}"}
        fields = {"total_error_replies": str(wrong + other), "respkv_disk_free_bytes": free}
        return reading(actor=actor, connected_clients="3", **errors, **fields)

    history = History()
    history.add(10, {"x": node(100, 7, free="900"), "y": node(0, 0, free="500")}, hints=0)
    history.add(12, {"x": node(110, 9, free="900"), "y": node(4, 0, free="400")}, hints=0)
    history.add(14, {"x": node(2, 0, free="800", actor="b")}, hints=0)
    history.add(16, {}, hints=0)
    series = history.series()
    assert (series["errors"], series["refused"]) == ([8, 1, 0], [0, 0, 0])
    assert (series["clients"], series["free_disk_bytes"]) == ([6, 3, 0], [400, 800, None])
    assert history.errors() == [Errors("WRONGTYPE", 16, 14), Errors("ERR", 2, 12)]


def test_the_slowest_command_of_each_node_and_second_is_kept():
    def entry(time, microseconds, *words):
        return [0, time, microseconds, list(words), b"h:1", b"shop"]

    slow = SlowCommands()
    reply = [entry(5, 20_000, b"GET", b"a"), entry(5, 30_000, b"GET", b"\xff\x1b"), entry(5, 90_000, b"respkv", b"key")]
    for node, each in (("x", reply), ("x", reply[:1]), ("y", [entry(6, 10_000, b"DEL", b"k" * 500)])):
        slow.add(node, each)
    assert slow.newest() == [
        SlowCommand(6, "y", 10, f"DEL {'k' * 196} …", "shop h:1"),
        SlowCommand(5, "x", 30, r"GET \xff\x1b", "shop h:1"),
    ]
    slow.keep_only({"x"})
    assert [each.node for each in slow.newest()] == ["x"]
    slow.add("x", [entry(time, 10_000, b"PING") for time in range(100)])
    assert [each.time for each in slow.newest()] == list(range(99, 99 - ENTRIES_MAX, -1))


CLUSTER = Cluster(n=3, r=2, w=2, sloppy="yes", epoch=1, agreed="3/3")
X, Y, Z = (Node(id=name.lower(), name=name, host="h", port=1, cluster_port=2, state="up") for name in "XYZ")


def watcher():
    """Return a function that takes a sample, and returns the texts of its events."""
    events = Events()

    def sample(*nodes, cluster=CLUSTER, **readings):
        known = len(events.recent)
        events.compare(0, Status(cluster, list(nodes)) if nodes else None, readings)
        return [event.text for event in events.recent][known:]

    return sample


def test_changes_between_samples_are_events():
    sample = watcher()
    assert sample(X, Y, x=reading(), y=reading()) == []
    assert sample(X, replace(Y, state="suspect"), x=reading()) == []
    assert sample(X, Y, x=reading(), y=reading(actor="b")) == ["Y has restarted"]
    assert sample(X, replace(Y, state="down"), x=reading()) == ["Y is down"]
    assert sample(X, replace(Y, rebuilding=True), y=reading(actor="c")) == ["Y is up", "Y is rebuilding"]
    assert sample(replace(X, refuses_writes="full"), Y) == ["X stores no writes: full", "Y is rebuilt"]
    assert sample(X, Y, replace(Z, standing="joining")) == ["X stores writes again", "Z is joining"]
    assert sample(X, replace(Y, standing="left", state="down"), Z) == ["Y has left", "Z is a member"]
    assert (sample(), sample()) == (["No node answers"], [])
    assert sample(X, Z, cluster=replace(CLUSTER, r=1, epoch=2)) == [
        "The cluster answers again",
        "Y is no member any more",
        "The quorums are N=3 R=1 W=2 sloppy=yes",
        "The ring has epoch 2",
    ]


def test_a_cut_between_regions_is_one_event_and_is_not_healed_by_silence():
    sample, nodes = watcher(), (replace(X, region="eu"), replace(Y, region="eu"), replace(Z, region="us"))
    deaf = reading(respkv_node0="id=z,state=down")
    cut, whole = {"x": deaf, "y": deaf, "z": reading()}, dict.fromkeys("xyz", reading())
    assert [sample(*nodes, **each) for each in (cut, whole, cut)] == [[], [], []]
    assert sample(*nodes, **cut) == ["eu and us cannot reach each other"]
    assert sample(*nodes, x=deaf, y=deaf) == sample(*nodes, **cut) == []
    assert sample(*nodes, **whole) == ["eu and us reach each other again"]


def test_only_the_last_events_are_kept():
    events = Events()
    for time in range(2 * EVENTS_MAX):
        events.compare(time, Status(CLUSTER, [replace(X, state="down" if time % 2 else "up")]), {})
    assert [event.time for event in events.recent] == list(range(EVENTS_MAX, 2 * EVENTS_MAX))


def test_nodes_that_do_not_hear_each_other_are_found() -> None:
    x, y = (reading(respkv_node0=f"id={other},addr=h:1,state=suspect,phi=9.0,link=closed") for other in "yx")
    z = reading(
        respkv_node0="id=x,addr=h:1,state=up,phi=0.1,link=open",
        respkv_node1="id=dead,addr=h:1,state=down,phi=99,link=closed",
    )
    assert separated({"x": x, "y": y, "z": z}) == [("x", "y")]


def test_no_error_word_of_an_earlier_release_spoils_a_reading():
    words = (b"A\x0bused_memory_rss", b"B\x1crespkv_region_x", b"C\xc2\x85errorstat_", b"Shop:sold#out", b"D:id=,")
    reply = b"used_memory_rss:7\r\n" + b"".join(b"errorstat_%b:count=1\r\n" % word for word in words)
    odd, history = Reading(pairs_of(reply) | {"respkv_writes": "nan", "respkv_region_us": "?"}, {}), History()
    for now in (0, 2):
        history.add(now, {"x": odd}, hints=0)
    assert (history.series()["memory_bytes"], odd.errors().total()) == ([7], len(words))
    assert 'respkv_memory_bytes{node="h:1"} 7.0' in exposition([X], {"x": odd}).decode()


def test_of_two_nodes_at_one_address_only_the_one_that_answers_has_metrics():
    lines = exposition([X, Y, Z], {"y": reading()}).decode().splitlines()
    assert [line for line in lines if line.startswith(("respkv_up{", "respkv_node_info"))] == [
        'respkv_up{node="h:1"} 1.0',
        'respkv_node_info{name="Y",node="h:1"} 1.0',
    ]


def test_names_of_hosts_stay_text_in_labels() -> None:
    node = Node(id="x", name="x", host='"} 1\n\x1b[2J', port=1, cluster_port=0, state="up")
    families = text_string_to_metric_families(exposition([node], {"x": reading()}).decode())
    assert {sample.labels["node"] for family in families for sample in family.samples} == {r'"} 1\n\x1b[2J:1'}


def test_metrics_name_the_release_and_the_formats_of_each_node() -> None:
    known = {"x": {"release": "0.2.0", "newest_format": 3}, "y": {"release": "0.1.0", "newest_format": 2}, "z": {}}
    nodes = [
        Node(id=name, name=name, host=name, port=1, cluster_port=0, state="up", **more) for name, more in known.items()
    ]
    lines = exposition(nodes, {"x": reading(respkv_format="3"), "y": reading()}).decode().splitlines()
    assert [line for line in lines if line.startswith(("respkv_release", "respkv_format"))] == [
        'respkv_release_info{node="x:1",release="0.2.0"} 1.0',
        'respkv_release_info{node="y:1",release="0.1.0"} 1.0',
        'respkv_format_newest{node="x:1"} 3.0',
        'respkv_format_newest{node="y:1"} 2.0',
        'respkv_format{node="x:1"} 3.0',
        'respkv_format{node="y:1"} 2.0',
    ]


def test_an_archive_that_fails_shows_although_its_log_is_shipped() -> None:
    node = replace(X, archive=Archive(age_s=4, has_base=True, problem="AccessDenied"))
    lines = exposition([node], {"x": reading()}).decode().splitlines()
    assert [line for line in lines if line.startswith("respkv_archive")] == [
        'respkv_archive_age_seconds{node="h:1"} 4.0',
        'respkv_archive_failing{node="h:1"} 1.0',
    ]


def test_metrics_follow_the_conventions_and_the_dashboard_uses_them() -> None:
    nodes = [
        Node(id=name, name=name, host="h", port=port, cluster_port=0, state="up", hints_held_for=0)
        for name, port in (("x", 1), ("y", 2))
    ]
    fields = {"respkv_loop_lag_ms": "50", "respkv_region_us": "nodes=3,up=2,lag_ms=1500,hints=7"}
    fields |= {"respkv_write_refusals_oom": "4", "respkv_writes_disabled": "the disk is full"}
    fields |= {"tls_server_cert_serial": "0A", "tls_server_cert_expires_in_seconds": "0", "tls_ca_cert_serial": "none"}
    readings = {"x": reading(writes=5, latencies=((300, 2), (3_000_000, 1)), **fields)}
    readings["x"].latency["queued_db3"] = [(400_000, 7)]
    margins = [Margin(database=1, region=name, nodes=count, current_copies=2) for name, count in (("eu", 0), ("us", 1))]
    text = exposition(nodes, readings, margins=margins).decode()
    families = {family.name: family for family in text_string_to_metric_families(text)}
    values = {
        (sample.name, *sorted(sample.labels.values())): sample.value
        for family in families.values()
        for sample in family.samples
    }
    assert values["respkv_up", "h:1"] == 1
    assert values["respkv_up", "h:2"] == 0
    assert values["respkv_node_info", "h:2", "y"] == 1
    assert values["respkv_region_info", "default", "h:2"] == 1
    assert [values[f"respkv_region_{name}", "h:1", "us"] for name in ("lag_seconds", "nodes_up", "hints_held")] == [
        1.5,
        2,
        7,
    ]
    assert values["respkv_database_margin", "1"] == 0
    assert (values["respkv_write_refusals_total", "OOM", "h:1"], values["respkv_writes_disabled", "h:1"]) == (4, 1)
    assert [(labels, value) for (name, *labels), value in values.items() if "certificate" in name] == [
        (["h:1", "server"], 0)
    ]
    assert values["respkv_keys_written_total", "h:1"] == 5
    assert values["respkv_queue_wait_seconds_count", "3", "h:1"] == 7
    assert values["respkv_loop_lag_seconds", "h:1"] == 0.05
    assert [
        values["respkv_write_duration_seconds_bucket", bound, "h:1"] for bound in ("0.00025", "0.0005", "2.5", "+Inf")
    ] == [0, 2, 2, 3]
    assert all(family.documentation and family.type != "unknown" for family in families.values())
    assert not [name for name in families if re.search(r"_(ms|us|usec|kb|mb|percent)\b", name)]
    expressions = [
        target["expr"] for panel in json.loads(DASHBOARD.read_text())["panels"] for target in panel["targets"]
    ]
    used = {name for text in expressions for name in re.findall(r"respkv_\w+", text)}
    assert used <= {name for name, *_ in values}
