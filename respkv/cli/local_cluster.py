"""The folder of a local cluster.

DIR/cluster.json        its format, the number of nodes, how many of them founded the cluster, and the first port;
                        with regions, also that of each node, and the round trip between them
DIR/cut-us              cuts a region off, as long as it exists
DIR/n1/respkv.conf      the configuration of a node; `respkv up` changes only its own lines
DIR/n1/respkv.log       the output of a node
DIR/n1/start            asks `respkv up` to start a node again; `respkv console` creates it
"""

from __future__ import annotations

import fcntl
import os
import secrets
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
from msgspec import UNSET, UnsetType

from respkv import formats
from respkv.cli.slow_link import SlowLink
from respkv.client.connection import LOOPBACK, Address
from respkv.cluster.state import NODE_FILE, RING_FILE
from respkv.config.archive_url import absolute_url
from respkv.config.conf_file import configure, option_lines, with_directives
from respkv.config.directives import lookup
from respkv.config.founders import CLUSTER_PORT_OFFSET, PORT_MAX, MemberAddress, region_problem
from respkv.config.ports import SENTINEL, SHARD, STANDALONE
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError, DamageError, RefusedError
from respkv.placement.decoding import decode_ring
from respkv.placement.ring import Ring
from respkv.server.config_file import ConfigFile, read_files
from respkv.server.migration.steps import awaits_migration
from respkv.storage.disk.files import LOCK_NAME, read_checked, replace_file
from respkv.storage.disk.format_file import refuse_newer_format

NODE_COUNT = 5
REGION_NODE_COUNT = 3
REGION_NAMES = ("eu", "us", "asia", "africa", "oceania")
ROUND_TRIP_MS = 80
NODES_MAX = 100
FIRST_PORT = 7001
MODE_PORT_OFFSETS = {STANDALONE: 100, SENTINEL: 200, SHARD: 300}
"""How far the ports of `--all-ports` are above that of their node. NODES_MAX nodes fit between them."""
SECRET_BYTES = 32
ABOUT_NAME = "cluster.json"
CONF_HEADING = (
    "# A node of a local cluster. `respkv up` keeps the lines below up to date; lines that you add stay.\n"
    "# conf/respkv.conf explains every directive.\n"
)
OWNED = frozenset(
    {
        "port",
        "cluster-port",
        "dir",
        "cluster-nodes",
        "cluster-secret",
        "cluster-announce-ip",
        "cluster-announce-port",
        "cluster-announce-bus-port",
        "logfile",
        "daemonize",
        *(f"{prefix}{kind}-port" for kind in MODE_PORT_OFFSETS for prefix in ("", "cluster-announce-")),
    }
)
"""`respkv up` sets these directives itself, because they differ between nodes or hold the cluster together."""


@dataclass(frozen=True, slots=True)
class NodeFolder:
    """One node: its port and files."""

    port: int
    folder: Path
    region: str = ""
    """Empty if the cluster has only one."""

    @property
    def name(self) -> str:
        """The name that `respkv status` and the logs use. Until a node has started and chosen its id, its folder."""
        with suppress(DamageError):
            if its_id := read_checked(self.folder / "state" / NODE_FILE):
                return its_id[:8].decode("ascii", "replace")
        return str(self.folder)

    @property
    def cluster_port(self) -> int:
        return self.port + CLUSTER_PORT_OFFSET

    @property
    def conf_path(self) -> Path:
        return self.folder / "respkv.conf"

    @property
    def start_path(self) -> Path:
        """The file that asks `respkv up` to start the node again."""
        return self.folder / "start"

    def is_running(self) -> bool:
        """Return whether any process holds the lock of the node's folder."""
        return is_locked(self.folder / LOCK_NAME)

    @property
    def log_path(self) -> Path:
        return self.folder / "respkv.log"


