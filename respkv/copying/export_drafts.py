"""Replaces a large key of an export's target only after all pieces of its new value were accepted.

The pieces go into a *draft*, a temporary key in the same slot, and RENAME then puts it in place.

Rule: If a piece is refused, the key keeps its old value.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Final

from respkv.copying.export_target import Target
from respkv.copying.large_keys import LargeKeys, StepsFor
from respkv.copying.redis_source import LeftOutError
from respkv.placement.slots import key_slot

WRITE_AGAIN: Final = "its new value was accepted under a temporary name, but could not be renamed"
"""The caller has to read the key again and repeat the write, which then goes to the key itself."""


def draft_of(key: bytes) -> bytes:
    """Return a name in the slot of the key. It begins with the key, so that the user's key patterns cover it."""
    slot = key_slot(key)
    names = (b"%b:respkv-draft:%d" % (key, number) for number in count())
    return next(name for name in names if key_slot(name) == slot)


class DraftedKeys(LargeKeys):
    """Writes through a draft if the key exists."""

    _tried: frozenset[bytes] = frozenset()
    """The keys that have failed with `WRITE_AGAIN`, until their next write."""

    def _replace(self, key: bytes, steps_for: StepsFor, last_expiry: Callable[[], int | None]) -> bool:
        is_tried, self._tried = key in self._tried, self._tried - {key}
        if is_tried or self._need([b"EXISTS", key]) == [0]:
            return super()._replace(key, steps_for, last_expiry)
        draft = draft_of(key)
        if not super()._replace(draft, steps_for, last_expiry):
            self._need([b"DEL", key])
            return False
        # RENAME of respkv copies the whole value in one step, and refuses one that is larger than memory.
        is_respkv = isinstance(self._cluster, Target) and self._cluster.is_respkv
        if not is_respkv and self._cluster.ask([b"RENAME", draft, key]) == [b"OK"]:
            return True
        self._need([b"DEL", draft])
        self._tried |= {key}
        raise LeftOutError(WRITE_AGAIN)
