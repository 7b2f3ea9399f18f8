"""The addresses that only clients get: `cluster-announce-client-ipv4` and the directives beside it."""

import re

import pytest

from respkv.server.neighbours import Neighbours
from tests.support.machines import has_ipv6
from tests.upgrades.releases import RELEASE_0_10
from tools.cluster.harness import HOST, running_cluster, wait_until
from tools.cluster.wire import is_error, wire_to

ROUTES = """Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
eth0 00000000 010012AC 0003 0 0 0 00000000 0 0 0
eth0 000012AC 00000000 0001 0 0 0 0000FFFF 0 0 0
"""


def in_slots(wire):
    return {(host.decode(), port) for _, _, *nodes in wire.ask("CLUSTER", "SLOTS") for host, port, *_ in nodes}


def announce(node, **values):
    for name, value in values.items():
        assert node.ask("CONFIG", "SET", f"cluster-announce-client-{name}", value) == b"OK"


@pytest.mark.cluster
@pytest.mark.slow
def test_cluster_and_sentinel_clients_get_them_also_beside_the_last_release(tmp_path, release):
    with running_cluster(tmp_path, count=3, directives=["--replication-factor", "1"], start=False) as cluster:
        first, second, old = cluster.nodes
        old.entry = [*release(RELEASE_0_10), "server"]
        cluster.start()
        assert is_error(first.ask("CONFIG", "SET", "cluster-announce-client-ipv4", "example.org"))
        announce(first, ipv4="192.0.2.1", port=1)
        announce(second, ipv4="192.0.2.2", ipv6="2001:db8::2", port=2)
        outside = {("192.0.2.1", 1), ("192.0.2.2", 2), (HOST, old.port)}
        inside = {(HOST, node.port) for node in cluster.nodes}
        with first.connect() as wire, old.connect() as old_wire:
            wait_until("the slot map has them", lambda: in_slots(wire) == outside)
            listed = re.findall(r" ([\d.]+):(\d+)@", wire.ask("CLUSTER", "NODES").decode())
            assert {(host, int(port)) for host, port in listed} == outside
            named = [wire.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"db{number}") for number in range(16)]
            assert {(host.decode(), int(port)) for host, port in named} == outside
            assert wire.ask("CONFIG", "SET", "cluster-redirect", "yes") == b"OK"
            moved = {str(wire.ask("GET", number)).rpartition(" ")[2] for number in range(50)}
            assert moved == {"None", "192.0.2.2:2", f"{HOST}:{old.port}"}
            assert {(each["host"], each["port"]) for each in first.status()["nodes"]} == inside
            assert in_slots(old_wire) == inside
            announce(first, scope="external")
            assert in_slots(wire) == inside
            announce(first, scope="all", ipv4="", port=0)
        with second.connect() as wire:
            wait_until("they are withdrawn", lambda: in_slots(wire) == outside ^ {("192.0.2.1", 1), (HOST, first.port)})


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.skipif(not has_ipv6(), reason="this machine lacks ::1")
def test_each_version_of_ip_has_its_own(tmp_path):
    with running_cluster(tmp_path, count=1, directives=["--bind", HOST, "::1"]) as cluster:
        (node,) = cluster.nodes
        announce(node, ipv6="2001:db8::1")
        with node.connect() as wire, wire_to(node.port, host="::1") as wire_6:
            assert (in_slots(wire), in_slots(wire_6)) == ({(HOST, node.port)}, {("2001:db8::1", node.port)})


def test_clients_of_published_ports_are_no_neighbours(tmp_path):
    (tmp_path / "route").write_text(ROUTES)
    neighbours = Neighbours(tmp_path / "route")
    hosts = ["172.18.0.5", "127.0.0.1", "::1", "172.18.0.1", "172.18.0.2", "192.168.65.1", "2001:db8::1"]
    assert [host for host in hosts if neighbours.has(host, local_host="172.18.0.2")] == hosts[:3]
