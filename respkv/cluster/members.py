"""The table of members, and how new the knowledge about each of them is.

The *generation* of a node is the wall clock in milliseconds at the start of its process. A higher one replaces
everything known about the node. The *heartbeat* counts up while the process lives. Each published value carries the
heartbeat at which it was set. The greatest of these is the `state_version`, which shows whether two copies of the
values are equal (van Renesse et al., "Efficient Reconciliation and Flow Control for Anti-Entropy Protocols", LADIS
2008).
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field

from respkv.config.founders import MemberAddress

ApplicationValue = int | str | float

APPLICATION_KEYS_MAX = 64
APPLICATION_KEY_LEN_MAX = 64
APPLICATION_TEXT_LEN_MAX = 256
SHORT_ID_BYTES = 8
"""Digests name a node by the first bytes of its id."""


class MemberState(enum.Enum):
    """The state of a member as this node sees it."""

    UNKNOWN = "unknown"  # not heard since this process started
    UP = "up"
    SUSPECT = "suspect"
    DOWN = "down"


class Member:
    """One node, as far as this node knows it."""

    __slots__ = (
        "address",
        "application",
        "generation",
        "heartbeat",
        "node",
        "short_id",
        "state",
        "state_version",
        "versions",
    )

    def __init__(self, address: MemberAddress) -> None:
        self.node = address.node
        self.short_id = bytes.fromhex(address.node[: 2 * SHORT_ID_BYTES])
        self.address = address
        self.state = MemberState.UNKNOWN
        self.begin(generation=0, heartbeat=0)

    def begin(self, *, generation: int, heartbeat: int) -> None:
        """Start a new incarnation, without the values of the old one."""
        self.generation = generation
        self.heartbeat = heartbeat
        self.state_version = 0
        self.application: dict[str, ApplicationValue] = {}
        self.versions: dict[str, int] = {}

    def set(self, key: str, value: ApplicationValue, *, version: int) -> None:
        """Take a value if it is newer than the present one and there is room for it."""
        has_room = key in self.versions or len(self.versions) < APPLICATION_KEYS_MAX
        if has_room and version > self.versions.get(key, -1):
            self.application[key] = value
            self.versions[key] = version

    def newer_than(self, version: int) -> list[tuple[str, int, ApplicationValue]]:
        """Return the values that a node lacks if it has everything up to this version."""
        return [(key, at, self.application[key]) for key, at in self.versions.items() if at > version]


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberView:
    """A read-only copy of what is known about a member, for status and INFO."""

    address: MemberAddress
    state: MemberState
    link_open: bool
    phi: float
    generation: int
    """When its process started, in Unix milliseconds. 0 if it was never heard."""
    heartbeat: int
    application: dict[str, ApplicationValue]


@dataclass(slots=True)
class Traffic:
    """Messages of one protocol since the start, and their bytes without frame headers."""

    messages_sent_total: int = 0
    messages_received_total: int = 0
    bytes_sent_total: int = 0
    bytes_received_total: int = 0

    def sent(self, size: int) -> None:
        self.messages_sent_total += 1
        self.bytes_sent_total += size

    def received(self, size: int) -> None:
        self.messages_received_total += 1
        self.bytes_received_total += size


@dataclass(slots=True)
class MembershipStatistics:
    """Counters since the start, for INFO."""

    gossip: Traffic = field(default_factory=Traffic)
    broadcast: Traffic = field(default_factory=Traffic)
    suspicions_total: int = 0
    downs_total: int = 0
    refutations_total: int = 0
    late_answers_total: int = 0
