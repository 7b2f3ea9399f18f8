from __future__ import annotations

import re
import socket
import stat
from pathlib import Path

import msgspec
import pytest

from respkv import formats
from respkv.cli.local_cluster import LocalCluster, directives_of, held_by_this_process, open_cluster
from respkv.cli.up import urls_for_clients
from respkv.client.connection import LOOPBACK
from respkv.config.conf_file import configure
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError, RefusedError
from respkv.placement.next_ring import first_ring, unfounded_ring
from respkv.placement.ring import Member
from respkv.storage.disk.files import DirectoryLock, write_atomic
from tests.upgrades import stored
from tests.upgrades.releases import FORMAT_1, FORMAT_2


def open_new(folder: Path, **directives: str) -> LocalCluster:
    given = {name.replace("_", "-"): [value] for name, value in directives.items()}
    return open_cluster(folder, node_count=3, first_port=7101, directives=given)


def test_all_ports_stay_and_new_nodes_get_their_own(tmp_path: Path) -> None:
    open_cluster(tmp_path, node_count=2, first_port=7001, directives={}, has_all_ports=True).write()
    grown = open_cluster(tmp_path, node_count=3, first_port=None, directives={})
    grown.write()
    ports = [[port.number for port in settings_of(node.conf_path).mode_ports().values()] for node in grown.nodes]
    assert ports == [[7101, 7201, 7301], [7102, 7202, 7302], [7103, 7203, 7303]]
    assert [
        line.split("  ")[1:2] + re.findall(r"\S+://\S+", line)
        for line in urls_for_clients(grown, [*grown.nodes], is_distributed=True)[1:]
    ] == [
        ["a single server", "redis://127.0.0.1:7101/1"],
        ["Sentinel", "redis-sentinel://127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203/1#db1"],
        ["Redis Cluster", "redis://127.0.0.1:7301"],
    ]
    with pytest.raises(ConfigurationError, match="--all-ports"):
        directives_of(["--shard-port", "7301"])


def settings_of(path: Path) -> Settings:
    return configure([str(path)], read=lambda name: [(name, Path(name).read_text())]).settings


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "data"
    folder.mkdir()
    return folder


def test_nodes_have_consecutive_ports_and_know_each_other(folder: Path) -> None:
    cluster = open_new(folder)
    cluster.write()
    for index, node in enumerate(cluster.nodes):
        settings = settings_of(node.conf_path)
        assert settings.port == 7101 + index
        assert settings.cluster_port == 17101 + index
        assert settings.dir == str(node.folder)
        assert [founder.port for founder in settings.founders()] == [7101, 7102, 7103]


def test_all_nodes_share_a_private_secret(folder: Path) -> None:
    cluster = open_new(folder)
    cluster.write()
    secret = settings_of(cluster.nodes[0].conf_path).cluster_secret
    assert len(secret) == 64
    cluster.write()
    for node in cluster.nodes:
        assert settings_of(node.conf_path).cluster_secret == secret
        assert stat.S_IMODE(node.conf_path.stat().st_mode) == 0o600


def test_the_folder_knows_its_nodes(folder: Path) -> None:
    open_new(folder).write()
    again = open_cluster(folder, node_count=None, first_port=None, directives={})
    assert ([node.port for node in again.nodes], again.new_nodes) == ([7101, 7102, 7103], ())

    with pytest.raises(RefusedError, match="holds a cluster from port 7101 on"):
        open_cluster(folder, node_count=None, first_port=7001, directives={})
    with pytest.raises(RefusedError, match="`respkv leave`"):
        open_cluster(folder, node_count=2, first_port=None, directives={})


def test_more_nodes_join_the_founders(folder: Path) -> None:
    open_new(folder, requirepass="a b").write()
    grown = open_cluster(folder, node_count=5, first_port=None, directives={})
    assert [node.folder.name for node in grown.new_nodes] == ["n4", "n5"]
    grown.write()
    again = open_cluster(folder, node_count=None, first_port=None, directives={})
    again.write()
    assert len(again.nodes) == 5
    for node in again.nodes:
        settings = settings_of(node.conf_path)
        assert ([founder.port for founder in settings.founders()], settings.requirepass) == ([7101, 7102, 7103], "a b")


def test_all_nodes_of_a_folder_of_format_1_are_founders(folder: Path) -> None:
    (folder / "cluster.json").write_text('{"nodes": 3, "port": 7101}\n')
    grown = open_cluster(folder, node_count=4, first_port=None, directives={})
    assert (grown.founders_count, [node.port for node in grown.new_nodes]) == (3, [7104])


def test_the_folder_names_its_format(folder: Path) -> None:
    open_new(folder).write()
    assert msgspec.json.decode((folder / "cluster.json").read_bytes())["format"] == formats.BASE


