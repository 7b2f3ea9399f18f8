"""Keeps a link to each known address: connects, authenticates, hands over the socket, and connects again when the link breaks."""

from __future__ import annotations

import contextlib
import os
import socket
from functools import partial

import trio

from respkv.config.founders import MemberAddress, host_and_port
from respkv.errors import PeerProtocolError
from respkv.node import turns
from respkv.server.peers import OutgoingLink, Peers
from respkv.server.tls import TlsSocket, reason_of
from respkv.transport.delay import Delay
from respkv.transport.handshake import CHALLENGE_BYTES, NONCE_BYTES, Dialler, NamesakeError, OtherClusterError

# The kernel repeats a lost SYN after a second. A new attempt notices sooner that the network works again.
HANDSHAKE_S = 0.9
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 0.3
REFUSALS_SHOWN = 20
"""Nodes that start or restart refuse connections for a moment. After so many in a row, about 6 seconds, the log names the address."""
LOOK_S = 0.2
"""How soon new addresses are dialled."""
ALIAS_S = 2.0
"""When to try again an address that led to this node itself, or to one with another link. It may belong to a new node soon."""


async def keep_links(peers: Peers, *, source_host: str) -> None:
    """Keep a link to each address that the node names, while it names it. `source_host` is the local address, or empty."""
    node = peers.sockets.node
    dialled: dict[tuple[str, int], trio.CancelScope] = {}
    async with trio.open_nursery() as nursery:
        while True:
            wanted = {address.place: address for address in node.addresses.to_dial()}
            for place in dialled.keys() - wanted.keys():
                dialled.pop(place).cancel()
            for place in wanted.keys() - dialled.keys():
                scope = dialled[place] = trio.CancelScope()
                nursery.start_soon(partial(_keep_link, peers, wanted[place], scope=scope, source_host=source_host))
            await trio.sleep(LOOK_S)


async def _keep_link(peers: Peers, address: MemberAddress, *, scope: trio.CancelScope, source_host: str) -> None:
    pause = Delay(PAUSE_MIN_S, PAUSE_MAX_S)
    node, complaint, refusals = address.node, "", 0
    with scope:
        while True:
            try:
                link = await _dial(peers, address, source_host=source_host)
            except (OSError, PeerProtocolError, trio.BrokenResourceError, trio.TooSlowError) as error:
                cause = cause_of(error)
                refusals = refusals + 1 if isinstance(cause, ConnectionRefusedError) else 0
                if refusals:
                    peers.refused(node)
                reason = reason_of(cause) or "timed out"
                if reason != complaint and refusals in {0, REFUSALS_SHOWN}:
                    complaint = reason
                    peers.sockets.on_event("warning", f"no link to {address.host}:{address.cluster_port}: {reason}")
                if isinstance(cause, NamesakeError):
                    peers.sockets.post((turns.ID_TAKEN,))
                elif isinstance(cause, OtherClusterError):
                    peers.sockets.post((turns.OTHER_CLUSTER, host_and_port(address.host, address.port)))
            else:
                complaint, refusals = "", 0
                pause.reset()
                if link is None or link.peer in peers.links:
                    with trio.move_on_after(ALIAS_S):
                        await (link.closed if link else trio.Event()).wait()
                    continue
                # The id that `cluster-nodes` suggests is wrong if the node has moved here.
                node = link.peer
                peers.adopt_link(link)
                try:
                    await link.closed.wait()
                finally:
                    peers.close_link(link, "not needed any more")
            await trio.sleep(pause.failed())


def cause_of(error: Exception) -> Exception:
    """Return why there is no connection. It is a refusal only if all addresses of a name refuse. Trio groups their errors."""
    group = error.__cause__
    if not isinstance(group, ExceptionGroup):
        return error
    return next((each for each in group.exceptions if not isinstance(each, ConnectionRefusedError)), group.exceptions[0])


async def _dial(peers: Peers, address: MemberAddress, *, source_host: str) -> OutgoingLink | None:
    """Return a new link, the present one if another address has led to the same node, or None if the address is that of this node."""
    node = peers.sockets.node
    with trio.fail_after(HANDSHAKE_S):
        connection = await _connect(peers, address, source_host=source_host)
        try:
            nonce = os.urandom(NONCE_BYTES)
            dialler = Dialler(secret=peers.secret, cluster=node.cluster.id, me=node.me, nonce=nonce, process=peers.process())
            connection.send(dialler.hello())
            challenge = b""
            while len(challenge) < CHALLENGE_BYTES:
                await trio.lowlevel.wait_readable(connection)
                with contextlib.suppress(BlockingIOError):
                    data = connection.recv(CHALLENGE_BYTES - len(challenge))
                    if not data:
                        raise PeerProtocolError("refused in the handshake: the nodes differ in cluster-secret or tls-cluster")
                    challenge += data
            proof = dialler.answer(challenge)
            if dialler.peer == node.me or dialler.peer in peers.links:
                connection.close()
                return peers.links.get(dialler.peer)
            connection.send(proof)
        except BaseException:
            connection.close()
            raise
    return OutgoingLink(peers, connection, peer=dialler.peer)


async def _connect(peers: Peers, address: MemberAddress, *, source_host: str) -> socket.socket:
    """Return a connection, with TLS if the nodes use it."""
    stream = await trio.open_tcp_stream(address.host, address.cluster_port, local_address=source_host or None)
    # The reactor's epoll will watch the socket instead of trio.
    connection = socket.socket(fileno=os.dup(stream.socket.fileno()))
    await trio.aclose_forcefully(stream)
    connection.setblocking(False)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if not peers.sockets.settings.tls_cluster:
        return connection
    encrypted = TlsSocket(connection, peers.certificates.contexts.links, is_server=False)
    try:
        while not encrypted.shake_hands():
            await trio.lowlevel.wait_readable(encrypted)
    except BaseException:
        encrypted.close()
        raise
    return encrypted
