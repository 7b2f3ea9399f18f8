"""The handshake: who knows the secret gets in; strangers, replays, reflections and detours do not."""

from __future__ import annotations

import hashlib
import hmac

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.errors import PeerProtocolError
from respkv.ids import NO_CLUSTER
from respkv.transport.duplicate_ids import Process
from respkv.transport.handshake import (
    CHALLENGE_BYTES,
    HELLO_BYTES,
    MAGIC,
    NONCE_RANDOM_BYTES,
    PROOF_BYTES,
    VERSION,
    Dialler,
    DuplicateIdError,
    Listener,
    hinting_nonce,
)

SECRET = b"sixteen bytes and more"
CLUSTER = b"cluster of Alice"
ALICE, BOB, EVE = "a1" * 20, "b0" * 20, "ee" * 20


def dialler(*, secret: bytes = SECRET, cluster: bytes = CLUSTER, me: str = ALICE, nonce: bytes = b"d" * 32) -> Dialler:
    return Dialler(secret, cluster, me, nonce, process=Process(is_new=False, started_ms=1))


def listener(
    *, secret: bytes = SECRET, cluster: bytes = CLUSTER, me: str = BOB, nonce: bytes = b"l" * 32, refused: str = ""
) -> Listener:
    return Listener(secret, cluster=cluster, me=me, nonce=nonce, must_yield=lambda node, _: node == refused)


def test_two_nodes_of_one_cluster_meet() -> None:
    caller, called = dialler(), listener()
    challenge = called.feed(caller.hello())
    assert len(challenge) == CHALLENGE_BYTES
    proof = caller.answer(challenge)
    assert called.feed(proof + b"first packet") == b""
    assert called.peer == ALICE
    assert caller.peer == BOB
    assert called.rest == b"first packet"


@given(st.data())
def test_the_bytes_may_come_in_any_pieces(data: st.DataObject) -> None:
    caller, called = dialler(), listener()
    hello = caller.hello()
    cuts = sorted(data.draw(st.lists(st.integers(0, HELLO_BYTES), max_size=5)))
    challenge = b""
    for start, end in zip([0, *cuts], [*cuts, HELLO_BYTES], strict=True):
        challenge += called.feed(hello[start:end])
    proof = caller.answer(challenge) + b"rest"
    for byte in proof[: PROOF_BYTES - 1]:
        assert called.feed(bytes((byte,))) == b""
        assert called.peer is None
    called.feed(proof[PROOF_BYTES - 1 :])
    assert called.peer == ALICE
    assert called.rest == b"rest"


def test_a_listener_without_the_secret_is_found_out() -> None:
    caller = dialler()
    challenge = listener(secret=b"another secret").feed(caller.hello())
    with pytest.raises(PeerProtocolError, match="secret"):
        caller.answer(challenge)


@pytest.mark.parametrize("ours", [(b"old",), (b"new", b"old"), (b"old", b"new"), (b"new",)])
@pytest.mark.parametrize("theirs", [(b"old",), (b"new", b"old"), (b"new",), (b"other", b"new")])
def test_nodes_meet_if_they_share_a_secret(ours: tuple[bytes, ...], theirs: tuple[bytes, ...]) -> None:
    caller = dialler(secret=ours[0], nonce=hinting_nonce(bytes(NONCE_RANDOM_BYTES), ours, demands_tls=False))
    caller.previous = b"".join(ours[1:])
    called = Listener(
        theirs[0], previous=b"".join(theirs[1:]), cluster=CLUSTER, me=BOB, nonce=b"l" * 32, must_yield=lambda *_: False
    )
    challenge = called.feed(caller.hello())
    if shared := [secret for secret in ours if secret in theirs]:
        called.feed(caller.answer(challenge))
        assert (called.peer, called.secret, caller.secret, called.accepts_plain) == (ALICE, shared[0], shared[0], True)
    else:
        with pytest.raises(PeerProtocolError, match="cluster-secret-previous"):
            caller.answer(challenge)


def test_a_dialler_without_hints_is_answered_with_the_previous_secret() -> None:
    caller = dialler()
    called = Listener(b"new", previous=SECRET, cluster=CLUSTER, me=BOB, nonce=b"l" * 32, must_yield=lambda *_: False)
    called.feed(caller.answer(called.feed(caller.hello())))
    assert (called.peer, called.accepts_plain) == (ALICE, False)


def test_two_clusters_with_one_secret_do_not_meet() -> None:
    with pytest.raises(PeerProtocolError, match="belongs to another cluster"):
        dialler(cluster=b"cluster of Eve..").answer(listener().feed(dialler().hello()))


def test_a_fresh_node_meets_every_cluster() -> None:
    for mine, theirs in ((NO_CLUSTER, CLUSTER), (CLUSTER, NO_CLUSTER), (NO_CLUSTER, NO_CLUSTER)):
        caller, called = dialler(cluster=mine), listener(cluster=theirs)
        called.feed(caller.answer(called.feed(caller.hello())))
        assert called.peer == ALICE


def test_a_node_whose_id_is_taken_hears_so_and_gets_no_link() -> None:
    caller, called = dialler(), listener(refused=ALICE)
    challenge = called.feed(caller.hello())
    with pytest.raises(DuplicateIdError):
        caller.answer(challenge)
    # Nor does it help to ignore the verdict.
    honest = listener().feed(caller.hello())
    assert challenge[: -PROOF_BYTES - 1] == honest[: -PROOF_BYTES - 1]
    proof = hmac.new(SECRET, b"dialler" + caller.hello() + challenge[:-PROOF_BYTES], hashlib.sha256).digest()
    with pytest.raises(PeerProtocolError, match="another running node has its id"):
        called.feed(proof)
    assert called.peer is None


