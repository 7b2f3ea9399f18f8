"""Keeps a link to each known address: connects, authenticates, hands over the socket, and reconnects.

A *link* is a connection on which this node sends frames to a peer. This file is the dialling side. Its *proof* is the
handshake message that authenticates it.

Rule 1: attempts overlap. An attempt has enough time for a far node, and new ones begin often enough to find a node soon
after its return.
Rule 2: only one attempt sends its proof, because the listener replaces the link of a node with each newer one.
Rule 3: a link is renewed with new credentials without losing or reordering a frame, so the node does not notice it. The
proof on the new connection waits until the listener has read the old one to its end, and has closed it.
Rule 4: a function that keeps errors lets go of them before it ends. An error refers to the variables of the functions
that it has left, and the collector would never free that cycle (see `collector`).
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
from typing import NamedTuple

import trio

from respkv import formats
from respkv.config.founders import MemberAddress, host_and_port, is_loopback
from respkv.config.link_policy import Credentials
from respkv.errors import PeerProtocolError
from respkv.ids import NodeId
from respkv.node import turns
from respkv.server.kernel import set_option
from respkv.server.names import Host
from respkv.server.peers import Basis, OutgoingLink, Peers, drop_unsent_on_close
from respkv.server.sockets import HANDSHAKE_S
from respkv.server.tls import TlsSocket, reason_of
from respkv.transport.backoff import Backoff
from respkv.transport.handshake import (
    CHALLENGE_BYTES,
    NONCE_RANDOM_BYTES,
    AdoptedApartError,
    Dialler,
    DuplicateIdError,
    OtherClusterError,
    hinting_nonce,
)

ATTEMPT_INTERVAL_S = 0.9
"""The kernel repeats a lost SYN after a second, then ever more slowly. A new attempt notices sooner that the network
works again."""
FIRST_ADDRESSES_MAX = 4
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 0.3
REFUSALS_SHOWN = 20
"""Nodes that start or restart refuse connections for a moment. After this many in a row, about 6 seconds, the log names
the address."""
LOOK_S = 0.2
"""How soon new addresses are dialled."""
ALIAS_S = 2.0
"""When to try again an address that led to this node itself, or to one with another link. It may belong to a new node
soon."""
RENEWAL_PAUSE_S = 1.0
EMPTY_QUEUE_S = 1.0
OLD_CONNECTION_S = 3.0
"""How long a renewal waits for the link's queue to be empty, and then for the listener to close the old connection.
Together they are below `HANDSHAKE_S`, after which the listener closes the new one."""
QUEUE_LOOK_S = 0.005
TLS_ADVICE = "To turn TLS on or off, first set tls-cluster optional on all nodes"
IP_BIND_ADDRESS_NO_PORT = 24
"""From <linux/in.h>: choose the port when connecting, so that connections to different places can share one."""
_FAILURES = (OSError, PeerProtocolError, trio.TooSlowError)


class _RefusedError(PeerProtocolError):
    """The listener has closed the connection in a handshake."""


class Origin(NamedTuple):
    """How this node appears to those that it dials."""

    source_host: str
    """The first address of the port for other nodes."""
    announced_host: str


class _Greeted(NamedTuple):
    """A connection whose listener has proved who it is, and waits for this node's proof."""

    connection: socket.socket
    peer: NodeId
    proof: bytes
    secret: bytes
    basis: Basis


async def keep_links(peers: Peers, origin: Origin) -> None:
    """Keep a link to each address that the node names, while it names it."""
    node = peers.sockets.node
    dialled: dict[tuple[str, int], trio.CancelScope] = {}
    async with trio.open_nursery() as nursery:
        while True:
            wanted = {address.place: address for address in node.addresses.to_dial()}
            for place in dialled.keys() - wanted.keys():
                dialled.pop(place).cancel()
            for place in wanted.keys() - dialled.keys():
                scope = dialled[place] = trio.CancelScope()
                target = _Target(peers, wanted[place], origin, host=Host(wanted[place].host, nursery))
                nursery.start_soon(_keep_link, peers, target, scope)
            await trio.sleep(LOOK_S)


async def _keep_link(peers: Peers, target: _Target, scope: trio.CancelScope) -> None:
    pause, address = Backoff(PAUSE_MIN_S, PAUSE_MAX_S), target.address
    node, complaint, refusals = address.node, "", 0
    with scope:
        while True:
            try:
                link = await target.dial()
            except _FAILURES as error:
                refusals = refusals + 1 if isinstance(error, ConnectionRefusedError) else 0
                if refusals:
                    peers.refused(node)
                reason = reason_of(error) or "timed out"
                if reason != complaint and refusals in {0, REFUSALS_SHOWN}:
                    complaint = reason
                    peers.sockets.on_event("warning", f"no link to {address.host}:{address.cluster_port}: {reason}")
                if isinstance(error, DuplicateIdError):
                    peers.sockets.post(turns.IdTaken())
                elif isinstance(error, OtherClusterError):
                    place = host_and_port(address.host, address.port)
                    peers.sockets.post(turns.OtherCluster(place, has_same_lineage=isinstance(error, AdoptedApartError)))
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
                    await _renew_until_closed(peers, target, link)
                finally:
                    peers.close_link(link, "not needed any more")
            await trio.sleep(pause.failed())


