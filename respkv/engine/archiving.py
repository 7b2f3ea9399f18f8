"""What a node knows about its archive, for INFO and `respkv status`. A child process ships it. Pure.

Rule 1: The members of a cluster write to an archive only while no more of them are copies than originals. So a restored
node goes on in its living cluster, and a trial on copied directories does not. RESPKV CLAIM-ARCHIVE overrules this.
Rule 2: Only the members with the same `archive-url` count. A copy with an archive of its own is the original of that.
"""

from __future__ import annotations

import enum
from collections import Counter
from typing import Final

import msgspec

from respkv.cluster import published
from respkv.cluster.gossip import Membership
from respkv.cluster.members import MemberState
from respkv.errors import ClientError
from respkv.moments.recorder import Recorder
from respkv.transport.turn import Turn

ROLE_KEY: Final = "archive_role"
"""In gossip: ROLE,DIGEST OF THE URL,1 while RESPKV CLAIM-ARCHIVE is in force. Release 0.6.0 ignores it."""
CLAIM_S: Final = 60.0
"""How long RESPKV CLAIM-ARCHIVE is in force. It must not wait until somebody stops production."""


class Role(enum.Enum):
    """What a node's directory is to the archive."""

    UNKNOWN = ""
    NEW = "new"
    """The archive has nothing of this node."""
    ORIGINAL = "original"
    """This directory has written all that the archive has of this node."""
    COPY = "copy"
    """Another directory has written some of it."""
    RIVAL = "rival"
    """That other directory is still writing."""


class Report(msgspec.Struct, frozen=True):
    """A line that the child sends to its node."""

    reaches_ms: int = 0
    """Up to when the archive has this node's data, in unix ms. 0 if that is not known, or it has no base yet."""
    problem: str = ""
    wants_state: bool = False
    """Whether a new base waits for a state note."""
    role: Role = Role.UNKNOWN
    url_digest: str = ""
    asks: bool = False
    """Whether the child waits for the answer of `may_write`: the byte 0 or 1."""


class Archiving:
    """The archive of one node. It does nothing without `archive-url`."""

    def __init__(self, turn: Turn, membership: Membership, recorder: Recorder, *, is_on: bool) -> None:
        self._turn = turn
        self._membership = membership
        self._recorder = recorder
        self._is_on = is_on
        self._state = published.Archive(turn.wall_ms, is_begun=False, problem="")
        self._role, self._url_digest = Role.UNKNOWN, ""
        self._claim_until = 0.0
        if is_on:
            recorder.begin()
            self._publish()

    def on_report(self, report: Report) -> None:
        self._role, self._url_digest = report.role, report.url_digest or self._url_digest
        if report.wants_state:
            self._recorder.note_state()
        before = self._state
        if report.reaches_ms and not before.is_begun:
            self._turn.events.append(("notice", "the archive has the data of this node"))
        if report.problem != before.problem:
            text = f"the archive is not written: {report.problem}" if report.problem else "the archive is written again"
            self._turn.events.append(("warning", text))
        is_begun = before.is_begun or report.reaches_ms > 0
        self._state = published.Archive(report.reaches_ms or before.since_ms, is_begun, report.problem)
        self._publish()

    def may_write(self) -> bool:
        """Apply rule 1."""
        roles, is_claimed = self._count_roles()
        return is_claimed or roles[Role.COPY.value] + roles[Role.RIVAL.value] <= roles[Role.ORIGINAL.value]

    def claim(self) -> None:
        """Let the copies in this cluster write to the archive. Raises ClientError."""
        if not self._is_on:
            raise ClientError("this node has no archive-url")
        if self._role is Role.UNKNOWN:
            raise ClientError(f"this node has not read its archive yet: {self._state.problem or 'try again'}")
        if self._count_roles()[0][Role.RIVAL.value]:
            raise ClientError("the original nodes still write to the archive. Stop them, or set another archive-url")
        self._claim_until = self._turn.now + CLAIM_S
        self._turn.events.append(("warning", "RESPKV CLAIM-ARCHIVE: the copies in this cluster take over the archive"))
        self._publish()

    def _count_roles(self) -> tuple[Counter[str], bool]:
        """Return the roles of the members that are up, including this node, and whether one claims the archive."""
        roles: Counter[str] = Counter()
        is_claimed = False
        for member in self._membership.members(self._turn.now):
            if member.state is not MemberState.UP:
                continue
            if ROLE_KEY in member.application:
                role, url_digest, claim, *_ = f"{member.application[ROLE_KEY]},,".split(",")
                if url_digest == self._url_digest:
                    roles[role] += 1
                    is_claimed |= claim == "1"
            elif archive := published.decode_archive(member.application.get(published.ARCHIVE)):
                roles[Role.ORIGINAL.value] += archive.is_begun and not archive.problem
        return roles, is_claimed

    def note_flush(self, database: int) -> None:
        """Let `respkv archive` list a flush that now begins to delete keys one by one."""
        self._recorder.note_flush(database)

    def _publish(self) -> None:
        self._membership.publish(published.ARCHIVE, published.encode_archive(self._state))
        is_claiming = self._turn.now < self._claim_until
        self._membership.publish(ROLE_KEY, f"{self._role.value},{self._url_digest},{int(is_claiming)}")

    def info(self) -> dict[str, int | str]:
        state = self._state
        status = "off" if not self._is_on else "failing" if state.problem else "ok" if state.is_begun else "starting"
        return {
            "archive": status,
            "archive_age_s": state.age_s(self._turn.wall_ms) if self._is_on else "",
            # Clients split the values of INFO at commas.
            "archive_problem": state.problem.replace(",", ";"),
        }
