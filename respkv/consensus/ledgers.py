"""The replies of a group that the nodes of clients may not have received. Each proposal carries them. Pure.

The node of a client (the *origin*) numbers its commands to a group within a *series*. If it loses a reply, it asks the
leader to *close* the series, and gets the series' *ledger* of replies. A command that is missing there has had no
effect, and never will. `engine.retries` is the side of the origin.

Rule 1: A reply enters the ledger in the proposal that has the write of its command.
Rule 2: No command of a closed or an earlier series runs. Closing is decided like a write.
Rule 3: A reply stays until its origin acknowledges it. If it is dropped for its age or size, the ledger records that.
Rule 4: The ledgers are valid only under the ballot that has read them from the highest proposal.
Rule 5: The messages of a script or a transaction stay with its reply until the leader has published them. An origin
that finds them in its ledger, and has not got the reply, publishes them.
Rule 6: The commands of an origin wait while its ledger exceeds `WINDOW_BYTES`. Otherwise a long pipeline would push
replies out that are still in flight.
Rule 7: A large ledger is emptied and closed when its origin is down. Otherwise every write would carry it until
`AGE_MAX_S`. One node's view is not enough for that, because the leader or its link may be at fault.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container
from enum import Enum, auto
from typing import Final

from respkv.consensus.tickets import Ledger, Ticket
from respkv.ids import NodeId

AGE_MAX_S: Final = 30.0
"""Replies are dropped when their origin has been silent for this long."""
REPLY_BYTES_MAX: Final = 1 << 20
WINDOW_BYTES: Final = 2 << 20
"""An origin's commands wait while its ledger is larger. The batch that fills it can exceed this by about 2 MiB."""
BYTES_MAX: Final = 16 << 20
"""For all replies of a group."""
SMALL_BYTES: Final = 4096
"""A ledger of this size adds little to the cost of a proposal."""
SHORT_REPLY_BYTES: Final = 256
ENTRY_BYTES: Final = 12
"""What a reply takes in a proposal besides its own bytes."""
OMITTED_REPLY: Final = b""
"""Replaces a reply for which a ledger has no room. The entry still proves that its command has run."""
REPEATABLE: Final = 0
"""The number of a command whose reply is not kept, because it can safely run again."""


class Fate(Enum):
    """What the ledger of a closed series proves about one of its commands."""

    REPLY_KEPT = auto()
    """It has run, and the ledger has its reply."""
    REPLY_OMITTED = auto()
    """It has run, but the ledger had no room for its reply."""
    NO_EFFECT = auto()
    """It has not run and never will, or it has only read. Only such a command may be sent again."""
    UNKNOWN = auto()
    """It may have run. Its entry would have been dropped by now, or the ledger could not be read."""


class Numbered:
    """The place of a command in a series."""

    __slots__ = ("ledger", "number", "ticket")

    def __init__(self, ticket: Ticket, number: int) -> None:
        self.ticket = ticket
        self.number = number
        """The key of its reply in the ledger, or `REPEATABLE`."""
        self.ledger: Ledger | None = None
        """Set by the leader before the command runs."""

    def keeps_reply(self) -> bool:
        return self.number != REPEATABLE

    def is_closed(self) -> bool:
        return self.ledger is not None and self.ledger.is_closed