@dataclass(frozen=True, slots=True)
class LocalCluster:
    """A folder and its nodes."""

    folder: Path
    nodes: tuple[NodeFolder, ...]
    directives: Mapping[str, Sequence[str]]
    founders_count: int
    """How many nodes the cluster began with. The others join it, because their `cluster-nodes` only names these."""
    new_nodes: tuple[NodeFolder, ...] = ()
    """The nodes that join now."""
    round_trip_ms: int = 0
    has_all_ports: bool = False

    def mode_ports_of(self, node: NodeFolder) -> dict[str, int]:
        """Return the further ports of a node by their kind."""
        return {kind: node.port + offset for kind, offset in MODE_PORT_OFFSETS.items() if self.has_all_ports}

    @property
    def regions(self) -> list[str]:
        """Empty if there is only one."""
        return list(dict.fromkeys(node.region for node in self.nodes if node.region))

    def cut_path(self, region: str) -> Path:
        """Return the file that cuts a region off."""
        return self.folder / f"cut-{region}"

    def cut_regions(self) -> list[str]:
        return [region for region in self.regions if self.cut_path(region).exists()]

    @contextmanager
    def linked(self) -> Iterator[None]:
        """Run the link between the regions, without cuts. With one region it has nothing to do, and no process."""
        with closing(self._link()) as link:
            for region in self.regions:
                self.cut_path(region).unlink(missing_ok=True)
                link.cut_while_exists(region, self.cut_path(region))
            for node in self.nodes:
                if node.region:
                    link.add(node.region, host=LOOPBACK, cluster_port=node.cluster_port)
            yield

    def _link(self) -> SlowLink:
        return SlowLink(first_port=self.nodes[0].cluster_port, regions=self.regions, round_trip_ms=self.round_trip_ms)

    def write(self) -> None:
        """Update all files.

        Raise `ConfigurationError` before writing anything if a node would refuse its configuration.
        """
        held = {node: read_text(node.conf_path) for node in self.nodes}
        # A new node begins with the file of another one, so it gets the secret, and directives such as a password.
        first = f"{CONF_HEADING}cluster-secret {secrets.token_hex(SECRET_BYTES)}\nedit-quorum majority\n"
        model = next(filter(None, held.values()), first)
        confs = {node: with_directives(text or model, self._directives_for(node)) for node, text in held.items()}
        for node, text in confs.items():
            wanted = check_conf(str(node.conf_path), text).replication_factor
            if "replication-factor" in self.directives and held[node] and awaits_migration(node.folder):
                self._refuse_other_replicas(
                    check_conf(str(node.conf_path), held[node]).replication_factor, wanted=wanted
                )
        about = About(nodes=len(self.nodes), founders=self.founders_count, port=self.nodes[0].port)
        if self.regions:
            about.format, about.round_trip_ms = formats.REGIONS.format, self.round_trip_ms
            about.regions = [node.region for node in self.nodes]
        replace_file(self.folder / ABOUT_NAME, msgspec.json.encode(about) + b"\n")
        for node, text in confs.items():
            node.folder.mkdir(exist_ok=True)
            replace_file(node.conf_path, text.encode("utf-8", "surrogateescape"))

    def _refuse_other_replicas(self, held: int, *, wanted: int) -> None:
        """Format 1 did not save N, so only the configuration tells the migration which nodes hold a key."""
        if wanted != held:
            raise RefusedError(
                f"{self.folder} has format 1 with replication-factor {held}, "
                "and with another one the nodes would miss keys. "
                f"Start it without that option, and then run CONFIG SET replication-factor {wanted}"
            )

    def _directives_for(self, node: NodeFolder) -> dict[str, Sequence[str]]:
        founders = self.nodes[: self.founders_count]
        return {
            "port": [str(node.port)],
            **{f"{kind}-port": [str(port)] for kind, port in self.mode_ports_of(node).items()},
            "cluster-port": [str(node.cluster_port)],
            "cluster-announce-ip": [LOOPBACK],
            "dir": [str(node.folder.resolve())],
            "cluster-nodes": [
                str(MemberAddress(host=LOOPBACK, port=each.port, cluster_port=each.cluster_port)) for each in founders
            ],
            **(
                {"region": [node.region], "cluster-gateway": [self._link().gateway(node.region)]} if node.region else {}
            ),
            **self.directives,
        }

    def removed_nodes(self) -> list[NodeFolder]:
        """Return the nodes that were removed from the ring. Their folders are of no use to the cluster any more."""
        saved = {node: found for node in self.nodes if (found := identity_of(node)) is not None}
        newest = max((ring for _, ring in saved.values()), key=lambda ring: ring.epoch, default=None)
        return [
            node
            for node, (its_id, ring) in saved.items()
            if newest and ring.cluster == newest.cluster and its_id not in newest.places
        ]

    def address_of(self, node: NodeFolder) -> Address:
        settings = configure([str(node.conf_path)], read=read_files).settings
        return Address(LOOPBACK, node.port, settings.requirepass or None)


