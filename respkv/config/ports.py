"""The ports that have one mode, and the address that only clients get: their directives, and their form in gossip."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from respkv.config.directive import Directive, Integer, InvalidArgumentError
from respkv.config.founders import PORT_MAX

STANDALONE: Final = "standalone"
SENTINEL: Final = "sentinel"
SHARD: Final = "shard"
"""The kinds of ports. The directive of each is KIND-port."""
_CLIENTS: Final = "clients="
_CLIENT_ADDRESS: Final = re.compile(rf"{_CLIENTS}([0-9.]*)/([0-9a-fA-F:.]*)/([0-9]{{1,5}})/([0-9]{{1,5}})")


class Port(NamedTuple):
    """A port for clients."""

    number: int
    has_tls: bool = False


class PortDirective(Directive[Port]):
    """`NUMBER [tls]`."""

    def parse(self, arguments: list[str], *, current: Port | None) -> Port:
        del current
        number, *options = " ".join(arguments).split() or [""]
        if [option.lower() for option in options] not in ([], ["tls"]):
            raise InvalidArgumentError("argument must be a port, optionally followed by 'tls'")
        return Port(Integer("0", maximum=PORT_MAX).parse_word(number), bool(options))

    def show(self, value: Port) -> str:
        return " ".join(self.words(value))

    def words(self, value: Port) -> list[str]:
        return [str(value.number), "tls"] if value.has_tls else [str(value.number)]


class ClientAddress(NamedTuple):
    """What a node announces only to clients. Each field is empty or 0 unless it differs from what nodes use."""

    ipv4: str = ""
    ipv6: str = ""
    port: int = 0
    tls_port: int = 0


def encode_client_address(address: ClientAddress) -> str:
    """Return a further part for the text of `encode_ports`, which releases up to 0.10.0 skip."""
    return f"{_CLIENTS}{'/'.join(map(str, address))}" if any(address) else ""


def decode_client_address(text: object) -> ClientAddress:
    found = _CLIENT_ADDRESS.search(text) if isinstance(text, str) else None
    return ClientAddress(found[1], found[2], int(found[3]), int(found[4])) if found else ClientAddress()


def ipv4_problem(text: str) -> str:
    return "Invalid IPv4 address" if text and _ip_version(text) != 4 else ""


def ipv6_problem(text: str) -> str:
    return "Invalid IPv6 address" if text and _ip_version(text) != 6 else ""


def _ip_version(text: str) -> int:
    try:
        return 0 if "%" in text else ipaddress.ip_address(text).version
    except ValueError:
        return 0


def encode_ports(ports: Mapping[str, Port]) -> str:
    """Return KIND:NUMBER[:tls],..."""
    return ",".join(f"{kind}:{port.number}{':tls' * port.has_tls}" for kind, port in ports.items())


def decode_ports(text: object) -> dict[str, Port]:
    """Return the ports by their kind. Skip what cannot be parsed."""
    parts = text.split(",") if isinstance(text, str) else []
    found = (re.fullmatch("([a-z]+):([1-9][0-9]{0,4})(:tls)?", part) for part in parts)
    return {match[1]: Port(int(match[2]), bool(match[3])) for match in found if match}
