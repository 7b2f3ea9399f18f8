"""The addresses of nodes, as `cluster-nodes` lists them: `HOST:PORT[@CLUSTER-PORT][/ZONE]`, with ports or ranges."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from respkv.config.directive import is_decimal
from respkv.ids import NodeId

CLUSTER_PORT_OFFSET = 10000
PORT_MAX = 65535

LISTED_MAX = 1000
"""How many nodes `cluster-nodes` may name."""

REGION_LEN_MAX = 24
_NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.")
_HOST_CHARACTERS = _NAME_CHARACTERS | frozenset(":%")
_LABEL = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")
"""A part of a host name. Docker allows underscores."""
_NAME_LEN_MAX = 253
_LOOPBACK_NAMES = frozenset({"localhost", "::1"})
_WILDCARDS = frozenset({"*", "::*", "0.0.0.0", "::"})
_FORM = "argument must be HOST:PORT[@CLUSTER-PORT][/ZONE]"
_RANGES = re.compile(r"([^/@]*:)([0-9]+)(?:-([0-9]+))?(?:@([0-9]+)(?:-([0-9]+))?)?(/.*)?")
"""The host, the first and last port, the first and last cluster port, and the zone."""


def host_and_port(host: str, port: int) -> str:
    """Return HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberAddress:
    """The addresses and the zone of a node."""

    host: str
    port: int
    cluster_port: int
    zone: str = ""
    node: NodeId = ""
    """Empty if nobody knows yet which node is there."""

    @property
    def place(self) -> tuple[str, int]:
        """Where other nodes connect to."""
        return self.host, self.cluster_port

    def __str__(self) -> str:
        return f"{host_and_port(self.host, self.port)}@{self.cluster_port}{f'/{self.zone}' if self.zone else ''}"


def parse_founder(text: str) -> MemberAddress:
    """Read one address. Raises `ValueError` if it has another form."""
    address, slash, zone = text.partition("/")
    host_and_port, at, cluster_port_text = address.partition("@")
    host, _, port_text = host_and_port.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(_FORM)
    port = _parse_port(port_text)
    cluster_port = _parse_port(cluster_port_text) if at else port + CLUSTER_PORT_OFFSET
    if not host or not _HOST_CHARACTERS.issuperset(host) or zone_problem(zone) or (slash and not zone):
        raise ValueError(_FORM)
    if cluster_port > PORT_MAX:
        raise ValueError(
            f"port {port} is too high to add {CLUSTER_PORT_OFFSET} for the cluster port: write HOST:PORT@CLUSTER-PORT"
        )
    return MemberAddress(host=host, port=port, cluster_port=cluster_port, zone=zone)


def founder_problem(text: str) -> str:
    try:
        parse_founder(text)
    except ValueError as error:
        return str(error)
    return ""


def parse_founders(text: str) -> list[MemberAddress]:
    """Read one address, or those of a range of ports. Raises `ValueError`."""
    found = _RANGES.fullmatch(text)
    if found is None or not (found[3] or found[5]):
        return [parse_founder(text)]
    host, port, last_port, cluster_port, last_cluster_port, zone = found.groups("")
    first, last = (
        parse_founder(f"{host}{client}{peer and '@'}{peer}{zone}")
        for client, peer in ((port, cluster_port), (last_port or port, last_cluster_port or cluster_port))
    )
    count = last.port - first.port + 1
    if count < 1:
        raise ValueError(f"the range {port}-{last_port} must begin with its lower port")
    if last.cluster_port - first.cluster_port + 1 != count:
        raise ValueError("there must be as many cluster ports as ports, as in HOST:7001-7003@8001-8003")
    if count > LISTED_MAX:
        raise ValueError(f"the range {port}-{last_port} has {count} ports, and at most {LISTED_MAX} are possible")
    return [replace(first, port=first.port + step, cluster_port=first.cluster_port + step) for step in range(count)]


def founders_problem(text: str) -> str:
    try:
        parse_founders(text)
    except ValueError as error:
        return str(error)
    return ""


def list_problem(items: Sequence[str]) -> str:
    """Return why the valid items of `cluster-nodes` do not fit together, or nothing."""
    named_by: dict[tuple[str, int], str] = {}
    in_ranges: set[tuple[str, int]] = set()
    for item in items:
        founders = parse_founders(item)
        if len(founders) > 1:
            in_ranges.update(founder.place for founder in founders)
        for founder in founders:
            if founder.place in named_by and founder.place in in_ranges:
                return f"{named_by[founder.place]} and {item} overlap in cluster-nodes"
            named_by[founder.place] = item
        if len(named_by) > LISTED_MAX:
            return f"cluster-nodes may name at most {LISTED_MAX} nodes"
    return ""


def unix_address(path: str) -> str:
    """Return the address of a client of the Unix socket, as Redis shows it. No client of TCP has port 0."""
    return f"{path}:0"


def is_unix_address(address: str) -> bool:
    return address.endswith(":0")


def is_loopback(address: str) -> bool:
    """Return whether only this machine can reach an address of `bind`."""
    bare = address.removeprefix("-")
    parts = bare.split(".")
    # 127.evil.example is a host name.
    is_loopback_v4 = len(parts) == 4 and parts[0] == "127" and all(part.isascii() and part.isdigit() for part in parts)
    return is_loopback_v4 or bare in _LOOPBACK_NAMES


def is_wildcard(address: str) -> bool:
    """Return whether an address of `bind` stands for all addresses of the machine."""
    return address.removeprefix("-") in _WILDCARDS


def is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def host_problem(text: str) -> str:
    """Refuse what is neither empty, an IP address, nor a host name.

    A name is not looked up: it may only exist on other machines.
    """
    name = text.removesuffix(".")
    labels = name.split(".")
    # 10.0.0.256 is a mistyped address. The names that Docker gives to containers may consist of digits.
    is_name = (
        len(name) <= _NAME_LEN_MAX
        and all(map(_LABEL.fullmatch, labels))
        and not (len(labels) > 1 and labels[-1].isdigit())
    )
    is_address = is_ip_address(text) and _HOST_CHARACTERS.issuperset(text)
    return (
        ""
        if not text or is_name or is_address
        else "argument must be an IP address or a host name, without a port or brackets"
    )


def gateway_problem(text: str) -> str:
    is_valid = not text or (is_ip_address(text) and is_loopback(text))
    return "" if is_valid else "argument must be a loopback address such as 127.0.1.1, without a port"


def zone_problem(text: str) -> str:
    return "" if _NAME_CHARACTERS.issuperset(text) else "argument may only have letters, digits and -_."


def machine_problem(text: str) -> str:
    """Host names and the names of the nodes of Kubernetes fit."""
    return f"argument may have at most {_NAME_LEN_MAX} characters" if len(text) > _NAME_LEN_MAX else zone_problem(text)


def region_problem(text: str) -> str:
    """The name is a part of fields of INFO, and commands take it in the place of a node's id or port."""
    if len(text) > REGION_LEN_MAX:
        return f"argument may have at most {REGION_LEN_MAX} characters"
    if text and not text[0].isalpha():
        return "argument must begin with a letter"
    return zone_problem(text)


def _parse_port(text: str) -> int:
    if not is_decimal(text) or len(text) > 5 or not 0 < int(text) <= PORT_MAX:
        raise ValueError(_FORM)
    return int(text)
