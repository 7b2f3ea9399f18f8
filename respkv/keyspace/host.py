"""The interface from a keyspace to its owner: the leader, or a node that runs a command on copies. Pure."""

from __future__ import annotations

from abc import ABC, abstractmethod


class Host(ABC):
    """What a keyspace needs from its owner. The subclass in `leader.host` adds scripts and reservations."""

    @abstractmethod
    def place_in(self, partition: int) -> int:
        """Return the place of the leader among the replicas of a partition. The first one usually leads."""
