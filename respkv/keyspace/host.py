"""Where a keyspace is used. Pure."""

from __future__ import annotations

from abc import ABC, abstractmethod


class Host(ABC):
    """What a keyspace needs of its user. Handlers reach scripts and reservations through a subclass, `leader.host`."""

    @abstractmethod
    def place_in(self, partition: int) -> int:
        """Return the place of the leader among the replicas of a partition. The first one usually leads."""
