"""What transcripts do not show of a replica: keys that are not in memory, and malformed requests."""

from __future__ import annotations

from functools import partial

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.coordinator.replica import decode_keys, decode_pairs
from respkv.errors import PeerProtocolError
from tests.coordinator.lab import Lab, cold_lab, node_id, version, wire_key


def test_requests_for_a_key_run_in_order_once_it_is_loaded() -> None:
    lab = cold_lab()
    lab.run("b read 1 k ; b write 2 k=w@9 ; b read 3 k ; b write 4 k=U@7")
    assert lab.out == ["load 1 k", "load 2 k", "load 3 k", "load 4 k"]
    lab.out.clear()
    for token in (1, 2, 3, 4):
        lab.load_queue.loaded(token, [version("v@5")])
    lab.run("held k")
    assert lab.out == [
        "held k=w@9",
        "log writes k=w@9",
        "log writes k=U@7",
        "-> b #1 records v@5",
        "-> b #3 records w@9",
        "-> b #4 newer 0@9",
        "-> b #0 ack 2",
    ]


def test_a_write_does_not_hide_a_newer_version_in_the_tables() -> None:
    lab = cold_lab()
    lab.run("b write 1 k=U@4")
    lab.load_queue.loaded(1, [version("v@5")])
    lab.run("held k")
    assert "held k=v@5" in lab.out
    assert "-> b #1 newer 0@5" in lab.out


@given(st.binary(max_size=100))
def test_malformed_bytes_are_refused(body: bytes) -> None:
    for decode in (partial(decode_pairs, wall_ms=0), decode_keys):
        try:
            found = decode(body)
        except PeerProtocolError:
            continue
        assert all(isinstance(each, bytes) for each in found)


@pytest.mark.parametrize("body", [[b"k"], [b"k", b"short"], [b"k", b"x" * 18, b"m"]])
def test_malformed_pairs_are_refused(body: list[bytes]) -> None:
    with pytest.raises(PeerProtocolError):
        decode_pairs(msgspec.msgpack.encode(body), wall_ms=0)


def test_a_fallback_without_an_owner_stores_nothing() -> None:
    lab = Lab()
    body = b"\x00" + msgspec.msgpack.encode([wire_key("k1"), version("v@5")])
    lab.replica.write_as_fallback(node_id("b"), 7, body)
    assert not lab.store.get(wire_key("k1"))
    assert lab.replica.records_refused_total == 1
