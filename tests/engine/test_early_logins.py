"""A login on a node that has not joined yet keeps no more rights than the users of the cluster give."""

from __future__ import annotations

import pytest

from respkv.node import turns
from respkv.simulation.clients import Reader
from tests.simulation.listener import Listener
from tests.simulation.scene import Scene, both_ways

NEW = 2
OWN_USERS = {"app": b"on nopass ~* &* +@all", "local": b"on nopass ~* &* +@all", "off": b"on nopass ~* &* +@all"}


def with_empty_node() -> Scene:
    """Return a cluster with passwords. One node has a new directory and users of its own, and reaches no other."""
    scene = Scene(nodes=3, directives={"request-timeout": "5000"})
    users = ["app on >a ~app:* &* +get +set +ping +multi +exec", "off off nopass +@all", "default >s3cret"]
    assert scene.ask(0, "SET secret data", *[f"ACL SETUSER {rules}" for rules in users]) == [b"OK"] * 4
    scene.process(NEW).kill(wiped=True)
    scene.cut(*both_ways(NEW, 0, 1))
    scene.process(NEW).start()
    users_there = scene.node(NEW).context.users
    users_there.configured = OWN_USERS
    users_there.use(OWN_USERS, requirepass="")
    return scene


def join(scene: Scene) -> None:
    scene.run(0.1)
    assert not scene.node(NEW).cluster.config.settings
    scene.mend(*both_ways(NEW, 0, 1))
    scene.wait_until(lambda: scene.node(NEW).cluster.is_bootstrapped, step_s=0.05)
    scene.wait_for_rest()


def connect(scene: Scene, *lines: str) -> Listener:
    client = Listener(scene, NEW)
    client.send([line.encode().split() for line in lines])
    return client


@pytest.mark.slow
def test_only_logins_that_the_cluster_would_accept_outlast_the_join() -> None:
    scene = with_empty_node()
    closed = [
        ["PING"],
        ["AUTH default wrong"],
        ["HELLO 2 AUTH app wrong"],
        ["AUTH local any"],
        ["AUTH off any"],
        ["AUTH default s3cret", "RESET"],
        ["MULTI", "SET secret changed"],
        ["SUBSCRIBE news"],
        ["MONITOR"],
        ["AUTH app a", "SUBSCRIBE news"],
        ["CLIENT TRACKING on BCAST", "AUTH app a"],
        ["MONITOR", "AUTH app a"],
    ]
    refused = [connect(scene, *lines) for lines in closed[:-4]]
    kept = [connect(scene, line) for line in ("AUTH default s3cret", "HELLO 2 AUTH default s3cret", "AUTH s3cret")]
    limited, queuing = connect(scene, "AUTH app a"), connect(scene, "AUTH app a", "MULTI", "GET secret")
    scene.run(6)
    # The simulated clients expect no lines of MONITOR, so the last ones read nothing.
    for lines in closed[-4:]:
        refused.append(Listener(scene, NEW))
        refused[-1]._arrived = lambda _: None
        refused[-1].send([line.encode().split() for line in lines])
    scene.run(6)
    assert all(client.is_open for client in refused)
    join(scene)
    assert [lines for lines, client in zip(closed, refused, strict=True) if client.is_open] == []
    assert [client.call("GET secret") for client in kept] == [[b"data"]] * 3
    allowed, denied = limited.call("SET app:1 v", "GET secret")
    assert (allowed, str(denied)[:6]) == (b"OK", "NOPERM")
    assert str(queuing.call("EXEC")[0]).startswith("EXECABORT")


@pytest.mark.slow
@pytest.mark.parametrize("login", ["PING", "AUTH app a"])
def test_commands_that_wait_for_the_join_need_a_login_that_the_cluster_accepts(login: str) -> None:
    scene = with_empty_node()
    commands = [
        ["ACL SETUSER stranger on nopass +@all"],
        ["CONFIG SET max-hint-window 77"],
        ["FLUSHALL"],
        ["SET secret changed"],
        ["MULTI", "ACL SETUSER stranger on nopass", "ACL SETUSER second on nopass", "DEL secret", "EXEC"],
    ]
    for lines in commands:
        connect(scene, login, *lines)
    # What has begun goes on when its connection is gone.
    killed = [connect(scene, login, *lines) for lines in commands]
    operator = connect(scene, "AUTH default s3cret", "ACL SETUSER wanted on")
    scene.run(0.1)
    for client in killed:
        scene.process(NEW).deliver(turns.ClientClosed(client.client_id))
    join(scene)
    assert operator.replies == [b"OK", b"OK"]
    asked = [b"AUTH s3cret", b"ACL USERS", b"GET secret", b"CONFIG GET max-hint-window"]
    _, users, value, window = Reader(scene.world, scene.process(0)).ask(*map(bytes.split, asked))
    assert (users, value) == ([b"app", b"default", b"off", b"wanted"], b"data")
    assert window != [b"max-hint-window", b"77"]


@pytest.mark.slow
def test_a_certificate_logs_in_as_the_user_that_the_cluster_has_for_it() -> None:
    scene = with_empty_node()
    node, numbers = scene.node(NEW), {b"app": 1001, b"off": 1002, b"local": 1003}
    for name, number in numbers.items():
        node.admission.open(turns.Departures(), number, "127.0.0.1:1", local_address="127.0.0.1:2", names=(name,))
    join(scene)
    users = [client.user for client in node.context.clients.values() if client.id in numbers.values()]
    assert users == [node.context.users.get(b"app")]


@pytest.mark.slow
def test_a_node_takes_no_ring_before_the_users_of_its_cluster() -> None:
    scene, twin = with_empty_node(), with_empty_node()
    join(twin)
    cluster, ring = scene.node(NEW).cluster, twin.node(NEW).cluster.ring
    assert cluster.me in ring.places
    cluster.on_ring(scene.node(0).me, 0, ring.encoded)
    scene.run(1)
    assert not cluster.is_bootstrapped