@pytest.mark.parametrize("rest", ['"nodes": 3, "port": 7101', '"nodes": [{"port": 7101}]'])
def test_a_folder_of_a_newer_format_is_refused(folder: Path, rest: str) -> None:
    (folder / "cluster.json").write_text(f'{{"format": 99, {rest}}}')
    with pytest.raises(
        ConfigurationError, match=f"cluster.json has format 99, and respkv .* reads formats up to {formats.NEWEST}"
    ):
        open_new(folder)


def test_the_replication_factor_cannot_change_before_format_1_is_migrated(folder: Path) -> None:
    open_new(folder, replication_factor="2").write()
    stored.extract(FORMAT_1, folder)
    before = (folder / "n1" / "respkv.conf").read_text()
    with pytest.raises(RefusedError, match=r"format 1 with replication-factor 2.*CONFIG SET replication-factor 1"):
        open_new(folder, replication_factor="1").write()
    assert (folder / "n1" / "respkv.conf").read_text() == before
    open_new(folder, replication_factor="2").write()

    stored.extract(FORMAT_2, folder)
    open_new(folder, replication_factor="1").write()
    assert settings_of(folder / "n1" / "respkv.conf").replication_factor == 1


def test_a_node_that_was_removed_from_the_ring_is_left_out(folder: Path) -> None:
    cluster = open_new(folder)
    members = [Member(str(number) * 40) for number in range(3)]
    ring = first_ring(members, ring_size=16)
    later = msgspec.structs.replace(first_ring(members[:2], ring_size=16), epoch=5, cluster=ring.cluster)
    assert cluster.removed_nodes() == []
    # The second node was down when the last one was removed.
    for node, member, known in zip(cluster.nodes, members, (later, ring, ring), strict=True):
        (node.folder / "state").mkdir(parents=True)
        write_atomic(node.folder / "state" / "node-id", member.node.encode())
        write_atomic(node.folder / "state" / "ring", known.encoded)
    assert cluster.removed_nodes() == [cluster.nodes[2]]
    # A node that waits to join belongs to no cluster yet.
    write_atomic(cluster.nodes[2].folder / "state" / "ring", unfounded_ring(members[2], ring_size=16).encoded)
    assert cluster.removed_nodes() == []


def test_directives_and_lines_of_the_user_are_kept(folder: Path) -> None:
    cluster = open_new(folder, maxmemory="100mb")
    cluster.write()
    conf = cluster.nodes[0].conf_path
    conf.write_text(conf.read_text() + "loglevel debug\n")
    open_new(folder, requirepass="a b").write()
    settings = settings_of(conf)
    assert (settings.maxmemory, settings.loglevel, settings.requirepass) == (100 * 2**20, "debug", "a b")
    assert open_new(folder).address_of(cluster.nodes[0]).password == "a b"


def test_a_deleted_first_node_gets_the_directives_of_the_others(folder: Path) -> None:
    """New nodes copied the file of the first one. So that one came back without the password."""
    cluster = open_new(folder, requirepass="a b")
    cluster.write()
    cluster.nodes[0].conf_path.unlink()
    open_new(folder).write()
    first, second = (settings_of(node.conf_path) for node in cluster.nodes[:2])
    assert (first.port, first.requirepass, first.cluster_secret) == (7101, "a b", second.cluster_secret)


def test_a_folder_can_be_moved(folder: Path) -> None:
    open_new(folder).write()
    moved = folder.rename(folder.with_name("moved"))
    cluster = open_new(moved)
    cluster.write()
    assert settings_of(cluster.nodes[0].conf_path).dir == str(moved / "n1")


def test_wrong_settings_are_refused_before_anything_is_written(folder: Path) -> None:
    with pytest.raises(ConfigurationError):
        open_new(folder, maxmemory="plenty").write()
    with pytest.raises(ConfigurationError):
        open_new(folder, read_quorum="5").write()
    assert list(folder.iterdir()) == []


def test_cluster_ports_must_be_valid_too(folder: Path) -> None:
    with pytest.raises(RefusedError, match="too high"):
        open_cluster(folder, node_count=5, first_port=55532, directives={})


def test_a_folder_has_one_supervisor_at_a_time(folder: Path) -> None:
    cluster = LocalCluster(folder, (), {}, 0)
    with held_by_this_process(cluster), pytest.raises(RefusedError, match="another"), held_by_this_process(cluster):
        pass
    with held_by_this_process(cluster):
        pass


def test_a_failed_start_leaves_no_folder_behind(folder: Path) -> None:
    cluster = open_cluster(folder / "new" / "data", node_count=1, first_port=None, directives={"maxmemory": ["plenty"]})
    with (
        pytest.raises(ConfigurationError),
        held_by_this_process(LocalCluster(cluster.folder, (), cluster.directives, 0)),
    ):
        cluster.write()
    assert list(folder.iterdir()) == []


