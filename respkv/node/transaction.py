"""Runs the commands of EXEC as a session without a socket, whose replies form one array. Pure.

The commands begin in order, like those of any connection. Commands on different keys do not wait for each other.
"""

from __future__ import annotations

from collections.abc import Callable

from respkv.commands.client import Client
from respkv.commands.entry import Command, Queued
from respkv.commands.transactions import TOO_LONG
from respkv.errors import OverloadedError
from respkv.node.dispatch import Dispatcher
from respkv.node.session import Session
from respkv.resp.writer import array


class Transaction(Session):
    """The commands of one EXEC, which run in the name of a client."""

    is_admitted = True
    __slots__ = ("_client", "_is_done", "_not_begun", "_on_done")

    def __init__(self, dispatcher: Dispatcher, client: Client, count: int, *, on_done: Callable[[bytes], None]) -> None:
        """`count` commands have to be enqueued together."""
        super().__init__(client.id, dispatcher=dispatcher, reader=None, address=client.address, local_address=client.local_address)
        self._client = client
        self._not_begun = count
        self._on_done = on_done
        self._is_done = False
        self._follow_client()
        self.update_fast_path()

    @property
    def subject(self) -> Client:
        return self._client

    def _follow_client(self) -> None:
        """Use the client's user, protocol version and quorum, which the commands of the transaction can change."""
        if self.user is not self.subject.user or not self.authenticated:
            self.set_user(self.subject.user)
        self.resp = self.subject.resp
        self.quorum = self.subject.quorum
        self.readonly = self.subject.readonly

    def run(self, commands: list[list[bytes]]) -> int:
        """Begin commands until one has to wait, and return how many have begun."""
        begun = super().run(commands)
        self._not_begun -= begun
        self._complete()
        return begun

    def drain(self) -> None:
        """Continue after replies have arrived."""
        super().drain()
        self._complete()

    def flushed(self) -> list[bytes]:
        """Return nothing: all replies leave together, as the reply to EXEC."""
        return []

    def _carry_out(self, command: Command, arguments: list[bytes], keys: list[bytes]) -> None:
        super()._carry_out(command, arguments, keys)
        self.subject.update_fast_path()
        self._follow_client()

    def _complete(self) -> None:
        if not (self._not_begun or self.pending or self._is_done):
            self._is_done = True
            bytes_max = self._dispatcher.context.settings.client_output_buffer_limit.normal.hard_bytes
            self._on_done(TOO_LONG if 0 < bytes_max < sum(map(len, self.out)) else array(self.out))


def run_transaction(dispatcher: Dispatcher, client: Client, queued: Queued, *, on_done: Callable[[bytes], None]) -> None:
    """Run the queued commands of a client. `on_done` gets the array of replies.

    The quorums of all keys are checked before the first command begins, so that all commands begin or none.
    """
    if dispatcher.overloaded:
        raise OverloadedError(dispatcher.overloaded)
    context, coordinator = dispatcher.context, dispatcher.coordinator
    lines = [(command, arguments, command.keys.of(arguments)) for command, arguments in queued]
    written = [key for command, _, keys in lines if command.is_write for key in keys]
    updated = [key for command, line, keys in lines if command.is_write and not command.is_blind(line) for key in keys]
    read = [key for command, _, keys in lines if not command.is_write for key in keys]
    quorum = client.quorum_of(context, is_write=True)
    coordinator.writes.check(written, quorum)
    coordinator.reads.check(updated, quorum)
    coordinator.reads.check(read, client.quorum_of(context, is_write=False))
    Transaction(dispatcher, client, len(queued), on_done=on_done).enqueue([arguments for _, arguments in queued])
