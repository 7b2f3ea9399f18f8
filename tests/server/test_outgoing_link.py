"""What leaves for a peer: gossip passes data, and nothing passes what went before it on its own channel.

And what does not leave any more, when a link is given up.
"""

from __future__ import annotations

import contextlib
import socket
import tracemalloc
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from respkv.config.settings import Settings
from respkv.ids import NO_CLUSTER
from respkv.node import turns
from respkv.server.kernel import unacknowledged_bytes
from respkv.server.peers import STRANGERS_MAX, Basis, OutgoingLink, PeerChannel, Peers
from respkv.server.sockets import Sockets
from respkv.server.tls import Certificates
from respkv.transport.duplicate_ids import Process
from respkv.transport.packets import PACKET_BYTES_MAX, PacketReader, cut

SMALL_BUFFER_BYTES = 64 << 10
DATA = b"d" * (3 << 20)
GOSSIP = [b"first", b"g" * (2 * PACKET_BYTES_MAX + 1), b"second", b"h" * (PACKET_BYTES_MAX + 1), b"third"]


@contextlib.contextmanager
def linked() -> Iterator[tuple[Peers, OutgoingLink, socket.socket]]:
    """The peers of a node, its link to one of them, and the other end of the link, which reads nothing for now."""
    node: Any = SimpleNamespace(statistics=SimpleNamespace(peer_output_bytes=0), upgrades=SimpleNamespace(in_use=2))
    sockets = Sockets(node=node, settings=Settings(), on_event=lambda _level, _text: None)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL_BUFFER_BYTES)
        ours = socket.create_connection(listener.getsockname())
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SMALL_BUFFER_BYTES)
        ours.setblocking(False)
        theirs, _ = listener.accept()
    with theirs:
        peers = Peers(sockets, certificates=Certificates(Settings()))
        link = OutgoingLink(peers, ours, peer="ab" * 20, secret=b"", basis=Basis(None, None))
        peers.adopt_link(link)
        yield peers, link, theirs


def received(link: OutgoingLink, theirs: socket.socket) -> list[bytes]:
    """Read all that a link has to send."""
    reader = PacketReader(1 << 30)
    frames: list[bytes] = []
    theirs.setblocking(False)
    while True:
        try:
            frames += reader.feed(theirs.recv(1 << 20))
        except BlockingIOError:
            if not link.queued_bytes:
                return frames
            link._send_pending()


@pytest.mark.parametrize("data", [[DATA], []], ids=["behind data", "alone"])
def test_gossip_arrives_whole_and_in_its_order(data: list[bytes]) -> None:
    with linked() as (peers, link, theirs):
        for frame in data:
            link.send(frame)
        for frame in GOSSIP[:3]:
            link.send_control(frame)
        first = received(link, theirs) if not data else []
        for frame in GOSSIP[3:]:
            link.send_control(frame)
        frames = first + received(link, theirs)
        assert [frame for frame in frames if frame != DATA] == GOSSIP
        assert frames[-1] == (DATA if data else GOSSIP[-1])
        assert peers.links == {link.peer: link}
        peers.sockets.close()


def test_a_long_frame_waits_without_a_copy() -> None:
    with linked() as (peers, link, _theirs):
        frame = bytes(32 << 20)
        tracemalloc.start()
        try:
            link.send(frame)
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert peak_bytes < len(frame) // 2 < link.queued_bytes
        peers.sockets.close()


def test_the_limit_of_a_queue_can_be_changed() -> None:
    with linked() as (peers, link, _theirs):
        settings = peers.sockets.settings
        settings.proto_max_bulk_len, settings.peer_queue_limit = 1 << 20, 1 << 30
        link.send(bytes(64 << 20))
        assert peers.links == {link.peer: link}
        settings.peer_queue_limit = 1 << 20
        link.send(DATA)
        assert peers.sockets.arrivals[-1] == turns.PeerClosed(link.peer, "its queue is full (peer-queue-limit)")
        peers.sockets.close()


