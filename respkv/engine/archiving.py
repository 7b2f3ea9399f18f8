"""What a node knows about its archive, for INFO and `respkv status`. A child process ships it. Pure."""

from __future__ import annotations

import msgspec

from respkv.cluster import published
from respkv.cluster.gossip import Membership
from respkv.moments.recorder import Recorder
from respkv.transport.turn import Turn


class Report(msgspec.Struct, frozen=True):
    """A line that the child sends to its node."""

    reaches_ms: int = 0
    """Up to when the archive has this node's data, in unix ms. 0 if that is not known, or it has no base yet."""
    problem: str = ""
    wants_state: bool = False
    """Whether a new base waits for a state note."""


class Archiving:
    """The archive of one node. It does nothing without `archive-url`."""

    def __init__(self, turn: Turn, membership: Membership, recorder: Recorder, *, is_on: bool) -> None:
        self._turn = turn
        self._membership = membership
        self._recorder = recorder
        self._is_on = is_on
        self._state = published.Archive(turn.wall_ms, is_begun=False, problem="")
        if is_on:
            recorder.begin()
            self._publish()

    def on_report(self, report: Report) -> None:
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

    def note_flush(self, database: int) -> None:
        """Let `respkv archive` list a flush that now begins to delete keys one by one."""
        self._recorder.note_flush(database)

    def _publish(self) -> None:
        self._membership.publish(published.ARCHIVE, published.encode_archive(self._state))

    def info(self) -> dict[str, int | str]:
        state = self._state
        status = "off" if not self._is_on else "failing" if state.problem else "ok" if state.is_begun else "starting"
        return {
            "archive": status,
            "archive_age_s": state.age_s(self._turn.wall_ms) if self._is_on else "",
            "archive_problem": state.problem,
        }
