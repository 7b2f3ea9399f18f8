"""Bugs in change streams: each one breaks a rule of `node.upkeep.change_streams` or of its helpers."""

from __future__ import annotations

from typing import Any

from respkv.backup import export
from respkv.config import change_streams as directives
from respkv.moments.notes import BacklogNote, Changes, backlog_note
from respkv.node.node import Node
from respkv.node.upkeep.backlog import Backlog
from respkv.node.upkeep.change_collector import _Window
from respkv.node.upkeep.change_streams import CHECKPOINT_BYTES_MAX, ChangeStreams
from respkv.storage.changes import Change
from tests.simulation.bug import Patch, bug


@bug("only the first replica reports")
def first_replica() -> list[Patch]:
    """The other replicas rely on the first one."""
    on_changes = ChangeStreams.on_changes

    def if_first(self: ChangeStreams, changes: list[Change]) -> None:
        placements = self._local.cluster.ring.placements
        on_changes(self, [each for each in changes if placements[each[0]].stored[0] == self._local.me])

    return [(ChangeStreams, "on_changes", if_first)]


@bug("late report taken for a duplicate")
def late_duplicate() -> list[Patch]:
    """The leader drops names that it has already written."""
    add, seen = _Window.add, set[bytes]()

    def add_unseen(self: _Window, database: int, value: bytes, names: list[bytes]) -> None:
        add(self, database, value, [name for name in names if name not in seen])
        seen.update(names)

    return [(_Window, "add", add_unseen)]


@bug("name stays in the backlog while it is sent")
def stays_while_sent() -> list[Patch]:
    """A change is joined with a report that is under way."""
    add = Backlog.add

    def unless_sent(self: Backlog, database: int, name: bytes, now: float) -> None:
        if self.sent is None or name not in self.sent.names.get(database, ()):
            add(self, database, name, now)

    return [(Backlog, "add", unless_sent)]


@bug("failed report is dropped")
def failed_report() -> list[Patch]:
    """Its names do not return to the backlog."""
    end_report = Backlog.end_report
    return [(Backlog, "end_report", lambda self, **_: end_report(self, failed=[]))]


@bug("start ignores the backlog's note")
def note_ignored() -> list[Patch]:
    """A start takes only the keys after the note."""
    restore = ChangeStreams._restore
    return [(ChangeStreams, "_restore", lambda self, _, logged_keys: restore(self, Changes(), logged_keys))]


@bug("start ignores the keys after the note")
def logged_keys_ignored() -> list[Patch]:
    """A start takes only the note."""
    restore = ChangeStreams._restore
    return [(ChangeStreams, "_restore", lambda self, changes, _: restore(self, changes, []))]


@bug("no note after a freeze")
def no_note() -> list[Patch]:
    """The log is deleted with the only record of the backlog."""
    return [(ChangeStreams, "note_freeze", lambda _: None)]


@bug("note lacks its own turn")
def early_note() -> list[Patch]:
    """The note at the end of a turn has the backlog of its beginning."""
    turn, take_checkpoint, early = Node.turn, ChangeStreams.take_checkpoint, dict[ChangeStreams, Changes]()

    def remembering(self: Node, *arguments: Any, **options: Any) -> Any:
        early[self.change_streams] = self.change_streams.backlog.summary(CHECKPOINT_BYTES_MAX)
        return turn(self, *arguments, **options)

    def outdated(self: ChangeStreams) -> tuple[int, bytes]:
        take_checkpoint(self)
        return backlog_note(BacklogNote(early[self], self._patterns, self._flush_stamps))

    return [(Node, "turn", remembering), (ChangeStreams, "take_checkpoint", outdated)]


@bug("full backlog drops names")
def silent_overflow() -> list[Patch]:
    """No rescan takes their place."""
    rescan = Backlog.rescan

    def forget_if_full(self: Backlog, database: int, now: float) -> None:
        if self.size_bytes > self.bytes_max:
            self.forget(database)
        else:
            rescan(self, database, now)

    return [(Backlog, "rescan", forget_if_full)]


@bug("joining node reports its copies")
def copies_reported() -> list[Patch]:
    """A node also reports the partitions for which it does not count yet."""

    def report_all(self: ChangeStreams, changes: list[Change]) -> None:
        for _, key, record in changes:
            if len(record):
                self._add(key, self._local.turn.now)
        self._start()

    return [(ChangeStreams, "on_changes", report_all)]


@bug("no rescan after a start from a copy")
def copy_unreported() -> list[Patch]:
    """The node trusts the note in the copied log."""
    return [(ChangeStreams, "note_copy", lambda _: None)]


@bug("no rescan after a recovery")
def recovery_unreported() -> list[Patch]:
    """A recovery counts as an ordinary change of the ring."""
    return [(ChangeStreams, "_has_recovered", lambda _: False)]


@bug("backup has the change streams")
def streams_saved() -> list[Patch]:
    """They are saved like any other key, with their groups."""
    return [(export, "streams_in", lambda _: set())]


@bug("any database may hold the streams")
def any_home() -> list[Patch]:
    """Nothing checks that it is linearizable, and not watched itself."""
    return [(directives, "problem_of", lambda _: "")]


@bug("sender stops after an exception")
def sender_stops() -> list[Patch]:
    """Only the next change starts it again."""
    return [(ChangeStreams, "_on_ended", lambda self, _: setattr(self, "_is_sending", False))]