def test_a_link_that_is_open_accepts_longer_frames_after_a_change() -> None:
    """Nodes open links before they know the settings of the cluster that they join."""
    with linked() as (peers, _link, _theirs):
        ours, other = socket.socketpair()
        node: Any = peers.sockets.node
        node.me, node.cluster, node.context = "cd" * 20, SimpleNamespace(id=b""), SimpleNamespace(ignored={})
        channel = PeerChannel(peers, ours, address="")
        channel._reader = PacketReader(PACKET_BYTES_MAX)
        peers.sockets.add(channel)
        peers.incoming["ab" * 20] = channel
        with other:
            peers.hear()
            assert [frame for packet in cut(DATA) for frame in channel._reader.feed(packet)] == [DATA]
        peers.sockets.close()


def test_a_node_refuses_others_with_its_own_id() -> None:
    """Without a third node, nobody else can notice them."""
    with linked() as (peers, _link, _theirs):
        node: Any = peers.sockets.node
        node.me, node.rebuild = "cd" * 20, SimpleNamespace(is_new=False)
        own, later = peers.process(), Process(is_new=False, started_ms=peers.started_ms + 1)
        earlier, fresh = later._replace(started_ms=1), later._replace(started_ms=1, is_new=True)
        assert [peers.must_yield(node.me, each) for each in (own, later, earlier, fresh)] == [False, True, False, True]
        assert not peers.must_yield("ef" * 20, later)
        peers.sockets.close()


def bytes_until_end(theirs: socket.socket) -> int:
    """How much a peer finds when it reads at last. Raises ConnectionResetError if that is not all."""
    theirs.settimeout(10)
    count = 0
    while data := theirs.recv(1 << 20):
        count += len(data)
    return count


def test_what_the_kernel_still_holds_when_a_link_is_given_up_never_arrives() -> None:
    """The peer would take it for news, however late it comes."""
    with linked() as (peers, link, theirs):
        link.send(DATA)
        assert unacknowledged_bytes(link.socket)
        peers.close_link(link, "mute")
        with pytest.raises(ConnectionResetError):
            bytes_until_end(theirs)
        assert peers.sockets.arrivals[-1] == turns.PeerClosed(link.peer, "mute")
        peers.sockets.close()


def test_what_was_sent_before_a_shutdown_arrives() -> None:
    with linked() as (peers, link, theirs):
        link.send(DATA)
        sent = sum(map(len, cut(DATA))) - link.queued_bytes
        peers.sockets.close()
        assert bytes_until_end(theirs) == sent


def test_silent_strangers_do_not_use_up_the_open_files() -> None:
    with linked() as (peers, _link, _theirs), contextlib.ExitStack() as stack:
        node: Any = peers.sockets.node
        node.me, node.cluster = "cd" * 20, SimpleNamespace(id=NO_CLUSTER)
        node.statistics.strangers_total = 0
        ends: list[socket.socket] = []
        for _ in range(STRANGERS_MAX + 2):
            ours, theirs = socket.socketpair()
            ends.append(stack.enter_context(theirs))
            theirs.setblocking(False)
            peers.accept(ours, "a stranger")
        assert [end.recv(1) for end in ends[:2]] == [b"", b""]
        with pytest.raises(BlockingIOError):
            ends[2].recv(1)
        assert node.statistics.strangers_total == 2
        peers.sockets.close()


def test_an_address_that_refuses_connections_says_nothing_about_an_open_link() -> None:
    """It is a former address of the peer. The node would take the link for closed, for as long as it stays open."""
    with linked() as (peers, link, _theirs):
        arrivals = list(peers.sockets.arrivals)
        peers.refused(link.peer)
        assert peers.sockets.arrivals == arrivals
        peers.close_link(link, "closed by the peer")
        peers.refused(link.peer)
        assert peers.sockets.arrivals[-1] == turns.PeerClosed(link.peer, "refused")
        peers.sockets.close()
