"""Addresses of nodes whose ids follow from them, so that a test gives the same result each time."""

from __future__ import annotations

import hashlib

from respkv.config.founders import MemberAddress
from respkv.ids import NodeId


def node_id_at(host: str, cluster_port: int) -> NodeId:
    return hashlib.sha1(f"{host}:{cluster_port}".encode(), usedforsecurity=False).hexdigest()


def address_at(*, port: int, host: str = "127.0.0.1", zone: str = "") -> MemberAddress:
    cluster_port = port + 10_000
    return MemberAddress(
        host=host, port=port, cluster_port=cluster_port, zone=zone, node=node_id_at(host, cluster_port)
    )
