"""Runs the commands of EXEC as a session without a socket, whose replies form one array. Pure.

The commands begin in order, like those of any connection. Commands on different keys do not wait for each other.
"""

from __future__ import annotations

from collections.abc import Callable

from respkv.coordinator.batches import LONG_VALUE_BYTES
from respkv.engine.client import Client
from respkv.engine.plans.transaction import TOO_LONG, with_stored_names
from respkv.engine.retries import SILENT_LEADER
from respkv.engine.spec import Command, Queued
from respkv.engine.table import find_with_subcommand
from respkv.errors import Outcome, OverloadedError
from respkv.node.clients.dispatch import Dispatcher
from respkv.node.clients.session import Session
from respkv.resp.writer import array
from respkv.storage.load_queue import DISK_OVERLOADED
from respkv.transport.bounds import bytes_in


class Transaction(Session):
    """The commands of one EXEC, which run in the name of a client."""

    runs_inside_exec = True
    __slots__ = ("_client", "_is_done", "_left_bytes", "_not_begun", "_on_done", "_replies")

    def __init__(self, dispatcher: Dispatcher, client: Client, count: int, *, on_done: Callable[[bytes], None]) -> None:
        """`count` commands have to be enqueued together."""
        super().__init__(
            client.id, dispatcher=dispatcher, reader=None, address=client.address, local_address=client.local_address
        )
        self._client = client
        self._not_begun = count
        self._on_done = on_done
        self._is_done = False
        self._replies: list[bytes] = []
        self._left_bytes = dispatcher.context.limits.reply_bytes_max
        """How many more bytes the client could get. Below 0, all replies are dropped, and commands that only read are
        skipped."""
        self._follow_client()
        self.update_fast_path()

    @property
    def subject(self) -> Client:
        return self._client

    def _follow_client(self) -> None:
        """Use the client's user, database, protocol and quorum, which the commands of the transaction can change."""
        if self.user is not self.subject.user or not self.authenticated:
            self.set_user(self.subject.user)
        self.prefix = self.subject.prefix
        self.mode = self.subject.mode
        self.resp = self.subject.resp
        self.chosen_quorums = self.subject.chosen_quorums
        self.readonly = self.subject.readonly
        self.no_touch = self.subject.no_touch

    def run(self, commands: list[list[bytes]]) -> int:
        """Begin commands until one has to wait, and return how many have begun."""
        begun = 0
        for words in commands:
            if self.prefix != self.subject.prefix:
                # A SELECT may have ended since, or the consistency of the database has changed.
                self.prefix = self.subject.prefix
                self.update_fast_path()
            is_skipped = (
                self._left_bytes < 0
                and (command := find_with_subcommand(words)) is not None
                and "readonly" in command.flags
            )
            if not self.subject.state.may_finish_commands:
                self.reply(SILENT_LEADER.reply())
            elif not is_skipped and not super().run([words]):
                break
            begun += 1
            self._collect()
        self._not_begun -= begun
        self._complete()
        return begun

    def weigh(self, reply: bytes) -> bytes:
        """Keep a reply unless all of them are dropped.

        Long ones may also gather behind a command that has not ended.
        """
        self._schedule.count_reply(len(reply))
        if len(reply) > LONG_VALUE_BYTES and len(reply) + self._pending_bytes() > self._left_bytes:
            self._left_bytes = -1
        return reply if self._left_bytes >= 0 else b""

    def _collect(self) -> None:
        self._left_bytes -= bytes_in(self.out)
        self._replies += self.out
        self.out.clear()
        if self._left_bytes < 0:
            self._replies.clear()

    def drain(self) -> None:
        """Continue after replies have arrived."""
        super().drain()
        self._collect()
        self._complete()

    def take_replies(self) -> list[bytes]:
        """Return nothing: all replies leave together, as the reply to EXEC."""
        return []

    def _carry_out(self, command: Command, words: list[bytes], keys: list[bytes]) -> bool:
        is_answered = super()._carry_out(command, words, keys)
        self.subject.update_fast_path()
        self._follow_client()
        return is_answered

    def _complete(self) -> None:
        if not (self._not_begun or self.pending or self._is_done):
            self._is_done = True
            replies, self._replies = self._replies, []
            self._on_done(TOO_LONG if self._left_bytes < 0 else array(replies))


def run_transaction(
    dispatcher: Dispatcher, client: Client, queued: Queued, *, on_done: Callable[[bytes], None]
) -> None:
    """Run the queued commands of a client. `on_done` gets the array of replies.

    The quorums of all keys are checked before the first command begins, so that all commands begin or none.
    """
    if dispatcher.is_disk_overloaded:
        raise OverloadedError(DISK_OVERLOADED, outcome=Outcome.NOTHING_DONE)
    context, coordinator = dispatcher.context, dispatcher.coordinator
    lines = [
        (command, words, command.keys.of(words)) for command, words in with_stored_names(context, client.prefix, queued)
    ]
    written = [key for command, _, keys in lines if command.is_write for key in keys]
    updated = [key for command, line, keys in lines if command.is_write and not command.is_blind(line) for key in keys]
    read = [key for command, _, keys in lines if not command.is_write for key in keys]
    quorum = context.quorum_of(client, is_write=True)
    coordinator.writes.check(written, quorum)
    coordinator.reads.check(updated, quorum)
    coordinator.reads.check(read, context.quorum_of(client, is_write=False))
    Transaction(dispatcher, client, len(queued), on_done=on_done).enqueue([words for _, words in queued])
