"""Which addresses a node dials, and when."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from respkv.config.founders import MemberAddress
from respkv.config.settings import Settings
from respkv.ids import NO_CLUSTER
from respkv.node import turns
from respkv.server import links as server_links
from respkv.server.links import keep_links
from respkv.server.peers import Peers
from respkv.server.sockets import Sockets
from respkv.server.tls import Certificates
from respkv.transport.handshake import NONCE_BYTES, Listener

ME, OTHER = "aa" * 20, "bb" * 20
SECRET = b"a secret of the tests"


class Dialling:
    """The links of a node to addresses that a test chooses."""

    def __init__(self) -> None:
        self.addresses: list[MemberAddress] = []
        self.events: list[str] = []
        node: Any = SimpleNamespace(
            me=ME,
            cluster=SimpleNamespace(id=NO_CLUSTER),
            addresses=SimpleNamespace(to_dial=lambda: self.addresses),
            rebuild=SimpleNamespace(is_new=False),
        )
        self.sockets = Sockets(node=node, settings=Settings(), on_event=lambda _level, text: self.events.append(text))
        self.peers = Peers(self.sockets, secret=SECRET, certificates=Certificates(Settings()))


@contextlib.asynccontextmanager
async def dialling() -> AsyncIterator[Dialling]:
    links = Dialling()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(keep_links, links.peers, source_host=""))
        yield links
        nursery.cancel_scope.cancel()
    links.sockets.close()


async def wait_until(condition: Callable[[], Any]) -> None:
    with trio.fail_after(5):
        while not condition():  # noqa: ASYNC110 - the condition is in code that wakes nobody
            await trio.sleep(0.01)


async def greet(stream: trio.SocketStream, *, greeted: list[str]) -> None:
    """Do the handshake as the other node, and keep the connection."""
    listener = Listener(SECRET, cluster=NO_CLUSTER, me=OTHER, nonce=bytes(NONCE_BYTES), must_yield=lambda *_: False)
    with contextlib.suppress(trio.BrokenResourceError):
        async for data in stream:
            if answer := listener.feed(bytes(data)):
                await stream.send_all(answer)
                greeted.append(stream.socket.getsockname()[0])


async def test_a_node_that_has_two_addresses_is_reached_at_the_other_one_if_the_first_is_given_up() -> None:
    """CLUSTER MEET may name a node by another address than it announces. The former is dialled only until the latter is known."""
    greeted: list[str] = []
    async with dialling() as links, trio.open_nursery() as nursery:
        serve = partial(trio.serve_tcp, partial(greet, greeted=greeted), 0, host="0.0.0.0")
        (listener,) = await nursery.start(serve)
        port = listener.socket.getsockname()[1]
        met, announced = (MemberAddress(node=OTHER, host=host, port=1, cluster_port=port) for host in ("127.0.0.1", "127.0.0.2"))
        links.addresses = [met]
        await wait_until(lambda: OTHER in links.peers.links)
        links.addresses = [met, announced]
        await wait_until(lambda: len(greeted) == 2)
        first = links.peers.links[OTHER]
        links.addresses = [announced]
        await wait_until(lambda: links.peers.links.get(OTHER) not in {None, first})
        assert greeted == ["127.0.0.1", "127.0.0.2", "127.0.0.2"]
        nursery.cancel_scope.cancel()


async def test_an_address_that_refuses_connections_for_long_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_links, "REFUSALS_SHOWN", 3)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        async with dialling() as links:
            links.addresses = [MemberAddress(node=OTHER, host="127.0.0.1", port=1, cluster_port=port)]
            await wait_until(lambda: links.events)
            (event,) = links.events
            assert event.startswith(f"no link to 127.0.0.1:{port}: ")
            assert event.endswith(": Connection refused")
            assert links.sockets.arrivals == [(turns.PEER_CLOSED, OTHER, "refused")] * 3


async def test_an_address_that_does_not_answer_is_reported() -> None:
    async with dialling() as links:
        (silent,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        async with silent:
            port = silent.socket.getsockname()[1]
            links.addresses = [MemberAddress(node=OTHER, host="127.0.0.1", port=1, cluster_port=port)]
            await wait_until(lambda: links.events)
            assert links.events == [f"no link to 127.0.0.1:{port}: timed out"]
