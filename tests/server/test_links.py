"""Which addresses a node dials, and when."""

from __future__ import annotations

import contextlib
import gc
import queue
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from types import FrameType, SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from respkv.config.founders import MemberAddress
from respkv.config.settings import Settings
from respkv.ids import NO_CLUSTER
from respkv.node import turns
from respkv.server import links as server_links
from respkv.server import names
from respkv.server.links import Origin, keep_links
from respkv.server.peers import Peers
from respkv.server.sockets import Sockets
from respkv.server.tls import Certificates
from respkv.transport.handshake import HELLO_BYTES, NONCE_BYTES, Listener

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
            upgrades=SimpleNamespace(in_use=2),
            rebuild=SimpleNamespace(is_new=False),
        )
        self.sockets = Sockets(node=node, settings=Settings(), on_event=lambda _level, text: self.events.append(text))
        self.sockets.settings.cluster_secret = SECRET.decode()
        self.peers = Peers(self.sockets, certificates=Certificates(Settings()))


@contextlib.asynccontextmanager
async def dialling(*, source_host: str = "127.0.0.1") -> AsyncIterator[Dialling]:
    links = Dialling()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_links, links.peers, Origin(source_host, announced_host="127.0.0.1"))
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


async def listen(nursery: trio.Nursery, handler: Any, *, host: str = "127.0.0.1", port: int = 0) -> int:
    (listener,) = await nursery.start(partial(trio.serve_tcp, handler, port, host=host))
    return int(listener.socket.getsockname()[1])


def other_at(port: int, host: str = "127.0.0.1") -> list[MemberAddress]:
    return [MemberAddress(node=OTHER, host=host, port=1, cluster_port=port)]


async def test_a_node_that_has_two_addresses_is_reached_at_the_other_one_if_the_first_is_given_up() -> None:
    """CLUSTER MEET may name a node by another address than it announces.

    The former is dialled only until the latter is known.
    """
    greeted: list[str] = []
    async with dialling() as links, trio.open_nursery() as nursery:
        port = await listen(nursery, partial(greet, greeted=greeted))
        await listen(nursery, partial(greet, greeted=greeted), host="127.0.0.2", port=port)
        met, announced = (
            MemberAddress(node=OTHER, host=host, port=1, cluster_port=port) for host in ("127.0.0.1", "127.0.0.2")
        )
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
            assert links.sockets.arrivals == [turns.PeerClosed(OTHER, "refused")] * 3


async def test_an_address_that_does_not_answer_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_links, "HANDSHAKE_S", 0.1)
    async with dialling() as links:
        (silent,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        async with silent:
            port = silent.socket.getsockname()[1]
            links.addresses = [MemberAddress(node=OTHER, host="127.0.0.1", port=1, cluster_port=port)]
            await wait_until(lambda: links.events)
            assert links.events == [f"no link to 127.0.0.1:{port}: timed out"]


async def test_a_slow_handshake_goes_on_beside_later_attempts_and_only_one_is_completed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_links, "ATTEMPT_INTERVAL_S", 0.02)
    received: list[bytearray] = []
    ended: list[int] = []
    third = trio.Event()

    async def greet_late(stream: trio.SocketStream) -> None:
        """Answer the first three attempts at the same moment, and no others."""
        listener = Listener(SECRET, cluster=NO_CLUSTER, me=OTHER, nonce=bytes(NONCE_BYTES), must_yield=lambda *_: False)
        number = len(received)
        received.append(bytearray())
        if number == 2:
            third.set()
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in stream:
                received[number] += data
                if (answer := listener.feed(bytes(data))) and number < 3:
                    await third.wait()
                    await stream.send_all(answer)
        ended.append(number)

    async with dialling() as links, trio.open_nursery() as nursery:
        links.addresses = other_at(await listen(nursery, greet_late))
        await wait_until(lambda: len(ended) == len(received) - 1 >= 2 and max(map(len, received)) > HELLO_BYTES)
        assert sum(len(each) > HELLO_BYTES for each in received) == 1
        assert (list(links.peers.links), links.events) == ([OTHER], [])
        nursery.cancel_scope.cancel()


async def test_an_attempt_that_gets_no_answer_does_not_delay_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_links, "ATTEMPT_INTERVAL_S", 0.02)
    monkeypatch.setattr(server_links, "HANDSHAKE_S", 3600.0)
    accepted: list[trio.SocketStream] = []

    async def ignore_first(stream: trio.SocketStream) -> None:
        accepted.append(stream)
        if len(accepted) == 1:
            await trio.sleep_forever()
        await greet(stream, greeted=[])

    async with dialling() as links, trio.open_nursery() as nursery:
        links.addresses = other_at(await listen(nursery, ignore_first))
        await wait_until(lambda: OTHER in links.peers.links)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("first_of_bind", "source"), [("::1", "127.0.0.1"), ("localhost", "127.0.0.1"), ("127.0.0.7", "127.0.0.7")]
)
async def test_links_leave_from_the_first_address_of_bind_only_if_it_fits(first_of_bind: str, source: str) -> None:
    async with dialling(source_host=first_of_bind) as links, trio.open_nursery() as nursery:
        links.addresses = other_at(await listen(nursery, partial(greet, greeted=[])))
        await wait_until(lambda: OTHER in links.peers.links)
        assert links.peers.links[OTHER].socket.getsockname()[0] == source
        nursery.cancel_scope.cancel()