def test_a_node_that_already_runs_is_named(folder: Path) -> None:
    cluster = open_new(folder)
    node = cluster.nodes[1]
    cluster.write()
    assert not node.is_running()
    lock = DirectoryLock(node.folder)
    try:
        assert node.is_running()
        # It has no id yet.
        with (
            pytest.raises(RefusedError, match=f"/n2  redis-cli -p {node.port} SHUTDOWN"),
            held_by_this_process(cluster),
        ):
            pass
    finally:
        lock.close()
    assert not node.is_running()


def test_a_port_in_use_is_named(folder: Path) -> None:
    with socket.socket() as listener:
        listener.bind((LOOPBACK, 0))
        listener.listen()
        port = listener.getsockname()[1]
        node = open_new(folder).nodes[0]
        cluster = LocalCluster(folder, (type(node)(port, node.folder),), {}, 1)
        with pytest.raises(RefusedError, match=f"port {port} is in use"), held_by_this_process(cluster):
            pass


def test_invalid_utf_8_in_a_configuration_is_kept(folder: Path) -> None:
    open_new(folder).write()
    path = open_new(folder).nodes[0].conf_path
    path.write_bytes(path.read_bytes() + b'requirepass "caf\xe9"\n')
    open_new(folder).write()
    assert b'requirepass "caf\xe9"\n' in path.read_bytes()


def test_a_damaged_configuration_is_refused(folder: Path) -> None:
    open_new(folder).write()
    open_new(folder).nodes[0].conf_path.write_bytes(bytes(range(128, 256)) * 3)
    with pytest.raises(ConfigurationError, match=r"n1/respkv\.conf, at line 1"):
        open_new(folder).write()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_configuration_with_a_byte_order_mark_is_read_as_the_server_does(tmp_path: Path, encoding: str) -> None:
    cluster = open_cluster(tmp_path, node_count=1, first_port=None, directives={"requirepass": ["hush"]})
    cluster.write()
    (node,) = cluster.nodes
    node.conf_path.write_text(node.conf_path.read_text(), encoding=encoding)
    open_cluster(tmp_path, node_count=None, first_port=None, directives={}).write()
    assert cluster.address_of(node).password == "hush"


def written(folder, **options):
    """Write the folder, and return the region and the gateway of each node."""
    cluster = open_cluster(folder, **{"node_count": None, "first_port": 7101, "directives": {}} | options)
    cluster.write()
    return [(each.region, each.cluster_gateway) for each in (settings_of(node.conf_path) for node in cluster.nodes)]


def test_the_folder_keeps_its_regions_and_can_get_more_of_them_and_more_nodes(folder):
    first = written(folder, region_count=2, round_trip_ms=200)
    eu, us = first[0], first[-1]
    assert (first, eu[0], us[0]) == ([eu] * 3 + [us] * 3, "eu", "us")
    assert written(folder) == first
    *grown, asia = written(folder, node_count=4, region_count=3)
    assert grown == [*first, eu, us, asia, asia, asia]
    assert len({gateway for _, gateway in (eu, us, asia)}) == 3
    cluster = open_cluster(folder, node_count=None, first_port=None, directives={})
    assert (cluster.round_trip_ms, cluster.founders_count) == (200, 6)
    assert msgspec.json.decode((folder / "cluster.json").read_bytes())["format"] == formats.REGIONS.format
    for fewer in ({"node_count": 3}, {"region_count": 2}):
        with pytest.raises(RefusedError, match="holds a cluster of 3 regions of 4 nodes"):
            written(folder, **fewer)


@pytest.mark.parametrize(("name", "regions"), [("", ["eu", "us"]), ("us", ["us", "eu"])])
def test_the_nodes_of_a_folder_without_regions_become_the_first_one(folder, name, regions):
    assert written(folder, node_count=1, directives={"region": [name]}) == [(name, "")]
    assert [region for region, _ in written(folder, region_count=2)] == regions


def test_options_that_do_not_fit_the_regions_are_refused(folder):
    with pytest.raises(RefusedError, match="--round-trip is the time between regions"):
        written(folder, round_trip_ms=10)
    with pytest.raises(ConfigurationError, match="--region is what `respkv up` sets"):
        written(folder, region_count=2, directives={"region": ["eu"]})
    with pytest.raises(RefusedError, match="120 nodes are too many"):
        written(folder, region_count=2, node_count=60)
    (folder / "cluster.json").write_text('{"nodes": 2, "port": 7101, "regions": ["eu", "../us"]}')
    with pytest.raises(RefusedError, match="is damaged"):
        written(folder)
