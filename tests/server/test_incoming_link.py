"""What a node reads from the link of another one, while DEBUG IGNORE has cut the network between them."""

from __future__ import annotations

import math
import socket
import struct
from types import SimpleNamespace

import pytest

from respkv.config.settings import Settings
from respkv.ids import NO_CLUSTER
from respkv.node import turns
from respkv.server.peers import PeerChannel, Peers
from respkv.server.sockets import Sockets
from respkv.server.tls import Certificates
from respkv.transport.packets import cut

ME, OTHER = "aa" * 20, "bb" * 20


@pytest.fixture
def ignoring():
    """Yield the peers of a node that ignores another one, and the socket on which that one has sent a frame."""
    node = SimpleNamespace(
        me=ME,
        cluster=SimpleNamespace(id=NO_CLUSTER),
        upgrades=SimpleNamespace(in_use=2),
        context=SimpleNamespace(ignored={OTHER: math.inf}),
        statistics=SimpleNamespace(peer_input_bytes=0),
    )
    sockets = Sockets(node=node, settings=Settings(), on_event=lambda *_: None)
    peers = Peers(sockets, certificates=Certificates(Settings()))
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as other:
        accepted, _ = listener.accept()
        accepted.setblocking(False)
        channel = peers.incoming[OTHER] = PeerChannel(peers, accepted, address="127.0.0.1")
        channel.peer = OTHER
        sockets.add(channel)
        peers.hear()
        other.sendall(b"".join(cut(b"a write")))
        yield peers, other
    sockets.close()


def frames_of(peers: Peers) -> list[turns.Arrival]:
    peers.sockets.serve(peers.sockets.epoll.poll(10))
    return peers.sockets.frames


def test_a_frame_that_has_waited_arrives_after_the_cut(ignoring):
    peers, _ = ignoring
    peers.sockets.node.context.ignored.clear()
    peers.hear()
    assert frames_of(peers) == [(turns.PEER_FRAME, OTHER, b"a write")]


def test_no_frame_crosses_the_cut_when_its_sender_gives_up_the_link(ignoring):
    peers, other = ignoring
    other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    other.close()
    assert frames_of(peers) == []
    assert peers.incoming == {}
