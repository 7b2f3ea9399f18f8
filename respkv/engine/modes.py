"""The kind of Redis server that a node imitates on each port: standalone, Sentinel or a cluster's shard. Pure.

Client libraries expect different replies from each kind of server. A `PortMode` describes the behaviour of one port,
and each connection has the mode of the port that it came through.

Rule: Commands read the mode of their connection, never `scan-scope`, `cluster-redirect` or `cluster-enabled`. These
directives only configure the mode of `port`, which `tls-port` and `unixsocket` share.
"""

from __future__ import annotations

from typing import Final

from respkv.config.ports import SENTINEL, SHARD, STANDALONE, Port
from respkv.config.settings import Settings

CLUSTER: Final = "cluster"


class PortMode:
    """How a node behaves on one port. `PortModes.follow_settings` sets the parts that depend on the configuration."""

    __slots__ = (
        "closes_after_failure",
        "closes_on_timeout",
        "divides_keys",
        "divides_subscribers",
        "for_tools",
        "has_data",
        "has_databases",
        "has_sentinel",
        "kind",
        "name",
        "port",
        "redirects",
    )

    def __init__(self, kind: str = "", port: Port | None = None) -> None:
        self.kind = kind
        """STANDALONE, SENTINEL or SHARD; empty for `port`. Cluster maps and Sentinel name the ports of this kind."""
        self.port = port
        """Set together with `kind`."""
        self.name = SENTINEL if kind == SENTINEL else STANDALONE
        """The mode that INFO and HELLO report. The commands of Redis Cluster work only if it is CLUSTER."""
        self.has_data = kind != SENTINEL
        """Whether the port serves keys, and delivers the messages that other clients publish."""
        self.has_sentinel = kind in {"", SENTINEL}
        """Whether the port answers SENTINEL and publishes `+switch-master`."""
        self.has_databases = True
        """Whether SELECT takes other numbers than 0."""
        self.redirects = False
        """Whether it replies MOVED and CLUSTERDOWN."""
        self.closes_on_timeout = False
        """Whether it closes the connection instead of replying TIMEOUT or NOQUORUM."""
        self.closes_after_failure = False
        """Whether it closes the connection after such a reply."""
        self.divides_keys = False
        """Whether commands on all keys of the distributed database cover only the slots of this node."""
        self.divides_subscribers = False
        """Whether PUBSUB and PUBLISH count only this node's share of the subscribers."""
        self.for_tools: PortMode | None = None
        """The mode of a connection that has sent RESPKV REDIRECT NO, or None if that changes no mode."""

    def directives(self) -> dict[str, str]:
        """Return the values that CONFIG GET shows in place of those of `port`."""
        if self.port is None:
            return {}
        number = str(self.port.number)
        return {
            "port": "0" if self.port.has_tls else number,
            "tls-port": number if self.port.has_tls else "0",
            "cluster-enabled": "yes" if self.name == CLUSTER else "no",
            "cluster-redirect": "yes" if self.redirects else "no",
            "scan-scope": "primary" if self.divides_keys else "cluster",
        }


ONE_SERVER: Final = PortMode(STANDALONE)
"""The mode of clients without a port, such as the node's own process for SAVE."""


class PortModes:
    """The modes of all ports of a node."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.usual = PortMode()
        """The mode of `port`."""
        self.further = {kind: PortMode(kind, port) for kind, port in settings.mode_ports().items()}
        """The modes of the other open ports, by their kind."""
        self._by_number = {str(port.number): self.further[kind] for kind, port in settings.mode_ports().items()}
        if SHARD in self.further:
            self.further[SHARD].for_tools = PortMode(SHARD, settings.shard_port)

    def at(self, local_address: str) -> PortMode:
        """Return the mode of a client that has connected to this address."""
        return self._by_number.get(local_address.rpartition(":")[2], self.usual)

    def follow_peers(self, *, is_alone: bool) -> None:
        """Note whether all peers are lost. Sentinel clients ask for another master only when they reconnect."""
        if STANDALONE in self.further:
            self.further[STANDALONE].closes_after_failure = is_alone

    def follow_settings(self, *, is_distributed: bool) -> None:
        """Update the modes from the settings. Without a distributed database there are no slots, and so no shards."""
        usual, shard = self.usual, self.further.get(SHARD)
        usual.name = CLUSTER if is_distributed else STANDALONE
        usual.redirects = self._settings.cluster_redirect
        usual.divides_keys = self._settings.scan_scope == "primary"
        usual.closes_on_timeout = "port" in self._settings.close_on_timeout
        for kind, mode in self.further.items():
            mode.closes_on_timeout = f"{kind}-port" in self._settings.close_on_timeout
        if shard is not None and shard.for_tools is not None:
            shard.name = shard.for_tools.name = usual.name
            shard.redirects = shard.divides_keys = shard.divides_subscribers = is_distributed
            shard.has_databases = not is_distributed
