"""The ports on which a node acts as only one kind of Redis server: their directives, and their form in gossip."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from respkv.config.directive import Directive, Integer, InvalidArgumentError
from respkv.config.founders import PORT_MAX

STANDALONE: Final = "standalone"
SENTINEL: Final = "sentinel"
SHARD: Final = "shard"
"""The kinds of ports. The directive of each is KIND-port."""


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


def encode_ports(ports: Mapping[str, Port]) -> str:
    """Return KIND:NUMBER[:tls],..."""
    return ",".join(f"{kind}:{port.number}{':tls' * port.has_tls}" for kind, port in ports.items())


def decode_ports(text: object) -> dict[str, Port]:
    """Return the ports by their kind. Skip what cannot be parsed."""
    parts = text.split(",") if isinstance(text, str) else []
    found = (re.fullmatch("([a-z]+):([1-9][0-9]{0,4})(:tls)?", part) for part in parts)
    return {match[1]: Port(int(match[2]), bool(match[3])) for match in found if match}
