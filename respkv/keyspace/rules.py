"""What commands have to know about their cluster and their database. Pure.

Rule: Each such fact is an argument here, and none has a default. Commands also run on copies of keys (see
`engine.plans.scratch`), where a fact that was set later would be missing, and they would silently do something else.
"""

from __future__ import annotations

from collections.abc import Callable


class Rules:
    """The rules by which a `Keyspace` changes keys."""

    def __init__(
        self,
        *,
        has_regions: Callable[[], bool],
        has_one_order: bool,
        place_in: Callable[[int], int],
        want_unions: Callable[[], bool],
        want_receipts: Callable[[], bool],
        want_bounds: Callable[[], bool],
        expects_other_leaders: Callable[[], bool],
        require_field_expiry: Callable[[], None],
    ) -> None:
        self.has_regions = has_regions
        self.has_one_order = has_one_order
        """Whether all keys belong to a linearizable database. A leader has keys of both kinds, and rehearses those."""
        self.place_in = place_in
        """Returns the place of the leader among the replicas of a partition."""
        self.want_unions = want_unions
        """Returns whether the format in use has the cells of `datatypes.types.unions`."""
        self.want_receipts = want_receipts
        """Returns whether removals may leave receipts (see `resets`)."""
        self.want_bounds = want_bounds
        """Returns whether the format in use has bounds (see `datatypes.elements.cells`)."""
        self.expects_other_leaders = expects_other_leaders
        """Returns whether another node may lead the same keys at present."""
        self.require_field_expiry = require_field_expiry
        """Raises RefusalError or NotReadyError unless the format in use lets fields expire."""
