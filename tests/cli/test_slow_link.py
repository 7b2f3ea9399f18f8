"""The slow link, between plain sockets. Only lower limits of times are checked, which hold on every machine."""

import contextlib
import socket
import threading
import time
from random import Random

import pytest

from respkv.cli.forwarder import WINDOW_BYTES
from respkv.cli.slow_link import SlowLink
from respkv.errors import RefusedError
from tools.cluster.harness import HOST, PATIENCE_S, free_ports


class Ends:
    """A listener in each of three regions."""

    def __init__(self, stack):
        self._stack = stack
        self.ports = dict(zip(("eu", "us", "asia"), free_ports(3), strict=True))
        self.link = stack.enter_context(contextlib.closing(SlowLink(first_port=self.ports["eu"], round_trip_ms=10)))
        self.listeners = {}
        for region, port in self.ports.items():
            self.listeners[region] = stack.enter_context(socket.create_server((HOST, port)))
            self.listeners[region].settimeout(PATIENCE_S)
            self.link.add(region, host=HOST, cluster_port=port)

    def dial(self, source, target):
        address = (self.link.gateway(source), self.ports[target])
        return self._stack.enter_context(socket.create_connection(address, timeout=PATIENCE_S))

    def pair(self, source, target):
        near = self.dial(source, target)
        near.sendall(b"!")
        far = self._stack.enter_context(self.listeners[target].accept()[0])
        far.settimeout(PATIENCE_S)
        assert far.recv(1) == b"!"
        return near, far


@pytest.fixture
def ends():
    with contextlib.ExitStack() as stack:
        yield Ends(stack)


def read_all(connection):
    return b"".join(iter(lambda: connection.recv(1 << 20), b""))


def is_silent(connection):
    connection.settimeout(0.1)
    try:
        connection.recv(1, socket.MSG_PEEK)
    except TimeoutError:
        return True
    finally:
        connection.settimeout(PATIENCE_S)
    return False


def test_opening_takes_a_round_trip_and_each_way_half_of_one(ends):
    ends.link.set_delay(round_trip_ms=100, jitter_ms=20)
    began = time.monotonic()
    near, far = ends.pair("eu", "us")
    assert time.monotonic() - began >= 0.14
    for sender, receiver in ((far, near), (near, far)):
        began = time.monotonic()
        sender.sendall(b"abc")
        assert receiver.recv(3) == b"abc"
        assert time.monotonic() - began >= 0.04
    assert ends.link.carried_bytes() == 7


@pytest.mark.slow
def test_bytes_keep_their_order_despite_jitter_and_a_full_window(ends):
    ends.link.set_delay(round_trip_ms=10, jitter_ms=10)
    near, far = ends.pair("eu", "us")
    data = Random(1).randbytes(4 * WINDOW_BYTES)
    sending = threading.Thread(target=lambda: (near.sendall(data), near.close()))
    sending.start()
    sending.join(0.2)
    assert read_all(far) == data
    sending.join()


def test_a_cut_holds_bytes_silently_and_only_between_its_regions(ends):
    near, far = ends.pair("eu", "us")
    ends.link.cut("us", "eu")
    near.sendall(b"there")
    far.sendall(b"back")
    ends.pair("asia", "us")
    assert is_silent(far)
    assert is_silent(near)
    ends.link.heal("us")
    assert (far.recv(5), near.recv(4)) == (b"there", b"back")


@pytest.mark.slow
def test_what_a_sender_gives_up_in_a_cut_never_arrives(ends):
    near, far = ends.pair("eu", "us")
    ends.link.cut("us")
    near.sendall(b"lost")
    assert is_silent(far)
    near.close()
    assert is_silent(far)
    ends.link.heal()
    with pytest.raises(ConnectionResetError):
        far.recv(4)


def test_a_node_that_does_not_run_resets_the_connection(ends):
    ends.listeners["us"].close()
    near = ends.dial("eu", "us")
    near.sendall(b"hello")
    with pytest.raises(ConnectionResetError):
        near.recv(1)


def test_the_link_does_not_listen_for_nodes_of_the_own_region(ends):
    with pytest.raises(ConnectionRefusedError):
        ends.dial("eu", "eu")


def test_a_taken_port_and_an_unknown_region_are_named(ends):
    with pytest.raises(RefusedError, match="the slow link has no region mars"):
        ends.link.cut("mars")
    (port,) = free_ports(1)
    taken = (ends.link.gateway("eu"), port)
    with socket.create_server(taken), pytest.raises(RefusedError, match=f"{taken[0]}:{port}: Address already in use"):
        ends.link.add("us", host=HOST, cluster_port=port)
