"""The first messages on a link. Both sides prove that they know the cluster's secret.

    dialler   MAGIC, version u8, its id (20), nonce (32), start of its process u64, whether it is new u8
    listener  MAGIC, version u8, its id (20), nonce (32), its cluster (16), verdict u8,
              HMAC(secret, "listener" | all of this) (32)
    dialler   HMAC(secret, "dialler" | all of this) (32)

Rule 1: Before the proof, a node stores nothing but these few messages of fixed size.
Rule 2: Each proof covers both ids and both nonces, so it cannot be replayed or reflected.
Rule 3: Nodes of different clusters get no link, even with the same secret. They would exchange settings, rings and
FLUSHALL. They can meet when an address is used again. A fresh node, which belongs to no cluster yet, gets a link to
every node.
Rule 4: An address does not prove who a node is, because addresses change. The dialler learns the id of the listener.
Rule 5: A node gets no link while another running process has its id, and precedes it. The verdict says so. See
`duplicate_ids`.
Rule 6: The version follows the format that the cluster uses, which keeps out releases that cannot read it. A dialler
with an earlier version gets the listener's version and zeros. If it can, it begins again with that version: it is
fresh, or has not heard of the switch yet.
Rule 7: While the secret is changed, a node has two. Any two nodes that share one get a link. The listener proves first,
so the dialler's nonce contains a hint at each of its secrets (see `hinting_nonce`). Releases up to 0.6.0 take such a
nonce for random bytes. Theirs has no hints, and the listener answers it with the previous secret.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from respkv import __version__, formats
from respkv.errors import PeerProtocolError
from respkv.ids import CLUSTER_BYTES, NO_CLUSTER, NodeId, lineage_of
from respkv.transport.duplicate_ids import Process

MAGIC = b"respkv\x00\x01"
VERSION = formats.FORMATS[formats.BASE].handshake
_FORMATS_BY_VERSION = {row.handshake: number for number, row in formats.FORMATS.items() if number >= formats.BASE}
_FORMAT_1_GREETING = MAGIC + bytes((formats.FORMATS[1].handshake,))
"""How a node of format 1 begins. Its first message has another length, and it cannot be asked to begin again."""
NONCE_BYTES = 32
PROOF_BYTES = 32
_HELLO = struct.Struct(f">{len(MAGIC)}sB20s{NONCE_BYTES}sQ?")
_CHALLENGE = struct.Struct(f">{len(MAGIC)}sB20s{NONCE_BYTES}s{CLUSTER_BYTES}s?")
HELLO_BYTES = _HELLO.size
CHALLENGE_BYTES = _CHALLENGE.size + PROOF_BYTES
NONCE_RANDOM_BYTES = 15
_HINT_BYTES = 8
_NO_SHARED_SECRET = (
    "the node does not know the cluster's secret, or this one does not. A node that has missed a change needs the new "
    "cluster-secret. Until all have it, the changed nodes need the old one as cluster-secret-previous"
)


def _proof(secret: bytes, role: bytes, transcript: bytes) -> bytes:
    return hmac.new(secret, role + transcript, hashlib.sha256).digest()


def hinting_nonce(random: bytes, secrets: Sequence[bytes], *, demands_tls: bool) -> bytes:
    """Return a dialler's nonce: `NONCE_RANDOM_BYTES`, whether it demands TLS u8, and a hint at two secrets (8 each)."""
    start = random + bytes((demands_tls,))
    # The hints differ even if there is only one secret, so an observer cannot tell that.
    return start + _hint(secrets[0], 0, start) + _hint(secrets[-1], 1, start)


def _hint(secret: bytes, place: int, start: bytes) -> bytes:
    return _proof(secret, b"hint%d" % place, start)[:_HINT_BYTES]


def _hinted_secret(nonce: bytes, secrets: Sequence[bytes]) -> bytes | None:
    """Return the first of the dialler's secrets that is among these."""
    start, hints = nonce[: -2 * _HINT_BYTES], (nonce[-2 * _HINT_BYTES : -_HINT_BYTES], nonce[-_HINT_BYTES:])
    for place, hint in enumerate(hints):
        for secret in secrets:
            if hmac.compare_digest(hint, _hint(secret, place, start)):
                return secret
    return None


class DuplicateIdError(PeerProtocolError):
    """Another running process has the id of this node."""


class OtherClusterError(PeerProtocolError):
    """Both nodes belong to clusters, and not to the same one."""


class AdoptedApartError(OtherClusterError):
    """The two clusters were one until `respkv adopt` gave some directories a new cluster id."""


@dataclass(slots=True)
class Dialler:
    """The side that connects. `nonce` is from `hinting_nonce`, `cluster` identifies this node's cluster."""

    secret: bytes = field(repr=False)
    """After `answer`, the one that the link uses."""
    cluster: bytes
    me: NodeId
    nonce: bytes
    process: Process
    format: int = formats.BASE
    """The format that this node uses, or the newer one that the listener has asked for."""
    peer: NodeId = ""
    """The node on the other side, once it has answered."""
    previous: bytes = field(default=b"", repr=False)
    """Another secret that is accepted, if it is not empty."""

    def hello(self) -> bytes:
        version = formats.FORMATS[self.format].handshake
        return _HELLO.pack(
            MAGIC, version, bytes.fromhex(self.me), self.nonce, self.process.started_ms, self.process.is_new
        )

    def must_begin_again(self, challenge: bytes) -> bool:
        """Return whether the listener asks for another `hello`, in the version of a newer format.

        Raises PeerProtocolError.
        """
        before, self.format = self.format, max(self.format, _format_of(challenge, own=self.format))
        return self.format > before

    def answer(self, challenge: bytes) -> bytes:
        """Check the listener's message of `CHALLENGE_BYTES` and return the answer. Raises PeerProtocolError."""
        _format_of(challenge, own=self.format)
        transcript = self.hello() + challenge[:-PROOF_BYTES]
        for secret in filter(None, (self.secret, self.previous)):
            if hmac.compare_digest(challenge[-PROOF_BYTES:], _proof(secret, b"listener", transcript)):
                self.secret = secret
                break
        else:
            raise PeerProtocolError(_NO_SHARED_SECRET)
        _, _, peer, _, cluster, is_refused = _CHALLENGE.unpack_from(challenge)
        self.peer = peer.hex()
        if cluster != self.cluster and NO_CLUSTER not in {cluster, self.cluster}:
            if lineage_of(cluster) == lineage_of(self.cluster):
                raise AdoptedApartError("the node belongs to another cluster, since `respkv adopt` separated the two")
            raise OtherClusterError("the node belongs to another cluster")
        if is_refused:
            raise DuplicateIdError("another running node has the id of this one")
        return _proof(self.secret, b"dialler", transcript)


