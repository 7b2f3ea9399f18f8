"""Records in a data directory how far the directory has written each chain. Such a record is called a claim.

A piece beyond the claim must come from another directory with the same node id: from a copy, or from the original.

Rule 1: A piece is claimed before it is stored. So after a crash, no piece of this directory looks like another's.
Rule 2: The file of claims outlives the hold and a change of `archive-url`. A node empties the file when it starts on a
directory that is a copy.
"""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from respkv.backup.archive.layout import PieceName
from respkv.errors import DamageError
from respkv.storage.disk.files import read_checked, write_atomic
from respkv.storage.disk.holds import ARCHIVE_CLAIMS

CHAINS_MAX: Final = 1000
"""Beyond this number, the oldest claims are dropped. Their chains were deleted long ago, unless a node begins a chain
every few minutes."""


class Claim(NamedTuple):
    """The log position up to which a chain is written. Claims sort by that position."""

    end: int = 0
    start: int = 0
    """Where the last piece begins."""
    piece: str = ""
    """The name of the last piece, if it is known."""


def claim_on(name: PieceName) -> Claim:
    return Claim(name.end, name.start, str(name))


class _Saved(msgspec.Struct):
    chains: dict[str, Claim] = {}
    next_chain: str = ""


class Claims:
    """The claims of one directory. Methods raise StorageError."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / ARCHIVE_CLAIMS
        self._saved = _Saved()
        self.is_copy = False
        """Whether the directory was copied, and has claimed nothing since. Also true if the file is damaged."""
        try:
            if (content := read_checked(self._path)) is not None:
                self._saved = msgspec.json.decode(content, type=_Saved)
        except DamageError, msgspec.DecodeError:
            self.is_copy = True

    def of(self, chain: str) -> Claim:
        return self._saved.chains.get(chain, Claim())

    def next_chain(self, folder: str) -> str:
        """Return the name for a new chain.

        The name stays the same until it is claimed, so repeated failures leave only one unfinished chain behind.
        """
        if not self._saved.next_chain.startswith(f"{folder}/"):
            self._saved.next_chain = f"{folder}/{secrets.token_hex(8)}"
            self.add_all({})
        return self._saved.next_chain

    def add(self, chain: str, name: PieceName | None) -> None:
        """Claim a chain up to a piece. `name` is None for a chain that has no piece yet."""
        self.add_all({chain: claim_on(name) if name else Claim()})

    def add_all(self, claims: dict[str, Claim]) -> None:
        saved = self._saved
        for chain, claim in claims.items():
            saved.chains[chain] = max(claim, saved.chains.pop(chain, claim))
        saved.chains = dict(list(saved.chains.items())[-CHAINS_MAX:])
        if saved.next_chain in claims:
            saved.next_chain = ""
        write_atomic(self._path, msgspec.json.encode(saved))

    def drop_all(self) -> None:
        """Treat the directory as a copy."""
        self._saved = _Saved()
        write_atomic(self._path, b"")