async def _renew_until_closed(peers: Peers, target: _Target, link: OutgoingLink) -> None:
    while True:
        await link.wants_dialler.wait()
        if link.closed.is_set():
            return
        link.wants_dialler = trio.Event()
        if not peers.is_outdated(link):
            continue
        try:
            await target.renew(link)
        except _FAILURES as error:
            with trio.move_on_after(RENEWAL_PAUSE_S):
                await link.closed.wait()
            reason = reason_of(error) or "timed out"
            if reason != link.renewal_problem and not link.closed.is_set():
                link.renewal_problem = reason
                text = f"keeping the old link to node {link.peer[:8]}, because a new one fails: {reason}"
                peers.sockets.on_event("warning", text)
        else:
            link.renewal_problem = ""


async def _finish(connection: socket.socket) -> None:
    """Wait until the listener has read all that was sent, and has closed the connection."""
    connection.shutdown(socket.SHUT_WR)
    with trio.fail_after(OLD_CONNECTION_S):
        while True:
            await trio.lowlevel.wait_readable(connection)
            # TLS would try to answer the end of the connection, so this reads below it.
            with contextlib.suppress(BlockingIOError):
                if not socket.socket.recv(connection, 4096):
                    return


class _Target:
    """An address that is dialled."""

    def __init__(self, peers: Peers, address: MemberAddress, origin: Origin, *, host: Host) -> None:
        self._peers = peers
        self.address = address
        self._origin = origin
        self._host = host
        self._tls_complaint = ""

    async def dial(self) -> OutgoingLink | None:
        """Return a new link, or the existing one to the same node. Return None if the address is this node's own."""
        peers = self._peers
        connection, peer, proof, secret, basis = await self._first_greeted()
        if peer == peers.sockets.node.me or peer in peers.links:
            connection.close()
            return peers.links.get(peer)
        try:
            connection.send(proof)
        except OSError:
            connection.close()
            raise
        return OutgoingLink(peers, connection, peer=peer, secret=secret, basis=basis)

    async def renew(self, link: OutgoingLink) -> None:
        """Move a link to a new connection (rule 3). A link that is too busy stays outdated, and is tried again."""
        connection, peer, proof, secret, basis = await self._first_greeted()
        with contextlib.ExitStack() as unused:
            unused.callback(connection.close)
            if peer != link.peer:
                raise PeerProtocolError("its address leads to another node now")
            with trio.move_on_after(EMPTY_QUEUE_S):
                while link.queued_bytes and not link.closed.is_set():  # noqa: ASYNC110 - sending must stay cheap
                    await trio.sleep(QUEUE_LOOK_S)
            if link.queued_bytes or link.closed.is_set():
                return
            unused.pop_all()
        with contextlib.closing(link.switch(connection, proof=proof, secret=secret, basis=basis)) as old:
            drop_unsent_on_close(old)
            try:
                await _finish(old)
            except _FAILURES:
                self._peers.close_link(link, "frames may have been lost in its renewal")
        if not link.closed.is_set():
            link.resume()

    async def _first_greeted(self) -> _Greeted:
        """Begin attempts until one of them ends, and return its result or raise its error."""
        ended: list[_Greeted | Exception] = []

        async def attempt(hosts: list[str]) -> None:
            try:
                with trio.fail_after(HANDSHAKE_S):
                    ended.append(await self._connect_and_greet(hosts))
            except _FAILURES as error:
                ended.append(error)
            nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                try:
                    while True:
                        hosts = await self._host.addresses()
                        # Attempts begin with different addresses of a name, because one of them may drop all packets.
                        firsts = range(min(len(hosts), FIRST_ADDRESSES_MAX))
                        for first in firsts:
                            nursery.start_soon(attempt, hosts[first:] + hosts[:first])
                            await trio.sleep(ATTEMPT_INTERVAL_S / len(firsts))
                except OSError as error:
                    ended.append(error)
                    nursery.cancel_scope.cancel()
            if isinstance(ended[0], Exception):
                raise ended[0]
            greeted = ended[0]
            del ended[0]
            return greeted
        finally:
            for unused in [each for each in ended if isinstance(each, _Greeted)]:
                unused.connection.close()
            ended.clear()

    async def _connect_and_greet(self, hosts: list[str]) -> _Greeted:
        """Use TLS unless it is off. Only with `tls-cluster optional` a connection without it follows a failure."""
        connection, tls = await self._connect(hosts), self._peers.policy().tls
        try:
            return await self._greet(connection, has_tls=tls != "no")
        except (ssl.SSLError, _RefusedError, ConnectionResetError) as error:
            if tls != "optional" or self._peers.policy().tls != "optional":
                raise
            if isinstance(error, ssl.SSLError) and reason_of(error) != self._tls_complaint:
                self._tls_complaint = reason_of(error)
                place = host_and_port(self.address.host, self.address.cluster_port)
                self._peers.sockets.on_event("warning", f"TLS to {place} fails, trying without: {reason_of(error)}")
        return await self._greet(await self._connect(hosts), has_tls=False)

    async def _connect(self, hosts: list[str]) -> socket.socket:
        """Return a connection to `cluster-gateway`, or to the first of these addresses that accepts one.

        It is a refusal only if all of them refuse.
        """
        errors: list[OSError] = []
        if gateway := self._peers.sockets.settings.cluster_gateway:
            with contextlib.suppress(ConnectionRefusedError):
                return await self._connect_to(gateway)
        try:
            for host in hosts:
                try:
                    return await self._connect_to(host)
                except OSError as error:
                    errors.append(error)
            raise next((error for error in errors if not isinstance(error, ConnectionRefusedError)), errors[0])
        finally:
            errors.clear()

    async def _connect_to(self, host: str) -> socket.socket:
        source, announced = self._origin
        with trio.socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as opened:
            # Nodes on one machine can be told apart by their loopback addresses. Such a source reaches no other kind of
            # address.
            if all(each.startswith("127.") and is_loopback(each) for each in (source, host)):
                set_option(opened, socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
                await opened.bind((source, 0))
            await opened.connect((host, self.address.cluster_port))
            if is_loopback(announced) and not is_loopback(host) and opened.getsockname()[0] != opened.getpeername()[0]:
                # The cluster would add a member that it cannot reach, and move no data until that one is removed.
                raise PeerProtocolError(
                    f"this node announces {announced}, which other machines cannot reach: set cluster-announce-ip"
                )
            set_option(opened, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # The reactor's epoll will watch the socket instead of trio.
            connection = socket.socket(fileno=opened.detach())
        connection.setblocking(False)
        return connection

    async def _greet(self, connection: socket.socket, *, has_tls: bool) -> _Greeted:
        """Do the handshakes of TLS and of the nodes, except for the proof. The connection is closed if that fails."""
        peers, node = self._peers, self._peers.sockets.node
        policy, own = peers.policy(), peers.own_basis()
        known = {peer: channel.credentials for peer, channel in peers.incoming.items()}
        try:
            if has_tls:
                connection = encrypted = TlsSocket(connection, peers.certificates.contexts.links, is_server=False)
                await _begin_tls(encrypted)
            nonce = hinting_nonce(os.urandom(NONCE_RANDOM_BYTES), policy.secrets, demands_tls=policy.tls == "yes")
            dialler = Dialler(
                secret=policy.secret,
                previous=policy.previous,
                cluster=node.cluster.id,
                me=node.me,
                nonce=nonce,
                process=peers.process(),
                format=node.upgrades.in_use,
            )
            challenge = await _exchange(connection, dialler)
            if dialler.must_begin_again(challenge):
                challenge = await _exchange(connection, dialler)
            proof = dialler.answer(challenge)
            # The directives may have changed meanwhile.
            if objection := peers.policy().objection(Credentials(dialler.secret, has_tls=has_tls)):
                raise PeerProtocolError(f"the new link {objection}")
        except BaseException:
            connection.close()
            raise
        return _Greeted(connection, dialler.peer, proof, dialler.secret, Basis(own, known.get(dialler.peer)))


async def _begin_tls(connection: TlsSocket) -> None:
    try:
        while not connection.shake_hands():
            await trio.lowlevel.wait_readable(connection)
    except ConnectionResetError:
        raise _RefusedError(f"closed during the TLS handshake, as with tls-cluster no. {TLS_ADVICE}") from None


async def _exchange(connection: socket.socket, dialler: Dialler) -> bytes:
    """Send the first message of the handshake, and return the listener's answer."""
    connection.send(dialler.hello())
    challenge = b""
    while len(challenge) < CHALLENGE_BYTES:
        await trio.lowlevel.wait_readable(connection)
        with contextlib.suppress(BlockingIOError):
            data = connection.recv(CHALLENGE_BYTES - len(challenge))
            if not data:
                release = (
                    f", or its release does not read format {dialler.format}" if dialler.format > formats.BASE else ""
                )
                raise _RefusedError(f"refused in the handshake: the nodes differ in tls-cluster{release}. {TLS_ADVICE}")
            challenge += data
    return challenge
