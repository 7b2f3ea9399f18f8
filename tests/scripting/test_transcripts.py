"""Scripts get the replies of redis-server, byte by byte. Where it is installed, it confirms the transcripts."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from respkv.errors import ClientError
from respkv.resp.writer import bulk
from respkv.scripting.interpreter import Interpreter, Script
from tests.scripting.commands import KEYS, Answers, evaluate, new_interpreter
from tests.scripting.transcripts import entries, shown
from tests.support.stock import StockConnection, stock_server

pytestmark = pytest.mark.sources

NAMES = ["language", "redis", "json", "binary"]


# redis-server 7.0.15 speaks of two arguments, and 7.2.11 does not replace the line breaks in errors.
OTHER_WORDS = {"set_repl() requires two arguments": "set_repl() requires one argument", r"\x0a": " "}


@pytest.fixture(scope="module")
def interpreter() -> Interpreter:
    return new_interpreter()


@pytest.fixture(scope="module")
def stock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with stock_server(tmp_path_factory.mktemp("redis")) as path:
        yield path


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("name", [*NAMES, "redis8"])
def test_scripts_get_the_replies_of_redis(interpreter: Interpreter, name: str, resp: int) -> None:
    replies = [
        (script, shown(evaluate(interpreter, script, resp=resp)), expected[resp]) for script, expected in entries(name)
    ]
    assert [each for each in replies if each[1] != each[2]] == []


@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("name", NAMES)
def test_transcripts_are_true(stock: Path, name: str, resp: int) -> None:
    with StockConnection(stock) as theirs:
        theirs.ask(f"HELLO {resp}")
        replies = []
        for script, expected in entries(name):
            theirs.ask("FLUSHALL", *KEYS)
            reply = shown(theirs.ask([b"EVAL", script, b"0"]))
            for other, word in OTHER_WORDS.items() if reply.startswith("-") else ():
                reply = reply.replace(other, word)
            replies.append((script, reply, expected[resp]))
    assert [each for each in replies if each[1] != each[2]] == []


@pytest.mark.stock("redis-8")
def test_transcript_of_redis_8_is_true(tmp_path: Path) -> None:
    with stock_server(tmp_path, program="redis-8") as path, StockConnection(path) as theirs:
        replies = [(script, shown(theirs.ask([b"EVAL", script, b"0"])), two[2]) for script, two in entries("redis8")]
    assert [each for each in replies if each[1] != each[2]] == []


def play_library(text: bytes, load: Callable[[bytes], bytes], call: Callable[[str], bytes]) -> str:
    """Load a library and call its functions. Returns all replies."""
    loaded = load(text)
    names = (
        [] if loaded.startswith(b"-") else re.findall(r"(?:function_name=|register_function\()'(\w+)'", text.decode())
    )
    return " ".join(shown(reply) for reply in (loaded, *map(call, names)))


def test_libraries_get_the_replies_of_redis(interpreter: Interpreter) -> None:
    functions: dict[str, Script] = {}

    def load(text: bytes) -> bytes:
        try:
            library = interpreter.load_library(text, Answers())
        except ClientError as error:
            return error.reply()
        functions.update({function.script.name: function.script for function in library.functions})
        return bulk(library.name.encode())

    def call(name: str) -> bytes:
        return interpreter.run(functions[name], [b"k"], [b"v"], Answers(), resp=2)

    replies = [(text, play_library(text, load, call), expected[2]) for text, expected in entries("libraries")]
    assert [each for each in replies if each[1] != each[2]] == []


@pytest.mark.stock("redis-server")
def test_transcript_of_libraries_is_true(stock: Path) -> None:
    with StockConnection(stock) as theirs:

        def load(text: bytes) -> bytes:
            theirs.ask("FUNCTION FLUSH")
            return theirs.ask([b"FUNCTION", b"LOAD", text])

        replies = [
            (text, play_library(text, load, lambda name: theirs.ask(f"FCALL {name} 1 k v")), expected[2])
            for text, expected in entries("libraries")
        ]
    assert [each for each in replies if each[1] != each[2]] == []
