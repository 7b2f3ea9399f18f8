"""Targets for JSON documents: paths, and the commands."""

from __future__ import annotations

import json

from respkv.datatypes.json.paths import parse_path
from respkv.datatypes.json.texts import decode, encode
from respkv.engine.table import COMMANDS
from respkv.errors import ClientError
from respkv.simulation.clients import Reader
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from tools.fuzzing.checks import check_node, no_refusal
from tools.fuzzing.cluster import run

DOCUMENT = '{"a":[1,2.5,"x",[3,{"a":[]}],null],"n":5,"s":"hé","t":true,"o":{"n":-7,"a":[true],"o":{"s":""}}}'.encode()
PATH_WORDS = [
    *rb"""$ @ . .. * [ ] ( ) [?( , : ' " \ \u \ud83d == != <= > && || =~ -1 0 1e999 true null .a ..o [*]""".split(),
    b"9" * 20,
]
COMMAND_WORDS = [
    *PATH_WORDS,
    *b'{} [] {"a":null} "" 1e308 -0 0.1 9223372036854775807 NX XX INDENT'.split(),
    b"\t",
    b"\n",
]
_ALONE = Scenario(seed=1, nodes=1, directives={"replication-factor": "1"})
_START_S = 1.0
_GET = [b"JSON.GET", b"k"]
_PATHS = (
    *(".", "a[3][-1].a", "$..a", "$..*", "$.o.*", "$.a[1:4:2]", "$.a[0,0,-1]", "$['n',\"\\u0073\"]", "$..[0]"),
    "$..[?(@.n < $.n && (@.a || @ == 'x'))]",
    "$.a[?(@ >= 2.5e0 || @[?(@ != null)])]",
)
_COMMANDS = (
    'SET $.o.new {"a":[1]} NX;SET $..n [[]];MERGE $..o {"n":null,"o":{"a":1}};MSET $.m {} k $.m.n 1;GET SPACE - $..a n',
    "ARRAPPEND $..a 1 [2];ARRINSERT $.a -1 {};ARRINDEX $..a 1 0 -1;ARRPOP $..* 0;ARRTRIM $..a 1 -2;ARRLEN .a",
    'NUMINCRBY $..n 2;NUMINCRBY $..* 0.1;NUMMULTBY .n 3;NUMPOWBY $.o.n 2;TOGGLE $..*;STRAPPEND $..s "x";STRLEN .s',
    "TYPE $.*;OBJKEYS $..o;OBJLEN .o;RESP $;MGET $.n;CLEAR $.o.*;DEL $..[0];FORGET .o;DEL $;SET . 1;NUMINCRBY . 1",
)


def find_path(data: bytes) -> None:
    """Each match must be the value at its location."""
    root = decode(DOCUMENT)
    for location, value in parse_path(data).find(root):
        inner = root
        for step in location:
            assert isinstance(step, str) or step >= 0
            inner = inner[step]
        assert inner is value


def path_seeds() -> list[bytes]:
    return [path.encode() for path in _PATHS]


def run_commands(data: bytes) -> None:
    """Each line is a command without `JSON.` and the key. Tabs separate its words. Raises the last error."""
    failure, commands = None, [[b"JSON.SET", b"k", b"$", DOCUMENT]]
    for line in data.split(b"\n")[:50]:
        name, *arguments = line.split(b"\t")
        entry = COMMANDS.get("JSON." + name.decode("latin-1"))
        if entry is None or entry.subcommands:
            failure = ClientError("unknown command")
        else:
            commands.append([b"JSON." + name, b"k", *arguments])
    world = World(_ALONE)
    world.start()
    run(world, _START_S)
    process = world.processes[0]
    replies = Reader(world, process).ask(*[each for words in commands for each in (words, _GET)])
    assert replies[1] == DOCUMENT
    before: object = None
    for words, reply, after in zip(commands, replies[::2], replies[1::2], strict=True):
        is_write, is_refused = COMMANDS[words[0].decode()].is_write, isinstance(reply, Exception)
        if is_refused:
            failure = ClientError(str(reply))
        assert after == before or (is_write and not is_refused), "the document has changed"
        if after is not None:
            assert isinstance(after, bytes)
            with no_refusal():
                assert encode(decode(after)) == after, "the document cannot be set again"
            json.loads(after)
        before = after
    check_node(world, process)
    if failure is not None:
        raise failure


def command_seeds() -> list[bytes]:
    return [lines.replace(" ", "\t").replace(";", "\n").encode() for lines in _COMMANDS]
