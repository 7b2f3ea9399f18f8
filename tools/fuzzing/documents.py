"""Targets for JSON documents: paths, and the commands."""

from __future__ import annotations

import json

from respkv.datatypes.json.paths import parse_path
from respkv.datatypes.json.texts import decode, encode
from respkv.engine.table import COMMANDS
from respkv.errors import ClientError, error_from
from respkv.resp.replies import are_replies, blobs_in
from tests.support.keyspace_alone import Leader
from tools.fuzzing.checks import no_refusal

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
    leader, failure = Leader(), None
    leader(b"JSON.SET", b"k", b"$", DOCUMENT)
    for number, line in enumerate(data.split(b"\n")[:50]):
        name, *arguments = line.split(b"\t")
        entry = COMMANDS.get("JSON." + name.decode("latin-1"))
        if entry is None or entry.subcommands:
            failure = ClientError("unknown command")
            continue
        before = leader(b"JSON.GET", b"k")
        reply = leader(entry.name, b"k", *arguments, resp=2 + number % 2)
        assert are_replies(reply), "the reply is malformed"
        if reply.startswith(b"-"):
            failure = error_from(reply)
        after = leader(b"JSON.GET", b"k")
        assert after == before or (entry.is_write and not reply.startswith(b"-")), "the document has changed"
        for text in blobs_in(after):
            with no_refusal():
                assert encode(decode(text)) == text, "the document cannot be set again"
            json.loads(text)
        leader.end_turn()
    if failure is not None:
        raise failure


def command_seeds() -> list[bytes]:
    return [lines.replace(" ", "\t").replace(";", "\n").encode() for lines in _COMMANDS]