def test_a_dialler_without_the_secret_is_found_out() -> None:
    caller, called = dialler(secret=b"another secret"), listener()
    start = len(MAGIC) + 21
    challenge = called.feed(caller.hello())
    # It cannot check the challenge, and guesses.
    with pytest.raises(PeerProtocolError, match="secret"):
        called.feed(bytes(PROOF_BYTES))
    assert called.peer is None
    assert challenge[start : start + 32] == b"l" * 32


def test_a_recorded_handshake_is_worthless() -> None:
    caller, called = dialler(), listener()
    hello = caller.hello()
    proof = caller.answer(called.feed(hello))
    again = listener(nonce=b"m" * 32)
    again.feed(hello)
    with pytest.raises(PeerProtocolError):
        again.feed(proof)
    # Nor is a recorded challenge, against a dialler with a fresh nonce.
    recorded = listener().feed(hello)
    with pytest.raises(PeerProtocolError):
        dialler(nonce=b"e" * 32).answer(recorded)


def test_a_proof_cannot_be_reflected() -> None:
    # Eve dials Bob in Alice's name, and Alice in Bob's, and gives each what the other says.
    bob, alice = listener(), listener(me=ALICE, nonce=b"k" * 32)
    from_bob = bob.feed(dialler(nonce=b"x" * 32).hello())
    from_alice = alice.feed(dialler(me=BOB, nonce=b"l" * 32).hello())
    for challenge, victim in ((from_alice, bob), (from_bob, alice)):
        with pytest.raises(PeerProtocolError):
            victim.feed(challenge[-PROOF_BYTES:])


def test_a_challenge_is_no_proof_of_the_same_conversation() -> None:
    called = listener()
    challenge = called.feed(dialler().hello())
    with pytest.raises(PeerProtocolError):
        called.feed(challenge[-PROOF_BYTES:])


def test_a_proof_holds_for_one_name_only() -> None:
    called = listener()
    challenge = called.feed(dialler(me=EVE).hello())
    # Alice knows the secret, but what she proves is that she is Alice.
    honest = dialler()
    with pytest.raises(PeerProtocolError):
        honest.answer(challenge)


def test_another_version_is_named() -> None:
    hello = bytearray(dialler().hello())
    hello[len(MAGIC)] = 200
    with pytest.raises(PeerProtocolError, match=f"speaks version 200, this node {VERSION}"):
        listener().feed(bytes(hello))
    challenge = bytearray(listener().feed(dialler().hello()))
    challenge[len(MAGIC)] = 200
    with pytest.raises(PeerProtocolError, match=r"speaks version 200.*uses a newer format"):
        dialler().answer(bytes(challenge))


def listener_in_format_3() -> Listener:
    return Listener(SECRET, cluster=CLUSTER, me=BOB, nonce=b"l" * 32, must_yield=lambda *_: False, format_in_use=3)


def test_a_node_that_has_not_heard_of_a_newer_format_begins_again_with_its_version() -> None:
    caller, called = dialler(), listener_in_format_3()
    assert caller.hello()[len(MAGIC)] == 8
    assert caller.must_begin_again(called.feed(caller.hello()))
    assert caller.hello()[len(MAGIC)] == 9
    challenge = called.feed(caller.hello())
    assert not caller.must_begin_again(challenge)
    called.feed(caller.answer(challenge))
    assert (called.peer, called.outdated) == (ALICE, "")
    # The other direction: the listener has not heard of it.
    called = listener()
    called.feed(caller.answer(called.feed(caller.hello())))
    assert called.peer == ALICE


def test_a_node_that_stays_with_an_earlier_format_gets_no_link() -> None:
    called = listener_in_format_3()
    assert len(called.feed(dialler().hello())) == CHALLENGE_BYTES
    with pytest.raises(PeerProtocolError, match="a1a1a1a1 reads format 2, and this cluster uses format 3"):
        called.feed(dialler().hello())
    assert called.peer is None


def test_who_speaks_before_it_is_asked_is_refused() -> None:
    with pytest.raises(PeerProtocolError, match="more than the first message"):
        listener().feed(dialler().hello() + b"!")


@pytest.mark.parametrize(
    "data", [b"GET / HTTP/1.1\r\n", b"*1\r\n$4\r\nPING\r\n", b"\x16\x03\x01", b"\x00", b"RCmb", b"respkv\x00\x02"]
)
def test_strangers_are_refused_at_their_first_bytes(data: bytes) -> None:
    with pytest.raises(PeerProtocolError, match="not a respkv node"):
        listener().feed(data)


@given(st.binary(min_size=1, max_size=300))
def test_garbage_gets_no_answer_and_little_memory(data: bytes) -> None:
    called = listener()
    try:
        for byte in data:
            assert called.feed(bytes((byte,))) == b""
            assert len(called._buffer) < HELLO_BYTES
    except PeerProtocolError:
        pass
    assert called.peer is None


@given(st.data())
def test_one_wrong_bit_anywhere_keeps_a_node_out(data: st.DataObject) -> None:
    caller, called = dialler(), listener()
    spoilt = data.draw(st.sampled_from(["hello", "challenge", "proof"]))

    def deliver(name: str, message: bytes) -> bytes:
        if name != spoilt:
            return message
        place = data.draw(st.integers(0, 8 * len(message) - 1))
        changed = bytearray(message)
        changed[place >> 3] ^= 1 << (place & 7)
        return bytes(changed)

    def meet() -> None:
        challenge = deliver("challenge", called.feed(deliver("hello", caller.hello())))
        called.feed(deliver("proof", caller.answer(challenge)))

    with pytest.raises(PeerProtocolError):
        meet()
    assert called.peer is None
