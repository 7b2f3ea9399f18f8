"""Which keys keep siblings: the directive `conflict-resolution`, and its exceptions by prefix."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from respkv.databases import is_linearizable, shown

SIBLINGS_WORD: Final = "siblings"


class ConflictPolicy:
    """Decides whether the last of several concurrent writes wins, or all of them are kept."""

    __slots__ = ("_default", "_prefixes", "is_used")

    def __init__(self, default: str = "lww", prefixes: Sequence[str] = ()) -> None:
        """`default` is `lww` or `siblings`. `prefixes` are pairs of a prefix and its policy."""
        self._default = default == SIBLINGS_WORD
        pairs = [
            (prefix.encode(), policy == SIBLINGS_WORD)
            for prefix, policy in zip(prefixes[::2], prefixes[1::2], strict=True)
        ]
        # The longest matching prefix decides.
        self._prefixes = sorted(pairs, key=lambda pair: len(pair[0]), reverse=True)
        self.is_used = self._default or any(keeps for _, keeps in self._prefixes)
        """Whether any key keeps siblings."""

    def keeps_siblings(self, key: bytes) -> bool:
        """Whether all concurrent writes of a key are kept. The prefixes apply in all available databases."""
        if is_linearizable(key):
            return False
        name = shown(key)
        for prefix, keeps in self._prefixes:
            if name.startswith(prefix):
                return keeps
        return self._default
