"""The decisions of the leader of a group (see `databases`). Pure: it knows neither nodes nor time.

Its methods are generators. They yield requests, and are sent the answers of a majority that has granted each. If there
is no such majority, the caller goes on with the same request later, or drops the generator and calls `give_up`.

Rule 1: Each proposal carries the write before it, which replicas merge into their stores. So every decided write is in
the stores of a majority, or in the highest proposal of any majority.
Rule 2: A leader without a ballot gets promises from a majority. It proposes their highest proposal again under its own
ballot, with both writes, and stamps above it from then on.
Rule 3: After that, it merges what a majority holds of a key before it first uses the key.
Rule 4: Commands that have changed nothing reply once a majority has confirmed the ballot, in a round that began after
they ran. A ballot in the question of rule 3 would not do: before its answer, a repair can bring half of a later
leader's transaction.
Rule 5: Nothing builds on a write of unknown fate. So no further generator begins until the last one has ended, or the
ballot is dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final

from respkv.consensus.ballots import (
    NO_BALLOT,
    Kind,
    Proposal,
    Request,
    Write,
    ballot_of,
    ledgers_in,
    new_promise,
    new_proposal,
    writes_in,
)
from respkv.consensus.ledgers import Ledgers
from respkv.ids import NodeId
from respkv.transport.bounds import bytes_in
from respkv.versions.clock import HybridClock
from respkv.versions.records import newest_stamp_of, stamp_of, stamped

Learning = Generator[Request | Write, list[bytes]]
"""Besides requests, it yields writes that are decided. The caller merges each into its store before it goes on."""
KEY_OVERHEAD_BYTES: Final = 100


class Proposer:
    """The state of one node as the leader of one database."""

    def __init__(self, me: NodeId, clock: HybridClock, actor: Callable[[], bytes]) -> None:
        self._me = me
        self._clock = clock
        self._actor = actor
        self._promise = b""
        """What a majority has promised to this node, or nothing."""
        self.ballot = NO_BALLOT
        """The ballot of that promise, or NO_BALLOT until this node has taken over."""
        self._last = Proposal([], [])
        """The last proposal that was decided."""
        self._is_proposing = False
        """Whether the fate of a proposal is unknown."""
        self.known: set[bytes] = set()
        """Some of the keys of which the store has all decided writes (rule 3)."""
        self.known_bytes = 0
        self.ledgers = Ledgers({})
        """Valid while this node has its ballot. Each proposal carries them."""

    @property
    def is_at_rest(self) -> bool:
        """Whether its last proposal names no key. Until then, the last write may be in no store but its own."""
        return not self._last.decided and not self._last.proposed

    def carried_bytes(self) -> int:
        """Return the length of the last write, which the next proposal carries."""
        return bytes_in(self._last.proposed)

    def take_over(self, highest_seen: bytes) -> Learning:
        """Get a ballot above one that this node has seen, and finish what earlier leaders may have decided."""
        clock = self._clock
        clock.absorb(stamp_of(highest_seen) if highest_seen else 0)
        promise = new_promise(stamped(clock.next(), self._actor()), self._me)
        # A node that the others do not see as the leader must not store a promise, because repairs would spread it.
        yield Request(Kind.CANVASS, promise)
        highest = max((yield Request(Kind.PROMISE, promise)))
        clock.absorb(newest_stamp_of(highest))
        found, self.ledgers = writes_in(highest), Ledgers(ledgers_in(highest))
        yield found.decided
        yield from self._decide(ballot_of(promise), found)
        self._promise, self.ballot = promise, ballot_of(promise)

    def propose(self, write: Write) -> Learning:
        """Decide the next write. An empty one only brings the last one into the stores."""
        assert self._promise, "rule 2: a leader takes over before it proposes"
        return self._decide(self.ballot, Proposal(self._last.proposed, write))

    def _decide(self, ballot: bytes, proposal: Proposal) -> Learning:
        assert not self._is_proposing, "rule 5: no write builds on one of unknown fate"
        self._is_proposing = True
        yield Request(Kind.PROPOSE, new_proposal(ballot, self._clock.next(), proposal, self.ledgers.by_origin))
        self._last, self._is_proposing = proposal, False
        yield proposal.proposed

    def confirm(self) -> Learning:
        """Make sure that no other leader had decided anything when this was called."""
        assert self._promise, "rule 2: a leader takes over before it reads"
        assert not self._is_proposing, "rule 5: no read builds on a write of unknown fate"
        yield Request(Kind.CONFIRM, self._promise)

    def unknown(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return the keys about which a majority has to be asked."""
        return [key for key in keys if key not in self.known]

    def note_asked(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            self.known.add(key)
            self.known_bytes += len(key) + KEY_OVERHEAD_BYTES

    def give_up(self) -> None:
        self._promise, self.ballot, self._last = b"", NO_BALLOT, Proposal([], [])
        self._is_proposing, self.ledgers = False, Ledgers({})
        self.forget_keys()

    def forget_keys(self) -> None:
        self.known, self.known_bytes = set(), 0
