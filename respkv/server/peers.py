"""The connections between nodes. Each carries frames in one direction, so two nodes have two of them."""

from __future__ import annotations

import os
import socket
import ssl
import struct
import sys
import time
from collections import deque
from typing import Final

import trio

from respkv.config.link_policy import Credentials, LinkPolicy, policy_of
from respkv.errors import PeerProtocolError
from respkv.ids import NodeId
from respkv.node import turns
from respkv.server import kernel
from respkv.server.sockets import READ, WRITE, Channel, Handshakes, Sockets
from respkv.server.tls import Certificates, TlsSocket
from respkv.server.tls_port import TlsPort
from respkv.transport import bounds
from respkv.transport.bounds import LONG_BYTES
from respkv.transport.duplicate_ids import DuplicateIds, Process
from respkv.transport.handshake import NONCE_BYTES, Listener
from respkv.transport.packets import PACKET_BYTES_MAX, LazyPacket, PacketReader, cut, cut_lazily

PEER_READ_BYTES: Final = 262144
PEER_READS_PER_TURN: Final = 4
STRANGERS_MAX: Final = 256
"""How many connections may be in the handshake at the same time. There are fewer if open files are short."""
OUTDATED_WARNING_S: Final = 60.0
"""How often the log names a node whose release is too old for this cluster. It dials several times a second."""
TLS_FIRST_BYTE: Final = b"\x16"
"""A connection with TLS begins with it, and the handshake of nodes does not."""
MIN_RTT_OFFSET: Final = 148
"""Where `struct tcp_info` of <linux/tcp.h> has `tcpi_min_rtt`."""
# All peers share one buffer. The kernel would have to map and unmap a new one of this size for each read.
_INBOX: Final = bytearray(PEER_READ_BYTES)
_INBOX_VIEW: Final = memoryview(_INBOX)


