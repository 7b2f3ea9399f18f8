"""The values of a node's directives, one attribute for each.

Numbers are in the directive's unit. Quorums stay words ('quorum', '3'), because their number depends on N: see
`quorums`.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Container, Mapping
from typing import Any

from respkv.config.database_directives import LINEARIZABLE, OF_DATABASES, Databases
from respkv.config.directive import AnyDirective, PerDatabase
from respkv.config.directives import ACCEPTED, STORED, AllGroups, lookup
from respkv.config.founders import CLUSTER_PORT_OFFSET, MemberAddress, is_loopback, is_wildcard, parse_founders
from respkv.config.legacy import SupersededValues
from respkv.config.ports import SENTINEL, SHARD, STANDALONE, ClientAddress, Port
from respkv.errors import ConfigurationError

CLIENTS_BYTES_MIN = 128 << 10
"""The least that a percentage in `maxmemory-clients` means, as in Redis."""
_GLOB_CHARACTERS = frozenset(b"*?[")
LOOPBACK = "127.0.0.1"
_DEFAULTS = {each.attribute: each.parse([each.default], current=None) for each in STORED}


class Settings(SupersededValues, AllGroups):  # The groups tell the type checker which attributes there are.
    """What is set on this node. Changes go through `changes`, which checks them first."""

    __slots__ = (*_DEFAULTS, "cgroup_bytes", "derived_maxmemory", "has_image_bind", "is_in_image")

    def __init__(self) -> None:
        for attribute, value in _DEFAULTS.items():
            setattr(self, attribute, value)
        self.cgroup_bytes = 0
        """The memory at which the kernel ends this process, or 0. It is no directive."""
        self.derived_maxmemory = 0
        """What `memory.derive_limit` makes of that."""
        self.is_in_image = self.has_image_bind = False
        """Whether the node runs in the container image, and whether that has chosen `bind` (see `server.image`)."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Settings) and all(
            getattr(self, name) == getattr(other, name) for name in self.__slots__
        )

    __hash__ = None  # type: ignore[assignment]

    def copy(self) -> Settings:
        return copy.copy(self)

    def value(self, directive: AnyDirective) -> Any:
        return getattr(self, directive.attribute)

    def linearizable(self) -> tuple[int, ...]:
        """Return the databases that are set to be linearizable."""
        return tuple(each.database for each in Databases.consistency.each if self.value(each) == LINEARIZABLE)

    def of_database[T](self, family: PerDatabase[T], database: int) -> T | None:
        """Return the value of a directive in `Databases` for one database, or None if it is unset."""
        value: T | None = self.value(family.each[database])
        return value

    def assign(self, directive: AnyDirective, arguments: list[str]) -> None:
        """Set one directive from its arguments. Raises `InvalidArgumentError`."""
        setattr(self, directive.attribute, directive.parse(arguments, current=self.value(directive)))

    def assign_line(self, directive: AnyDirective, arguments: list[str]) -> None:
        """Like `assign`, for a line of a file or an option."""
        setattr(self, directive.attribute, directive.parse_line(arguments, current=self.value(directive)))

    def update(self, changed: Mapping[str, str]) -> None:
        """Carry out changes that were checked: names of directives, and what CONFIG GET prints."""
        for name, text in changed.items():
            self.assign(ACCEPTED[name], [text])

    def show(self, name: str) -> str:
        """Return what CONFIG GET prints for the directive with this name or alias."""
        directive = ACCEPTED[name]
        return directive.show(self.value(directive))

    def matching(self, patterns: list[bytes], *, matches: Callable[[bytes, bytes], bool]) -> list[tuple[bytes, bytes]]:
        """Return the names and values for CONFIG GET; `matches(pattern, name)` is the glob.

        As in Redis, an exact name comes back as the client wrote it, whether it is an alias or in capitals. Patterns
        find names and aliases. They find unset directives of databases only if they begin with `db`.
        """
        found: dict[bytes, bytes] = {}
        for pattern in patterns:
            if _GLOB_CHARACTERS.isdisjoint(pattern):
                directive = lookup(pattern.decode("utf-8", "surrogateescape"))
                if directive is not None:
                    found.setdefault(pattern, self._reveal(directive))
                continue
            for name, directive in ACCEPTED.items():
                is_unset = name in OF_DATABASES and self.value(directive) is None
                if (not is_unset or pattern[:2].lower() == b"db") and matches(pattern.lower(), name.encode()):
                    found.setdefault(name.encode(), self._reveal(directive))
        return list(found.items())

    def _reveal(self, directive: AnyDirective) -> bytes:
        return b"" if directive.hidden else self.show(directive.name).encode("utf-8", "surrogateescape")

    def founders(self) -> list[MemberAddress]:
        return [founder for item in self.cluster_nodes for founder in parse_founders(item)]

    @property
    def memory_budget(self) -> int:
        """The size at which records leave memory, or 0. Only `maxmemory` itself also evicts keys and refuses writes."""
        return self.maxmemory or self.derived_maxmemory

    @property
    def clients_bytes_max(self) -> int:
        """`maxmemory-clients` in bytes. 0 is no limit."""
        if self.maxmemory_clients >= 0:
            return self.maxmemory_clients
        return self.maxmemory and max(self.maxmemory * -self.maxmemory_clients // 100, CLIENTS_BYTES_MIN)

    def fit_peer_queue(self, *, given: Container[str]) -> bool:
        """Raise `peer-queue-limit`, which Redis lacks, to a given `proto-max-bulk-len`. Return whether it was lower."""
        if "peer-queue-limit" in given or self.peer_queue_limit >= self.proto_max_bulk_len:
            return False
        self.peer_queue_limit = self.proto_max_bulk_len
        return True

    @property
    def client_port(self) -> int:
        """The port that is announced to others. 0: the system chooses one."""
        return self.port or self.tls_port

    def mode_ports(self) -> dict[str, Port]:
        """Return the open ports that have one mode, by their kind."""
        ports = {STANDALONE: self.standalone_port, SENTINEL: self.sentinel_port, SHARD: self.shard_port}
        return {kind: port for kind, port in ports.items() if port.number}

    def announced_mode_ports(self) -> dict[str, Port]:
        """Return the ports of `mode_ports`, with the numbers that are announced to clients."""
        announced = {
            STANDALONE: self.cluster_announce_standalone_port,
            SENTINEL: self.cluster_announce_sentinel_port,
            SHARD: self.cluster_announce_shard_port,
        }
        return {kind: Port(announced[kind] or port.number, port.has_tls) for kind, port in self.mode_ports().items()}

    def client_address(self) -> ClientAddress:
        return ClientAddress(
            self.cluster_announce_client_ipv4,
            self.cluster_announce_client_ipv6,
            self.cluster_announce_client_port,
            self.cluster_announce_client_tls_port,
        )

    def tls_ports(self) -> dict[str, int]:
        """Return all ports for clients with TLS, by the names of their directives."""
        further = {f"{kind}-port": port.number for kind, port in self.mode_ports().items() if port.has_tls}
        return ({"tls-port": self.tls_port} if self.tls_port else {}) | further

    @property
    def has_tcp_ports(self) -> bool:
        """False if the node listens only on its Unix socket."""
        return bool(self.client_port or not self.unixsocket)

    @property
    def encrypts_links(self) -> bool:
        """Whether nodes talk to each other with TLS, at least where both can."""
        return self.tls_cluster != "no" or self.tls_replication

    @property
    def peer_port(self) -> int:
        """The port for other nodes. 0: the system chooses one."""
        return self.cluster_port or (self.client_port and self.client_port + CLUSTER_PORT_OFFSET)

    def announced_address(self, *, port: int, cluster_port: int) -> MemberAddress:
        """Return this node's address for others.

        The arguments are the ports that it listens on. Raises ConfigurationError.
        """
        host, cluster_port = (
            self.cluster_announce_ip or self._reachable_host(),
            self.cluster_announce_bus_port or cluster_port,
        )
        listed = next((founder.zone for founder in self.founders() if founder.place == (host, cluster_port)), "")
        zone = self.availability_zone or listed
        if listed not in {"", zone}:
            raise ConfigurationError(
                f"availability-zone is {zone!r}, but cluster-nodes puts this node into zone {listed!r}"
            )
        return MemberAddress(host=host, port=self.cluster_announce_port or port, cluster_port=cluster_port, zone=zone)

    def _reachable_host(self) -> str:
        """Return the first address of `bind`.

        If it is a loopback address, `cluster-nodes` may show that the nodes use another one.
        """
        if self.has_image_bind:
            return LOOPBACK
        hosts = [address.removeprefix("-") for address in self.bind]
        if not is_loopback(hosts[0]):
            return hosts[0]
        listed = {founder.host for founder in self.founders()}
        fitting = [host for host in hosts if host in listed]
        if not all(map(is_loopback, listed)):
            fitting += [
                host for host in self.bind if not (host.startswith("-") or is_loopback(host) or is_wildcard(host))
            ]
        return (fitting or hosts)[0]