class Resolver:
    """Gives each answer when a test lets it."""

    def __init__(self) -> None:
        self.answers: queue.Queue[list[str] | OSError] = queue.Queue()
        self.asked_count = 0

    def resolve(self, _name: str) -> list[str]:
        self.asked_count += 1
        answer = self.answers.get()
        if isinstance(answer, OSError):
            raise answer
        return answer


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Iterator[Resolver]:
    fake = Resolver()
    monkeypatch.setattr(names, "resolve", fake.resolve)
    yield fake
    # Ends the thread of a look-up that still waits.
    fake.answers.put(OSError())


async def test_a_slow_look_up_neither_counts_for_the_handshake_nor_delays_the_next_link(
    resolver: Resolver, mock_clock: trio.testing.MockClock
) -> None:
    mock_clock.rate = 1.0
    async with dialling() as links, trio.open_nursery() as nursery:
        # The first address of the name refuses connections.
        links.addresses = other_at(await listen(nursery, partial(greet, greeted=[])), "node2")
        await wait_until(lambda: resolver.asked_count)
        mock_clock.jump(60)
        await trio.testing.wait_all_tasks_blocked()
        resolver.answers.put(["127.0.0.2", "127.0.0.1"])
        for _ in range(3):
            await wait_until(lambda: OTHER in links.peers.links)
            links.peers.close_link(links.peers.links[OTHER], "a test")
        assert (resolver.asked_count, links.events) == (2, [])
        nursery.cancel_scope.cancel()


async def test_the_addresses_of_a_name_outlive_the_resolver_but_not_the_name(
    resolver: Resolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(names, "PATIENCE_S", 3600.0)
    for answer in (
        ["127.0.0.1"],
        OSError(socket.EAI_AGAIN, "away"),
        ["127.0.0.2"],
        OSError(socket.EAI_NONAME, "no such name"),
    ):
        resolver.answers.put(answer)
    async with trio.open_nursery() as nursery:
        host = names.Host("node2", nursery)
        assert [await host.addresses() for _ in range(3)] == [["127.0.0.1"], ["127.0.0.1"], ["127.0.0.2"]]
        with pytest.raises(OSError, match="no such name"):
            await host.addresses()


@pytest.mark.slow
@pytest.mark.usefixtures("earlier_objects")
@pytest.mark.parametrize("failure", ["refused", "closed", "silent", "unknown name"])
async def test_a_failed_attempt_leaves_no_reference_cycle(failure: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The collector freezes the objects of an attempt that is under way, so their cycles would stay for ever."""

    def resolve(_name: str) -> list[str]:
        if failure == "unknown name":
            raise OSError(socket.EAI_NONAME, "no such name")
        return ["127.0.0.2", "127.0.0.1"]

    async def handle(stream: trio.SocketStream) -> None:
        if failure == "silent":
            await trio.sleep_forever()
        await stream.aclose()

    failures: list[str] = []
    monkeypatch.setattr(names, "resolve", resolve)
    monkeypatch.setattr(server_links, "reason_of", lambda error: failures.append(str(error)))
    monkeypatch.setattr(server_links, "HANDSHAKE_S", 0.05)
    monkeypatch.setattr(server_links, "ATTEMPT_INTERVAL_S", 0.04)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with dialling() as links, trio.open_nursery() as nursery:
            port = closed.getsockname()[1] if failure == "refused" else await listen(nursery, handle)
            links.addresses = other_at(port, "node2")
            gc.collect()
            gc.set_debug(gc.DEBUG_SAVEALL)
            try:
                await wait_until(lambda: len(failures) >= 3)
                gc.collect()
                frames = [each.f_code for each in gc.garbage if isinstance(each, FrameType)]
            finally:
                gc.set_debug(0)
                gc.garbage.clear()
            nursery.cancel_scope.cancel()
    assert {each.co_qualname for each in frames if "/respkv/server/" in each.co_filename} == set()


async def test_the_gateway_is_dialled_first_and_the_node_itself_if_it_refuses() -> None:
    async with dialling() as links, trio.open_nursery() as nursery:
        links.sockets.settings.update({"cluster-gateway": "127.0.0.9"})
        port = await listen(nursery, partial(greet, greeted=[]))
        links.addresses = other_at(port)
        await wait_until(lambda: OTHER in links.peers.links)
        direct = links.peers.links[OTHER]
        assert direct.socket.getpeername() == ("127.0.0.1", port)
        await nursery.start(partial(trio.serve_tcp, partial(greet, greeted=[]), port, host="127.0.0.9"))
        links.peers.close_link(direct, "to dial again")
        await wait_until(lambda: OTHER in links.peers.links)
        assert links.peers.links[OTHER].socket.getpeername() == ("127.0.0.9", port)
        nursery.cancel_scope.cancel()