class Ledgers:
    """The ledgers of one group, on its leader."""

    def __init__(self, by_origin: dict[NodeId, Ledger]) -> None:
        self.by_origin = by_origin
        self._heard_at: dict[NodeId, float] = {}
        """By this node's clock, so that no clock of a former leader matters."""
        self.trim_at = 0.0 if any(len(each.replies) > 0 for each in by_origin.values()) else math.inf
        """When an idle leader has to propose again, so that the replies of the last proposal leave the disks."""

    def admit(self, ticket: Ticket, now: float) -> Ledger:
        """Drop the replies that a ticket acknowledges. Returns its ledger, which is closed if its series is over."""
        ledger = self._latest(ticket.origin, ticket.series)
        if ledger.series != ticket.series:
            return Ledger(ticket.series, is_closed=True)
        self._heard_at[ticket.origin] = now
        replies, floor = ledger.replies, ticket.floor
        for number in ticket.received:
            replies.pop(number, None)
        if replies and min(replies) < floor:
            ledger.replies = {number: reply for number, reply in replies.items() if number >= floor}
        if ledger.messages:
            ledger.messages = {number: each for number, each in ledger.messages.items() if number in ledger.replies}
        return ledger

    def close(self, origin: NodeId, series: int, now: float) -> Ledger:
        """End a series, and return its ledger, or that of the origin's later series."""
        ledger = self._latest(origin, series)
        if ledger.series == series:
            ledger.is_closed, self._heard_at[origin] = True, now
        return ledger

    def _latest(self, origin: NodeId, series: int) -> Ledger:
        """Return the ledger of an origin. A later series proves that the origin has finished with the earlier ones."""
        ledger = self.by_origin.get(origin)
        if ledger is None or ledger.series < series:
            if ledger is not None:
                ledger.is_closed = True  # Blocked commands still refer to it.
            ledger = self.by_origin[origin] = Ledger(series)
        return ledger

    def larger_than(self, size_bytes: int) -> list[NodeId]:
        """Return the origins whose replies exceed a size."""
        return [origin for origin, ledger in self.by_origin.items() if replies_bytes(ledger) > size_bytes]

    def drop_dead(self, is_dead: Callable[[NodeId], bool]) -> None:
        """Empty and close the large ledgers of origins that are down (rule 7)."""
        for origin in self.larger_than(SMALL_BYTES):
            if is_dead(origin):
                _drop_replies(self.by_origin[origin])
                self.by_origin[origin].is_closed = True

    def trim(self, now: float, *, members: Container[NodeId], room_bytes: int) -> None:
        """Apply the limits before a proposal, which has room for so many bytes of replies."""
        size, self.trim_at = 0, math.inf
        for origin, ledger in list(self.by_origin.items()):
            replies = ledger.replies
            drop_at = self._heard_at.setdefault(origin, now) + AGE_MAX_S
            if drop_at > now:
                if replies:
                    self.trim_at = min(self.trim_at, drop_at)
                size += ENTRY_BYTES * len(replies) + replies_bytes(ledger)
                for messages in ledger.messages.values():
                    size += sum([ENTRY_BYTES + len(channel) + len(text) for _, channel, text in messages])
            elif origin not in members:
                del self.by_origin[origin], self._heard_at[origin]
            elif replies:
                _drop_replies(ledger)
        if size > min(room_bytes, BYTES_MAX):
            self._make_room(size - min(room_bytes, BYTES_MAX))

    def _make_room(self, excess_bytes: int) -> None:
        """Drop the messages, which the leader will probably publish itself, and then replies.

        Long replies go first, and of those the oldest, which have most likely arrived.
        """
        for ledger in self.by_origin.values():
            excess_bytes -= sum([len(message.text) for messages in ledger.messages.values() for message in messages])
            ledger.messages = {}
        kept = [
            (len(reply) > SHORT_REPLY_BYTES, len(ledger.replies) - place, len(reply), origin, number)
            for origin, ledger in self.by_origin.items()
            for place, (number, reply) in enumerate(ledger.replies.items())
        ]
        for _, _, length, origin, number in sorted(kept, reverse=True):
            if excess_bytes <= 0:
                return
            self.by_origin[origin].replies[number] = OMITTED_REPLY
            excess_bytes -= length


def replies_bytes(ledger: Ledger) -> int:
    size = 0
    for reply in ledger.replies.values():
        size += len(reply)
    return size


def _drop_replies(ledger: Ledger) -> None:
    ledger.dropped, ledger.replies, ledger.messages = max(ledger.dropped, *ledger.replies), {}, {}


def keep(ledger: Ledger, number: int, reply: bytes) -> None:
    """Enter the reply of a command that has run."""
    ledger.replies[number] = reply if len(reply) <= REPLY_BYTES_MAX else OMITTED_REPLY


def fate_in(ledger: Ledger, number: int) -> Fate:
    """Return what has become of a command. Its series must be closed."""
    if number in ledger.replies:
        return Fate.REPLY_OMITTED if ledger.replies[number] == OMITTED_REPLY else Fate.REPLY_KEPT
    return Fate.UNKNOWN if number <= ledger.dropped else Fate.NO_EFFECT