def directives_of(arguments: Sequence[str]) -> dict[str, list[str]]:
    """Return the arguments of each `--directive value ...` by its full name. The last one counts."""
    found: dict[str, list[str]] = {}
    for line in option_lines(list(arguments)):
        directive = lookup(line.name)
        if line.name == "user" or (line.name == "rename-command" and line.name in found):
            what = "a user" if line.name == "user" else "a second rename-command"
            raise ConfigurationError(
                f"`respkv up` takes no option for {what}; add that line to each DIR/n*/respkv.conf."
            )
        if "=" in line.name:
            raise ConfigurationError(f"--{line.name}: put a space between a directive and its value, instead of =.")
        if directive is None:
            raise ConfigurationError(f"--{line.name} is no directive; conf/respkv.conf explains all there are.")
        if directive.name in OWNED:
            raise ConfigurationError(
                f"--{line.name} is what `respkv up` sets for each node; --nodes, --port and --dir are yours."
                + " So is --all-ports." * any(kind in directive.name for kind in MODE_PORT_OFFSETS)
            )
        if directive.name == "bind" and line.arguments != [LOOPBACK]:
            raise ConfigurationError(
                f"--{line.name}: the nodes of `respkv up` can only be reached from this machine ({LOOPBACK}). "
                "Start others one by one with `respkv server`."
            )
        found[directive.name] = line.arguments
        if directive.name == "archive-url":
            # As with `dir`: a node may be started again from another folder.
            found[directive.name] = [absolute_url(word) for word in line.arguments]
    return found


def open_cluster(
    folder: Path,
    *,
    node_count: int | None,
    first_port: int | None,
    directives: Mapping[str, Sequence[str]],
    region_count: int | None = None,
    round_trip_ms: int | None = None,
    has_all_ports: bool = False,
) -> LocalCluster:
    """Return the cluster in a folder, with more nodes or regions if that is wanted, or a new one. Write nothing.

    `node_count` is for each region. A cluster that has all ports keeps them.
    """
    # First of all, because a later release may have changed the other files, too.
    for state in sorted(folder.glob("n*/state")):
        refuse_newer_format(state.parent)
    held = read_about(folder / ABOUT_NAME)
    regions = _regions_of_nodes(folder, held, node_count=node_count, region_count=region_count)
    count, port = len(regions), first_port or held.port or FIRST_PORT
    if any(regions) and (owned := directives.keys() & {"region", "cluster-gateway"}):
        raise ConfigurationError(f"--{min(owned)} is what `respkv up` sets for each node if there are several regions.")
    if round_trip_ms is not None and not any(regions):
        raise RefusedError("--round-trip is the time between regions, and there is only one; add --regions 2")
    if round_trip_ms is None:
        round_trip_ms = ROUND_TRIP_MS if held.round_trip_ms is UNSET else held.round_trip_ms
    if held.nodes and port != held.port:
        raise RefusedError(
            f"{folder} holds a cluster from port {held.port} on; leave out --port, or choose another --dir"
        )
    if port + count - 1 + CLUSTER_PORT_OFFSET > PORT_MAX:
        raise RefusedError(f"port {port} is too high: nodes reach each other on their port + {CLUSTER_PORT_OFFSET}")
    nodes = tuple(NodeFolder(port + index, folder / f"n{index + 1}", region) for index, region in enumerate(regions))
    new_nodes = nodes[held.nodes :] if held.nodes else ()
    # New nodes begin with the file of the first one, and must not take its ports.
    has_all_ports = has_all_ports or f"\n{STANDALONE}-port {port + MODE_PORT_OFFSETS[STANDALONE]}\n" in read_text(
        nodes[0].conf_path
    )
    founders_count = held.founders or held.nodes or count
    return LocalCluster(folder, nodes, directives, founders_count, new_nodes, round_trip_ms, has_all_ports)


