"""The arithmetic of N, R, W, PR and PW."""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from functools import reduce
from typing import NamedTuple

from respkv.config.database_directives import Databases
from respkv.config.settings import Settings
from respkv.ids import NodeId


class Quorums(NamedTuple):
    """How many nodes keep a key, and how many of them must answer."""

    n: int
    r: int
    w: int
    pr: int
    pw: int
    regions: int = 1
    """In how many regions W nodes must have a write. All other numbers count inside one region."""

    def larger(self, other: Quorums) -> Quorums:
        """Return the larger of each number.

        Reads and writes by these quorums overlap with those by either of the two.
        """
        return Quorums(*map(max, self, other, strict=True))

    def cut(self) -> Quorums:
        """Return the quorums with no number above n."""
        n = self.n
        return Quorums(n, min(self.r, n), min(self.w, n), min(self.pr, n), min(self.pw, n), self.regions)


def strictest(chosen: set[Quorums | None], default: Quorums) -> Quorums | None:
    """Return the quorum that is enough for several commands. None stands for the default."""
    return chosen.pop() if len(chosen) == 1 else reduce(Quorums.larger, [quorum or default for quorum in chosen])


def resolve_quorum(text: str, n: int) -> int:
    """Return how many of `n` replicas `one`, `quorum`, `all` or a number means. A number may exceed `n`."""
    words = {"one": 1, "quorum": n // 2 + 1, "all": n}
    return words[text] if text in words else int(text)


def configured_quorums(settings: Settings, *, members: int | None = None, database: int | None = None) -> Quorums:
    """Return the quorums of a database, or else those of the cluster."""
    n = settings.replication_factor if members is None else min(settings.replication_factor, members)
    read, write = settings.read_quorum, settings.write_quorum
    if database is not None:
        read = settings.of_database(Databases.read_quorum, database) or read
        write = settings.of_database(Databases.write_quorum, database) or write
    words = (read, write, settings.primary_read_quorum, settings.primary_write_quorum)
    return Quorums(n, *(resolve_quorum(word, n) for word in words))


def joint_quorums(parts: Sequence[Quorums], *, n: int, answering: int) -> Quorums:
    """Return the quorums among `n` nodes that contain a quorum of each of some replica sets.

    The `n` nodes are those of all sets. If fewer are `answering`, the nodes of one set are fallbacks for the absent
    ones of another. Like all fallbacks they count for R and W only.
    """
    if len(parts) == 1:
        return parts[0]
    return Quorums(
        n,
        r=max([_among(answering, needed=part.r, replicas=part.n) for part in parts]),
        w=max([_among(answering, needed=part.w, replicas=part.n) for part in parts]),
        pr=max([_among(n, needed=part.pr, replicas=part.n) for part in parts]),
        pw=max([_among(n, needed=part.pw, replicas=part.n) for part in parts]),
        regions=max([part.regions for part in parts]),
    )


def joint_majority(sets: Sequence[AbstractSet[NodeId]], *, answering: AbstractSet[NodeId]) -> Quorums:
    """Return how many of the `answering` nodes are sure to include a majority of each of some replica sets.

    They are enough whenever they have these majorities. The answer of any other node must not be counted.
    """
    needed = max([len(answering - replicas) + len(replicas) // 2 + 1 for replicas in sets])
    return Quorums(len({node for replicas in sets for node in replicas}), needed, needed, needed, needed)


def _among(n: int, *, needed: int, replicas: int) -> int:
    """Return how many of `n` nodes are sure to include `needed` of some `replicas`, even if all others answer first."""
    return max(n - replicas, 0) + needed if needed else 0
