"""Looks up the addresses of another node's host name, without letting a slow resolver delay each connection."""

from __future__ import annotations

import socket

import trio

from respkv.config.founders import is_ip_address

PATIENCE_S = 0.1
"""How long to wait for a look-up if an earlier one has found addresses. After that they are used, and the look-up goes
on."""


class Host:
    """A name or an address.

    At most one look-up runs for it, because each takes a thread until the resolver gives up.
    """

    def __init__(self, name: str, nursery: trio.Nursery) -> None:
        """Look-ups run in `nursery`."""
        self._name = name
        self._nursery = nursery
        self._found: list[str] = []
        self._error = OSError()
        self._looked_up: trio.Event | None = None
        """Is set when the running look-up ends."""

    async def addresses(self) -> list[str]:
        """Return its IP addresses. The resolver's own time limit applies to the first look-up. Raises OSError."""
        if is_ip_address(self._name):
            return [self._name]
        if self._looked_up is None:
            self._looked_up = trio.Event()
            self._nursery.start_soon(self._look_up, self._looked_up)
        looked_up = self._looked_up
        with trio.move_on_after(PATIENCE_S):
            await looked_up.wait()
        if not self._found:
            await looked_up.wait()
        if not self._found:
            raise self._error
        return self._found

    async def _look_up(self, ended: trio.Event) -> None:
        # Threads that wait for a resolver must not use up those that trio shares among all tasks.
        own_thread = trio.CapacityLimiter(1)
        try:
            self._found = await trio.to_thread.run_sync(resolve, self._name, limiter=own_thread, abandon_on_cancel=True)
        except OSError as error:
            # Its traceback is part of a reference cycle, which the collector might freeze.
            self._error = error.with_traceback(None)
            # While the resolver is away, the last addresses are still the best guess.
            if error.errno != socket.EAI_AGAIN:
                self._found = []
        self._looked_up = None
        ended.set()


def resolve(name: str) -> list[str]:
    """Ask the resolver of the system, and wait for it."""
    # As text, a malformed name would raise a UnicodeError.
    found = socket.getaddrinfo(name.encode(), None, type=socket.SOCK_STREAM)
    # This adds the interface to a link-local address, and asks nobody.
    return list(
        dict.fromkeys(
            socket.getnameinfo(place, socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0] for *_, place in found
        )
    )
