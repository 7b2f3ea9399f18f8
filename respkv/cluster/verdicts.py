"""Which nodes the complaints of their peers show to be unfit to lead. Pure.

A node *complains* about a peer that does not answer it in time (see `detector`). That alone does not say which of the
two is at fault, so a `Jury` compares the complaints of several nodes. `fitness` keeps and spreads its verdicts.

Rule 1: One complaint moves nothing. A node that two others complain about is unfit.
Rule 2: If two nodes complain only about each other while a third one reaches both, the link between them is broken.
Both are unfit then, so that a replica leads which both can reach.
Rule 3: A node that complains about half of its region is cut off itself, and its complaints do not count.
Rule 4: A failed link between regions makes nobody unfit. So one of the two complaints must come from the node's own
region, unless the node is alone there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from respkv.ids import NodeId


class Jury:
    """The complaints that one node knows at one moment."""

    def __init__(self, complaints: Mapping[NodeId, Collection[NodeId]], regions: Mapping[NodeId, str]) -> None:
        """`complaints` has the peers that each node complains about. `regions` has the region of each member."""
        self._regions = regions
        self._sizes = Counter(regions.values())
        self.accusers: dict[NodeId, list[NodeId]] = {}
        """For each node, the peers whose complaints about it count, in order."""
        for accuser in sorted(complaints):
            if not self._is_cut_off(accuser, complaints[accuser]):
                for node in complaints[accuser]:
                    self.accusers.setdefault(node, []).append(accuser)

    def _is_cut_off(self, node: NodeId, accused: Collection[NodeId]) -> bool:
        region = self._regions[node]
        count = len([other for other in accused if self._regions[other] == region])
        return count > 1 and 2 * count >= self._sizes[region]

    def may_judge(self, judge: NodeId, *, about: NodeId) -> bool:
        """Return whether a complaint is more than the confirmation of another one (rule 4)."""
        region = self._regions[about]
        return self._regions[judge] == region or self._sizes[region] == 1

    def failed_nodes(self) -> list[NodeId]:
        """Return the nodes that are unfit by rule 1."""
        return [
            node
            for node, accusers in self.accusers.items()
            if len(accusers) > 1 and any(self.may_judge(accuser, about=node) for accuser in accusers)
        ]

    def broken_links(self) -> list[tuple[NodeId, NodeId]]:
        """Return the pairs of rule 2. The caller still has to find out whether it reaches both."""
        return [
            (node, accusers[0])
            for node, accusers in self.accusers.items()
            if len(accusers) == 1
            and node < accusers[0]
            and self.accusers.get(accusers[0]) == [node]
            and self.may_judge(node, about=accusers[0])
            and self.may_judge(accusers[0], about=node)
        ]
