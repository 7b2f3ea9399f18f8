"""`respkv import` from a Redis Cluster whose slots move. The target is a redis-server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import redis

from respkv.client.redis_node import Command, RedisNode
from respkv.placement.slots import key_slot
from tests.support.command_line import respkv
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, free_ports, wait_until

pytestmark = pytest.mark.usefixtures("no_wait_for_sync")

KEYS = [b"{a}1", b"{a}2", b"{a}3"]
SLOT = key_slot(b"a")


class Scene:
    """A master with all slots, one without any, and the target. The second has the lower port, so it is read first."""

    def __init__(self, clients: list[Any], ports: list[int]) -> None:
        self.receiver, self.owner, self.target = clients
        self.receiver_port, self.owner_port, self.target_port = ports

    def set_slot(self, node: Any, state: str, other: Any) -> None:
        node.execute_command("CLUSTER", "SETSLOT", SLOT, state, other.execute_command("CLUSTER", "MYID"))

    def begin(self) -> None:
        self.set_slot(self.receiver, "IMPORTING", self.owner)
        self.set_slot(self.owner, "MIGRATING", self.receiver)

    def move(self, *keys: bytes) -> None:
        self.owner.migrate(HOST, self.receiver_port, keys, 0, 5000)

    def run(self) -> int:
        return respkv("import", f"redis://{HOST}:{self.owner_port}", "-p", self.target_port)


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=pytest.mark.stock("redis-server", name)) for name in ("redis-server", "valkey-9")],
)
def servers(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with ExitStack() as stack:
        *ports, first_bus, second_bus = sorted(free_ports(5))
        for port, bus in zip(ports, (first_bus, second_bus), strict=False):
            options = [
                "--cluster-enabled",
                "yes",
                "--cluster-port",
                str(bus),
                "--cluster-preferred-endpoint-type",
                "unknown-endpoint",
            ]
            stack.enter_context(
                stock_server(tmp_path_factory.mktemp("redis"), "--port", str(port), *options, program=request.param)
            )
        stack.enter_context(
            stock_server(tmp_path_factory.mktemp("redis"), "--port", str(ports[2]), program=request.param)
        )
        scene = Scene([stack.enter_context(redis.Redis(HOST, port)) for port in ports], ports)
        scene.owner.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        scene.owner.execute_command("CLUSTER", "MEET", HOST, ports[0], first_bus)
        masters = (scene.owner, scene.receiver)
        wait_until(
            "the cluster is ready", lambda: all(each.cluster("info")["cluster_state"] == "ok" for each in masters)
        )
        yield scene


@pytest.fixture
def scene(servers: Scene) -> Scene:
    for each in (servers.receiver, servers.owner, servers.target):
        each.flushall()
    for each in (servers.receiver, servers.owner):
        each.execute_command("CLUSTER", "SETSLOT", SLOT, "STABLE")
    for key in KEYS:
        servers.owner.set(key, key, ex=1000)
    return servers


def after_the_scan_of(port: int, action: Callable[[], None], monkeypatch: pytest.MonkeyPatch) -> None:
    """Do something once, when a node has answered SCAN."""
    ask, actions = RedisNode.ask, [action]

    def acting(node: RedisNode, *commands: Command, together: int = 1) -> Any:
        replies = ask(node, *commands, together=together)
        if actions and commands and commands[0][0] == b"SCAN" and node.address.port == port:
            actions.pop()()
        return replies

    monkeypatch.setattr(RedisNode, "ask", acting)


@pytest.mark.slow_cases
def test_a_half_moved_slot_is_copied_while_its_keys_move(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    scene.begin()
    scene.move(KEYS[0])
    after_the_scan_of(scene.owner_port, lambda: scene.move(KEYS[1]), monkeypatch)
    assert scene.run() == 0
    assert capsys.readouterr().out.startswith("3 keys copied")
    assert scene.target.mget(KEYS) == KEYS
    assert min(map(scene.target.ttl, KEYS)) > 900


@pytest.mark.slow
def test_a_migration_that_begins_meanwhile_is_reported(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def begin() -> None:
        scene.begin()
        scene.move(KEYS[0])

    after_the_scan_of(scene.receiver_port, begin, monkeypatch)
    assert scene.run() == 1
    assert f"not copied: perhaps keys of the slots {SLOT}: they have moved meanwhile" in capsys.readouterr().out


@pytest.mark.slow_cases
def test_a_master_with_slots_and_without_an_endpoint_is_found(scene: Scene) -> None:
    """The node that the URL names has no slot."""
    assert respkv("import", f"redis://{HOST}:{scene.receiver_port}", "-p", scene.target_port) == 0
    assert scene.target.mget(KEYS) == KEYS
