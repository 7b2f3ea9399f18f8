"""cjson reads and writes random texts as Redis 8 does: with the same errors, and the same order of members."""

from __future__ import annotations

import json
import random
from pathlib import Path

import pytest

from tests.scripting.commands import Answers, evaluate, new_interpreter
from tests.support.stock import StockConnection, stock_server

pytestmark = pytest.mark.sources

AGAIN = b"""
    local json = cjson.new()
    json.decode_invalid_numbers(ARGV[2])
    json.decode_array_with_array_mt(ARGV[3])
    json.encode_number_precision(ARGV[4])
    json.encode_invalid_numbers('null')
    local is_read, value = pcall(json.decode, ARGV[1])
    return is_read and json.encode(value) or value
"""
NAMES = ["a", "ab", "id", "name", "", 'q"', "é", "}", "1"]
SCALARS = [True, False, None, 0, -7, 1234, 10**14, 0.25, -1e-7, 1e300, "", "x", 'a"b\\', "/\n\x7f", "é😀", "a, b: [c]"]
DAMAGE = [*'"\\,:[]{} \n\t\x0b\0-+.0ex', "", "\\u", "\\ud83d", "0x1p2", "inf", "nan", "-.5", "true", "nul", "E+2"]


def value_of(rng: random.Random, depth: int) -> object:
    kind = rng.randrange(4) if depth else 0
    if kind == 2:
        return [value_of(rng, depth - 1) for _ in range(rng.randrange(4))]
    if kind == 3:
        return {name: value_of(rng, depth - 1) for name in rng.sample(NAMES, rng.randrange(6))}
    return rng.choice(SCALARS)


def text_of(rng: random.Random) -> bytes:
    """Return a text in one of several layouts. Half of them are damaged."""
    text = json.dumps(
        value_of(rng, 3),
        indent=rng.choice([None, None, 1]),
        separators=rng.choice([(",", ":"), (", ", ": "), (" , ", " : ")]),
        ensure_ascii=rng.random() < 0.5,
    )
    for _ in range(rng.choice([0, 0, 1, 2])):
        place = rng.randint(0, len(text))
        text = text[:place] + rng.choice(DAMAGE) + text[place + rng.randrange(2) :]
    return text.encode()


@pytest.mark.slow
@pytest.mark.stock("redis-8")
def test_random_texts_get_the_replies_of_redis(tmp_path: Path) -> None:
    rng, interpreter = random.Random(1), new_interpreter()
    script = interpreter.compile(AGAIN)
    with stock_server(tmp_path, program="redis-8") as path, StockConnection(path) as theirs:
        for _ in range(3000):
            arguments = [text_of(rng), *rng.choices([b"on", b"off"], k=2), rng.choice([b"14", b"3"])]
            ours = interpreter.run(script, [], arguments, Answers(), resp=2)
            assert ours == theirs.ask([b"EVAL", AGAIN, b"0", *arguments]), arguments


@pytest.mark.slow
def test_what_cjson_remembers_of_names_has_a_limit() -> None:
    script = b"""
        for round = 1, 20 do
            local object = {}
            for number = 1, 1500 do object[('%090d'):format(round * 1e4 + number)] = number end
            for name, number in pairs(cjson.decode(cjson.encode(object))) do
                assert(object[name] == number)
                object[name] = nil
            end
            assert(next(object) == nil)
        end
        for _ = 1, 12 do collectgarbage() end
        return collectgarbage('count') < 2000
    """
    assert evaluate(new_interpreter(), script) == b":1\r\n"


def test_functions_and_scripts_have_their_own_settings() -> None:
    interpreter = new_interpreter()
    text = b"#!lua name=lib\nredis.register_function('f', function() return cjson.encode(1 / 3) end)"
    (function,) = interpreter.load_library(text, Answers()).functions
    evaluate(interpreter, b"cjson.encode_number_precision(2)")
    assert evaluate(interpreter, b"return cjson.encode(1 / 3)") == b"$4\r\n0.33\r\n"
    assert interpreter.run(function.script, [], [], Answers(), resp=2) == b"$16\r\n0.33333333333333\r\n"