def drop_unsent_on_close(connection: socket.socket) -> None:
    kernel.set_option(connection, socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class Basis:
    """What decided the credentials of a link when it was dialled."""

    def __init__(self, own: object, incoming: Credentials | None) -> None:
        self.own = own
        """This node's policy and certificates."""
        self.incoming = incoming
        """The credentials of the link in the other direction."""


class PeerChannel(Channel):
    """A link from another node, which only carries frames to this one."""

    __slots__ = ("_may_begin_tls", "_peers", "_reader", "address", "credentials", "handshake", "peer")

    def __init__(self, peers: Peers, accepted: socket.socket, *, address: str) -> None:
        super().__init__(accepted)
        self._peers = peers
        self.address = address
        self.peer: NodeId | None = None
        node = peers.sockets.node
        nonce = os.urandom(NONCE_BYTES)
        policy = peers.policy()
        self._may_begin_tls = policy.tls == "optional" and not isinstance(accepted, TlsSocket)
        self.credentials = Credentials(policy.secret, has_tls=isinstance(accepted, TlsSocket))
        self.handshake = Listener(
            policy.secret,
            previous=policy.previous,
            cluster=node.cluster.id,
            me=node.me,
            nonce=nonce,
            must_yield=peers.must_yield,
            format_in_use=node.upgrades.in_use,
        )
        self._reader = PacketReader(peers.frame_bytes_max())

    def ready(self, mask: int) -> None:
        if self.peer is None:
            self._authenticate()
            return
        if not self.interest and mask != READ:
            # epoll reports a reset even for the link of an ignored peer. What waits in it must not cross the cut.
            self._peers.close_incoming(self, "reset")
            return
        sockets = self._peers.sockets
        frames = sockets.frames
        reader, peer = self._reader, self.peer
        for _ in range(PEER_READS_PER_TURN):
            try:
                count = self.socket.recv_into(_INBOX)
            except BlockingIOError:
                return
            except OSError as error:
                self._peers.close_incoming(self, str(error))
                return
            if not count:
                self._peers.close_incoming(self, "closed")
                return
            data = _INBOX_VIEW[:count].tobytes()
            sockets.node.statistics.peer_input_bytes += len(data)
            try:
                for frame in reader.feed(data):
                    frames.append((turns.PEER_FRAME, peer, frame))
            except PeerProtocolError as error:
                self._peers.close_incoming(self, str(error))
                return
            if count < PEER_READ_BYTES:
                return

    def apply_limit(self) -> None:
        """Accept frames as long as the settings allow now."""
        self._reader.frame_bytes_max = self._peers.frame_bytes_max()

    def demands_tls(self) -> bool:
        """Return whether the peer refuses links without TLS."""
        return self.credentials.has_tls and not self.handshake.accepts_plain

    def _authenticate(self) -> None:
        try:
            if self._may_begin_tls and self.socket.recv(1, socket.MSG_PEEK) == TLS_FIRST_BYTE:
                self._peers.begin_tls(self)
                return
            self._may_begin_tls = False
            data = self.socket.recv(4096)
            if not data:
                self._peers.close_incoming(self, "closed during the handshake")
                return
            answer = self.handshake.feed(data)
            if self._peers.is_ignored(self.handshake.claimed):
                return
            if answer:
                self.socket.send(answer)
            if self.handshake.peer is None:
                return
            self.credentials = Credentials(self.handshake.secret, has_tls=self.credentials.has_tls)
            # The directives may have changed during the handshake.
            if objection := self._peers.policy().objection(self.credentials):
                self._peers.close_incoming(self, f"it {objection}")
                return
            self.peer = self.handshake.peer
            self.apply_limit()
            self._peers.duplicate_ids.meet(self.peer, self.handshake.process)
            self._peers.adopt_incoming(self, self.peer)
            for frame in self._reader.feed(self.handshake.rest):
                self._peers.sockets.frames.append((turns.PEER_FRAME, self.peer, frame))
        except BlockingIOError:
            return
        except (OSError, PeerProtocolError) as error:
            self._peers.close_incoming(self, str(error))


class OutgoingLink(Channel):
    """A link to another node, which only carries frames from this one."""

    __slots__ = (
        "_control_count",
        "_is_held",
        "_peers",
        "_queue",
        "_told_bytes",
        "basis",
        "closed",
        "credentials",
        "peer",
        "queued_bytes",
        "renewal_problem",
        "wants_dialler",
    )

    def __init__(self, peers: Peers, connected: socket.socket, *, peer: NodeId, secret: bytes, basis: Basis) -> None:
        super().__init__(connected)
        self.credentials = Credentials(secret, has_tls=isinstance(connected, TlsSocket))
        self.basis = basis
        self.wants_dialler = trio.Event()
        """Set when the link is closed or should be renewed."""
        self.renewal_problem = ""
        """Why the last renewal has failed."""
        self._is_held = False
        self._peers = peers
        self.peer = peer
        self.closed = trio.Event()
        self._queue: deque[bytes | memoryview | LazyPacket] = deque()
        self.queued_bytes = 0
        self._told_bytes = 0
        self._control_count = 0
        """How many control packets follow the first packet of the queue, which may be partly sent."""

    def round_trip_us(self) -> int:
        """Return the shortest round trip that the kernel has measured lately.

        Others contain delayed acknowledgements.
        """
        info = kernel.tcp_info(self.socket, MIN_RTT_OFFSET + 4)
        return int.from_bytes(info[MIN_RTT_OFFSET:], sys.byteorder)

    def switch(self, connected: socket.socket, *, proof: bytes, secret: bytes, basis: Basis) -> socket.socket:
        """Move to a new connection, and return the old one. The proof and all frames wait until `resume`."""
        assert not self._queue
        sockets, old = self._peers.sockets, self.socket
        sockets.release(self)
        self.socket, self.descriptor, self.interest = connected, connected.fileno(), READ
        sockets.add(self)
        self.credentials, self.basis = Credentials(secret, has_tls=isinstance(connected, TlsSocket)), basis
        self._is_held = True
        self._queue.append(proof)
        self.queued_bytes += len(proof)
        return old

    def resume(self) -> None:
        self._is_held = False
        self._send_pending()

    def ready(self, mask: int) -> None:
        """Send more of the queue, or notice that the peer has closed the link."""
        if mask & ~WRITE:
            try:
                if not self.socket.recv(4096):
                    self._peers.close_link(self, "closed by the peer")
                    return
            except BlockingIOError:
                pass
            except OSError as error:
                self._peers.close_link(self, str(error))
                return
        if mask & WRITE:
            self._send_pending()

    def send(self, frame: bytes) -> None:
        """Send a frame, and queue what the socket does not accept."""
        self._peers.sockets.node.statistics.peer_output_bytes += len(frame)
        if len(frame) > PACKET_BYTES_MAX:
            for lazy in cut_lazily(frame):
                self._queue.append(lazy)
                self.queued_bytes += lazy.size_bytes()
        else:
            packet = cut(frame)[0]
            if not self._queue:
                self._send_now(packet)
                return
            self._queue.append(packet)
            self.queued_bytes += len(packet)
        self._send_pending()

    def send_control(self, frame: bytes) -> None:
        """Send a frame before the waiting data, but after earlier control frames and the packet that is partly sent."""
        packets = cut(frame, control=True)
        self._peers.sockets.node.statistics.peer_output_bytes += len(frame)
        if not self._queue and len(packets) == 1:
            self._send_now(packets[0])
            return
        for packet in packets:
            if self._queue:
                self._control_count += 1
            self._queue.insert(self._control_count, packet)
            self.queued_bytes += len(packet)
        self._send_pending()

    def _send_now(self, packet: bytes) -> None:
        try:
            sent = self.socket.send(packet)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            self._peers.close_link(self, str(error))
            return
        if sent < len(packet):
            rest = memoryview(packet)[sent:]
            self._queue.append(rest)
            self.queued_bytes += len(rest)
            self._peers.sockets.modify(self, READ | WRITE)

    def _send_pending(self) -> None:
        queue = self._queue
        while queue and not self._is_held:
            packet = queue[0]
            if isinstance(packet, LazyPacket):
                packet = packet.pack()
                queue[0] = packet
            try:
                sent = self.socket.send(packet)
            except BlockingIOError:
                break
            except OSError as error:
                self._peers.close_link(self, str(error))
                return
            self.queued_bytes -= sent
            if sent < len(packet):
                queue[0] = memoryview(packet)[sent:]
                break
            queue.popleft()
            self._control_count = max(self._control_count - 1, 0)
        if self.queued_bytes > self._peers.link_bytes_max():
            self._peers.close_link(self, "its queue is full (peer-queue-limit)")
            return
        self._peers.sockets.modify(self, READ | WRITE if queue and not self._is_held else READ)
        told = self.queued_bytes if self.queued_bytes > LONG_BYTES else 0
        if told != self._told_bytes:
            self._told_bytes = told
            self._peers.sockets.arrivals.append(turns.PeerBacklog(self.peer, told))


class Peers:
    """The connections from and to other nodes."""

    def __init__(self, sockets: Sockets, *, certificates: Certificates) -> None:
        self.sockets = sockets
        self.certificates = certificates
        self.duplicate_ids = DuplicateIds()
        self.started_ms = time.time_ns() // 1_000_000
        self.incoming: dict[NodeId, PeerChannel] = {}
        self.links: dict[NodeId, OutgoingLink] = {}
        self._strangers = Handshakes(sockets, self.close_incoming)
        self._tls_port = TlsPort(sockets, self._greet, context=self._server_context)
        self._warn_at = 0.0

    def policy(self) -> LinkPolicy:
        return policy_of(self.sockets.settings)

    def _server_context(self) -> ssl.SSLContext:
        return self.certificates.contexts.nodes

    def own_basis(self) -> object:
        """Return a value that changes with this node's policy, and with the certificates that its links use."""
        policy = self.policy()
        return policy, None if policy.tls == "no" else self.certificates.contexts.loaded

    def incoming_credentials(self, peer: NodeId) -> Credentials | None:
        channel = self.incoming.get(peer)
        return None if channel is None else channel.credentials

    def is_outdated(self, link: OutgoingLink) -> bool:
        """Return whether this node or the peer has changed its credentials since a link was dialled."""
        theirs = self.incoming_credentials(link.peer)
        return link.basis.own != self.own_basis() or theirs not in (None, link.credentials, link.basis.incoming)

    def process(self) -> Process:
        """Return what this node tells others about its process."""
        return Process(is_new=self.sockets.node.rebuild.is_new, started_ms=self.started_ms)

    def must_yield(self, node: NodeId, process: Process) -> bool:
        """Return whether a node must be refused, because another process with its id runs and has precedence.

        That may be this node.
        """
        if node != self.sockets.node.me:
            return self.duplicate_ids.must_yield(node, process)
        own = self.process()
        return own.started_ms != process.started_ms and own < process

    def accept(self, accepted: socket.socket, address: str) -> None:
        if self.policy().tls == "yes":
            self._tls_port.accept(accepted, address)
        else:
            self._greet(accepted, address)

    def begin_tls(self, channel: PeerChannel) -> None:
        """Take a new connection for one with TLS. It returns as a new channel after that handshake."""
        self._strangers.end(channel)
        self.sockets.release(channel)
        self._tls_port.accept(channel.socket, channel.address)

    def _greet(self, accepted: socket.socket, address: str) -> None:
        channel = PeerChannel(self, accepted, address=address)
        self._strangers.begin(channel, count_max=STRANGERS_MAX)
        self.sockets.add(channel)

    def frame_bytes_max(self) -> int:
        return bounds.frame_bytes_max(self.sockets.settings.proto_max_bulk_len)

    def link_bytes_max(self) -> int:
        """Return how many bytes may wait for a peer. The node uses the same limit."""
        settings = self.sockets.settings
        return bounds.link_bytes_max(settings.peer_queue_limit, settings.proto_max_bulk_len)

    def adopt_incoming(self, channel: PeerChannel, peer: NodeId) -> None:
        """Use the link of an authenticated peer instead of its older one."""
        self._strangers.end(channel)
        older = self.incoming.get(peer)
        self.incoming[peer] = channel
        if older is not None:
            self.sockets.remove(older)

    def close_incoming(self, channel: PeerChannel, reason: str) -> None:
        """Close a link from a peer, or a connection that was not authenticated."""
        self.sockets.remove(channel)
        if channel.peer is None:
            self._strangers.end(channel)
            self.sockets.node.statistics.strangers_total += 1
            level, outdated = "verbose", channel.handshake.outdated
            if outdated and time.monotonic() >= self._warn_at:
                level, self._warn_at = "warning", time.monotonic() + OUTDATED_WARNING_S
            self.sockets.on_event(level, f"refused {channel.address} on the cluster port: {outdated or reason}")
        elif self.incoming.get(channel.peer) is channel:
            del self.incoming[channel.peer]

    def is_ignored(self, peer: NodeId) -> bool:
        """Return whether DEBUG IGNORE has cut the network from this node."""
        return self.sockets.node.context.ignored.get(peer, 0.0) > time.monotonic()

    def hear(self) -> None:
        """Read from all peers but those that are ignored, whose packets wait in the buffers of the kernel.

        Apply a changed limit.
        """
        for peer, channel in self.incoming.items():
            channel.apply_limit()
            self.sockets.modify(channel, 0 if self.is_ignored(peer) else READ)

    def adopt_link(self, link: OutgoingLink) -> None:
        self.sockets.make_room()
        self.links[link.peer] = link
        self.sockets.add(link)
        self.sockets.post(turns.PeerOpened(link.peer))

    def close_link(self, link: OutgoingLink, reason: str) -> None:
        if self.links.get(link.peer) is link:
            del self.links[link.peer]
            # The node has hints for what the peer did not receive. So the kernel must drop the unsent bytes, not
            # deliver them later.
            drop_unsent_on_close(link.socket)
            self.sockets.remove(link)
            self.sockets.post(turns.PeerClosed(link.peer, reason))
            link.closed.set()
            link.wants_dialler.set()

    def refused(self, peer: NodeId) -> None:
        """Tell the failure detector that a peer refuses connections, unless it is linked through another address."""
        if peer not in self.links:
            self.sockets.post(turns.PeerClosed(peer, "refused"))