def _regions_of_nodes(folder: Path, held: About, *, node_count: int | None, region_count: int | None) -> list[str]:
    """Return the region of each node, first of those that the folder holds. A single region has no name here."""
    regions = list(held.regions or [""] * held.nodes)
    names = list(dict.fromkeys(regions)) or [""]
    held_count, region_count = regions.count(names[0]), region_count or len(names)
    count = node_count or held_count or (NODE_COUNT if region_count == 1 else REGION_NODE_COUNT)
    if count < held_count or region_count < len(names):
        what = f"{len(names)} regions of {held_count} nodes" if held.regions else f"{held.nodes} nodes"
        raise RefusedError(
            f"{folder} holds a cluster of {what}, and each may have the only copy of something. "
            "Start all of them, and move data away from some with `respkv leave`"
        )
    if region_count > 1 and not held.regions:
        conf = folder / "n1" / "respkv.conf"
        names = [check_conf(str(conf), read_text(conf)).region or REGION_NAMES[0]]
        regions = names * held.nodes
    names += [name for name in REGION_NAMES if name not in names][: region_count - len(names)]
    regions += [name for name in names for _ in range(count - regions.count(name))]
    if len(regions) > NODES_MAX:
        raise RefusedError(f"{len(regions)} nodes are too many for one machine; the limit is {NODES_MAX}")
    return regions


def identity_of(node: NodeFolder) -> tuple[str, Ring] | None:
    """Return the id and the ring that a node has saved, or None if it belongs to no cluster yet.

    It reports damaged files itself.
    """
    state = node.folder / "state"
    try:
        its_id, ring = read_checked(state / NODE_FILE) or b"", decode_ring(read_checked(state / RING_FILE) or b"")
    except DamageError, msgspec.DecodeError:
        return None
    return (its_id.decode(), ring) if ring.epoch else None


@contextmanager
def held_by_this_process(cluster: LocalCluster) -> Iterator[None]:
    """Lock the folder, and check that none of its nodes runs and that all ports are free."""
    made = [path for path in (cluster.folder, *cluster.folder.parents) if not path.exists()]
    cluster.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = os.open(cluster.folder, os.O_RDONLY)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RefusedError(f"another `respkv up` runs on {cluster.folder}") from None
        running = [node for node in cluster.nodes if node.is_running()]
        if running:
            raise RefusedError(
                f"nodes of {cluster.folder} run already, started by themselves; "
                f"stop them first:\n{how_to_stop(running)}"
            )
        for node in cluster.nodes:
            for port in (node.port, node.cluster_port, *cluster.mode_ports_of(node).values()):
                if is_taken(port):
                    raise RefusedError(
                        f"port {port} is in use; stop what listens there, or choose another --port and --dir"
                    )
        yield
    finally:
        os.close(lock)
        # Remove new folders if nothing was written into them.
        with suppress(OSError):
            for path in made:
                path.rmdir()


def how_to_stop(nodes: Sequence[NodeFolder]) -> str:
    """Return a command for each node that this process cannot stop."""
    return "\n".join(f"  {node.name}  redis-cli -p {node.port} SHUTDOWN" for node in nodes)


def is_locked(path: Path) -> bool:
    """Return whether any process holds the lock of a file or folder."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def is_taken(port: int) -> bool:
    """Return whether a process listens on a port. Lingering connections do not count."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return True
    return False


def check_conf(path: str, text: str) -> Settings:
    """Return the settings of a configuration file with this text.

    Raise `ConfigurationError` if a node would refuse it.
    """
    return configure([path], read=lambda name: [(path, text)] if name == path else read_files(name)).settings


class Versioned(msgspec.Struct, kw_only=True):
    """The field that the file about the cluster keeps in all later formats.

    Earlier releases neither write nor read it.
    """

    format: int = formats.BASE


class About(Versioned, kw_only=True):
    """The file about the cluster. Zeros if there is none."""

    nodes: int
    founders: int = 0
    """Format 1 does not have it, because no node could join."""
    port: int
    regions: list[str] | UnsetType = UNSET
    """The region of each node, if there are several."""
    round_trip_ms: int | UnsetType = UNSET

    def __post_init__(self) -> None:
        if self.regions and (
            len(self.regions) != self.nodes or not all(self.regions) or any(map(region_problem, self.regions))
        ):
            raise ValueError("not one region for each node")


def read_about(path: Path) -> About:
    text = read_text(path)
    if not text:
        return About(nodes=0, founders=0, port=0)
    try:
        formats.check_readable(msgspec.json.decode(text, type=Versioned).format, where=str(path))
        return msgspec.json.decode(text, type=About)
    except msgspec.DecodeError, UnicodeError:
        raise RefusedError(
            f'{path} is damaged; it should read like {{"nodes": 5, "founders": 5, "port": 7001}}'
        ) from None


def read_text(path: Path) -> str:
    """Return the text of a file as `respkv server` reads it, or an empty string if there is none."""
    try:
        return ConfigFile(str(path)).read()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise RefusedError(f"cannot read {path}: {error.strerror}") from None
