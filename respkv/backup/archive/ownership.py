"""Finds out whether this data directory has written the chains of its node, or is a copy. It stores no object.

A restored snapshot of a volume looks like the original. But the archive then has pieces that the snapshot has never
claimed (see `claims`).

Rule 1: A listing may be incomplete. It is trusted only if it shows the chain and the piece that this directory has
written last, or if those really are gone. A later base in an index counts like a later piece.
Rule 2: A copy takes over only after the other directory has written nothing for `SILENCE_S`.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from respkv.backup.archive import layout
from respkv.backup.archive.claims import Claim, Claims, claim_on
from respkv.backup.archive.layout import ID, INDEX, LOG, ChainIndex
from respkv.backup.archive.local_log import LocalLog
from respkv.backup.archive.shipping import (
    Place,
    Progress,
    give_up_chain,
    is_in_log,
    last_progress,
    pieces_in,
    saved_progress,
)
from respkv.backup.archive.storage import Storage, StorageUnreachableError
from respkv.engine.archiving import Role
from respkv.errors import DamageError
from respkv.storage.disk.holds import ARCHIVE_HOLD, hold_path

SILENCE_S: Final = 10.0
"""A running node stores a piece every three seconds."""


class Ownership:
    """Compares the chains of one node with the claims of its directory. Methods raise StorageUnreachableError."""

    def __init__(self, storage: Storage, directory: Path, place: Place) -> None:
        self.storage = storage
        self._directory = directory
        self._place = place
        self._folder = f"{place.cluster}/{place.node}"
        self._foreign: dict[str, Claim] = {}
        """The chains that another directory has written to, and how far each reaches."""
        self._grown_at = 0.0
        self._is_silent = self._has_grown = False

    def look(self, now: float) -> Role:
        """Return this directory's role. Repeated calls show whether another one still writes. `now` is monotonic."""
        claims, chains = Claims(self._directory), self._chains()
        progress = last_progress(self._directory)
        if progress and not progress.is_claimed and progress.chain in chains and not claims.is_copy:
            claims.add_all(self._claims_of_earlier_release(progress, chains))
        found = dict(self._foreign)
        for chain in chains:
            known = found.get(chain) or claims.of(chain)
            if (reach := self._reach(chain, known)).end > known.end:
                found[chain] = reach
        if found != self._foreign:
            self._foreign, self._grown_at, self._has_grown = found, now, bool(self._foreign)
        self._is_silent = now >= self._grown_at + SILENCE_S
        if found:
            return Role.RIVAL if self._has_grown and not self._is_silent else Role.COPY
        return Role.ORIGINAL if chains else Role.NEW

    def take_over(self) -> bool:
        """Claim the pieces that the last `look` has found. Returns False if rule 2 does not allow that yet."""
        if not self._is_silent:
            return False
        progress = last_progress(self._directory)
        if progress and self._foreign.get(progress.chain, Claim()).end > progress.position:
            give_up_chain(self._directory)
        Claims(self._directory).add_all(self._foreign)
        self._foreign = {}
        return True

    def _chains(self) -> list[str]:
        progress = saved_progress(self._directory, self._place)
        if progress is None:
            self.storage.make_root()
        chains = [f"{self._folder}/{name}" for name in self.storage.folders(self._folder) if ID.fullmatch(name)]
        if progress and progress.chain not in chains:
            self._check_missing(f"{progress.chain}/{INDEX}")
        return chains

    def _reach(self, chain: str, known: Claim) -> Claim:
        """Return how far a chain reaches in the archive, or `known` if it reaches no further."""
        reach, is_listed = known, False
        for claim in map(claim_on, pieces_in(self.storage, chain, start=known.start)):
            reach, is_listed = max(reach, claim), is_listed or claim == known
        if reach.end > known.end:
            return reach
        if known.piece and not is_listed:
            self._check_missing(f"{chain}/{LOG}/{known.piece}")
        return max([known, *(Claim(base.position, known.start) for base in self._index_of(chain).bases)])

    def _check_missing(self, name: str) -> None:
        with suppress(DamageError):
            self.storage.get(name)
            raise StorageUnreachableError("the listing of the archive lacks an object that exists")

    def _index_of(self, chain: str) -> ChainIndex:
        with suppress(DamageError):
            return layout.unpack(INDEX, self.storage.get(f"{chain}/{INDEX}"), ChainIndex)
        return ChainIndex(0)

    def _claims_of_earlier_release(self, progress: Progress, chains: list[str]) -> dict[str, Claim]:
        """Return the claims for a directory of release 0.6.0, which kept none.

        The directory counts as the writer of its current chain, and of all chains that began earlier.
        """
        own = Claim(progress.position, progress.position)
        with suppress(DamageError):
            log = LocalLog(self._directory, hold_path(self._directory, ARCHIVE_HOLD))
            for name in pieces_in(self.storage, progress.chain, start=progress.position):
                if name.start == progress.position and is_in_log(name, log):
                    own = max(own, claim_on(name))
        earlier = [
            chain
            for chain in chains
            if chain != progress.chain
            and all(each.clocks.stamp <= progress.clocks.stamp for each in self._index_of(chain).standings[:1])
        ]
        return {chain: self._reach(chain, Claim()) for chain in earlier} | {progress.chain: own}