class Listener:
    """The side that accepts. Call `feed` and send what it returns, until `peer` is set."""

    def __init__(
        self,
        secret: bytes,
        *,
        cluster: bytes,
        me: NodeId,
        nonce: bytes,
        must_yield: Callable[[NodeId, Process], bool],
        format_in_use: int = formats.BASE,
        previous: bytes = b"",
    ) -> None:
        """Wait for the first message.

        `must_yield` says whether another process with the same id precedes the dialler. `previous` is another secret
        that is accepted, if it is not empty.
        """
        self._secrets = (secret, previous) if previous else (secret,)
        self.secret = secret
        """After the first message, the one that the link uses."""
        self.accepts_plain = False
        """Whether the dialler has said that it accepts links without TLS."""
        self._cluster = cluster
        self._me = me
        self._nonce = nonce
        self._must_yield = must_yield
        self._format = format_in_use
        self.outdated = ""
        """Why the version of the dialler is too old, until it has begun again with a newer one."""
        self._is_refused = False
        self._buffer = b""
        self._transcript = b""
        self.claimed: NodeId = ""
        """Who the node on the other side says it is."""
        self.process = Process(is_new=True, started_ms=0)
        """Which process of that node it is."""
        self.peer: NodeId | None = None
        """The node on the other side, once it has proved that it knows the secret."""
        self.rest = b""
        """Bytes after the proof: the first packets of the link."""

    def feed(self, data: bytes) -> bytes:
        """Take received bytes and return the answer, which may be empty. Raises PeerProtocolError."""
        self._buffer += data
        if not self._transcript:
            if not MAGIC.startswith(self._buffer[: len(MAGIC)]):
                raise PeerProtocolError("not a respkv node")
            if self._buffer.startswith(_FORMAT_1_GREETING):
                self.outdated = (
                    "that node runs a release of format 1: stop all nodes of that release, and start them with this one"
                )
                raise PeerProtocolError(self.outdated)
            if len(self._buffer) < HELLO_BYTES:
                return b""
            if len(self._buffer) > HELLO_BYTES:
                raise PeerProtocolError("sent more than the first message")
            return self._challenge()
        if len(self._buffer) >= PROOF_BYTES:
            if not hmac.compare_digest(self._buffer[:PROOF_BYTES], _proof(self.secret, b"dialler", self._transcript)):
                raise PeerProtocolError("the node does not know the cluster's secret")
            if self._is_refused:
                raise PeerProtocolError("another running node has its id")
            self.peer = self.claimed
            self.rest = self._buffer[PROOF_BYTES:]
            self._buffer = b""
        return b""

    def _challenge(self) -> bytes:
        hello, self._buffer = self._buffer, b""
        offered = _format_of(hello, own=self._format)
        _, version, claimed, nonce, started_ms, is_new = _HELLO.unpack(hello)
        self.claimed = claimed.hex()
        if offered < self._format:
            return self._ask_for_newer_version(offered)
        self.outdated = ""
        hinted = _hinted_secret(nonce, self._secrets)
        self.secret = hinted or self._secrets[-1]
        self.accepts_plain = hinted is not None and not nonce[NONCE_RANDOM_BYTES]
        self.process = Process(is_new=is_new, started_ms=started_ms)
        self._is_refused = self._must_yield(self.claimed, self.process)
        answer = _CHALLENGE.pack(MAGIC, version, bytes.fromhex(self._me), self._nonce, self._cluster, self._is_refused)
        self._transcript = hello + answer
        return answer + _proof(self.secret, b"listener", self._transcript)

    def _ask_for_newer_version(self, offered: int) -> bytes:
        if self.outdated:
            raise PeerProtocolError(self.outdated)
        needed = formats.FORMATS[self._format]
        self.outdated = (
            f"node {self.claimed[:8]} reads format {offered}, and this cluster uses format {self._format}: "
            f"upgrade it to respkv {needed.release} or later"
        )
        return (MAGIC + bytes((needed.handshake,))).ljust(CHALLENGE_BYTES, b"\0")


def _format_of(message: bytes, *, own: int) -> int:
    """Return the format that the version of a message stands for.

    Raises PeerProtocolError if this release does not speak it.
    """
    if message[: len(MAGIC)] != MAGIC:
        raise PeerProtocolError("not a respkv node")
    version = message[len(MAGIC)]
    if version not in _FORMATS_BY_VERSION:
        is_newer = version > max(_FORMATS_BY_VERSION)
        reason = f": its cluster uses a newer format than respkv {__version__} reads" if is_newer else ""
        raise PeerProtocolError(f"speaks version {version}, this node {formats.FORMATS[own].handshake}{reason}")
    return _FORMATS_BY_VERSION[version]
