"""A command that declares `needs=` runs only in a format that has its feature."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.commands.hashes import hset
from respkv.engine import users
from respkv.engine.declare import command, write_command
from respkv.engine.plans import script
from respkv.engine.spec import WRITE
from respkv.engine.table import COMMANDS, TABLE
from tests.simulation.scene import Scene

TOYS = formats.Feature(formats.NEWEST, "the toy", trigger="")


@pytest.fixture(autouse=True)
def toy_commands():
    write_command("TOYSET key field value", flags="write", group="hash", access=WRITE, event="hset", needs=TOYS)(hset)
    command("TOYCOUNT", group="server", needs=TOYS)(lambda _: b":1\r\n")
    users._commands_of.cache_clear()
    yield
    for name in ("TOYSET", "TOYCOUNT"):
        del COMMANDS[name], TABLE[name.encode()], TABLE[name.lower().encode()]
    for cache in (users._commands_of, users.read_user):
        cache.cache_clear()
    script._ALLOWED.clear()


@pytest.mark.slow
@pytest.mark.parametrize("line", ["TOYSET k f v", "EVAL return(redis.call('TOYSET',KEYS[1],'f','v')) 1 k", "TOYCOUNT"])
def test_it_is_refused_while_a_node_is_behind_and_then_begins_the_switch(line: str) -> None:
    scene = Scene(nodes=3, first_format=formats.NEWEST - 1)

    def restart(newest_format: int) -> None:
        scene.process(1).newest_format = newest_format
        scene.process(1).kill()
        scene.process(1).start()
        scene.run(5.0)
        scene.wait_for_rest()

    restart(formats.NEWEST - 1)
    assert f"the toy needs format {formats.NEWEST}, but these nodes are behind" in str(scene.ask(0, line))
    assert scene.ask(0, "EXISTS k") == [0]
    restart(formats.NEWEST)
    assert not scene.node(0).upgrades.has(TOYS)
    assert scene.ask(0, line) == [1]
    assert scene.node(0).upgrades.has(TOYS)
