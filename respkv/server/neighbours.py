"""Tells the clients on this node's own networks from those that come through a gateway, as a published port does."""

from __future__ import annotations

import sys
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path


class Neighbours:
    """The IPv4 networks to which this machine or container is attached, as they were when the node started."""

    def __init__(self, routes: Path = Path("/proc/net/route")) -> None:
        self._networks: list[IPv4Network] = []
        self._gateways: set[IPv4Address] = set()
        with suppress(OSError, ValueError, IndexError):
            for fields in map(str.split, routes.read_text().splitlines()[1:]):
                network, gateway, mask = (_address(fields[at]) for at in (1, 2, 7))
                if int(gateway):
                    self._gateways.add(gateway)
                elif int(mask):
                    self._networks.append(IPv4Network(f"{network}/{mask}"))

    def has(self, host: str, *, local_host: str) -> bool:
        """Return whether a client's address is that of a neighbour, or of this machine's loopback interface.

        `local_host` is the address to which it has connected. Rootless engines forward published ports from that one.
        """
        address = ip_address(host)
        is_forwarded = address in self._gateways or host == local_host
        return address.is_loopback or (not is_forwarded and any(address in each for each in self._networks))


def _address(hexadecimal: str) -> IPv4Address:
    return IPv4Address(int(hexadecimal, 16).to_bytes(4, sys.byteorder))
