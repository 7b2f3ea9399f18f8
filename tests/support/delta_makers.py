"""Random deltas of two collections."""

from __future__ import annotations

import random

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.versions.records import HASH, LIST, SORTED_SET, pack_stamp

KEYS = (b"a", b"b")


class Leader:
    """Makes deltas, as the leader of some keys does."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.stamp = 1 << 50
        self.copies = {key: Collection(CausalContext()) for key in KEYS}

    def change(self) -> list[bytes]:
        """Change one of the collections. Returns [key, delta, ...]."""
        rng = self.rng
        key = rng.choice(KEYS)
        copy = self.copies[key]
        self.stamp += 1
        version = pack_stamp(self.stamp) + b"an actor"
        if rng.random() < 0.03:
            copy.clear(version)
        else:
            part = copy.part(rng.choice((HASH, LIST, SORTED_SET)), version)
            for _ in range(rng.randrange(1, 6)):
                name = b"%d" % rng.randrange(60)
                if rng.random() < 0.6:
                    part.put(name, pack_stamp(rng.randrange(9)))
                else:
                    part.remove(name)
        return [word for delta in copy.take_deltas() for word in (key, delta)]
