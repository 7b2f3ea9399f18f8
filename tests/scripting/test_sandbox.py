"""Scripts that try to leave the sandbox, to change what others use, or to end the process."""

from __future__ import annotations

import pytest

from respkv.scripting.interpreter import Interpreter
from tests.scripting.commands import evaluate, new_interpreter

MISSING = [
    "python",
    "respkv",
    "debug",
    "io",
    "package",
    "require",
    "dofile",
    "loadfile",
    "module",
    "newproxy",
    "getfenv",
    "setfenv",
]

SHARED = ["_G", "redis", "cjson", "cmsgpack", "struct", "bit", "string", "table", "math", "coroutine", "os"]
METATABLES = ["getmetatable(_G)", "getmetatable('')", "getmetatable(marked.decode('[]'))"]

# Each of these gave scripts a Python object, damaged memory, or overflowed the stack of the process in some version of
# Redis, lupa or this package. The replies begin with these bytes.
ATTACKS = {
    "bytecode": ("return tostring(loadstring(string.dump(function() end)))", b"$3\r\nnil"),
    "bytecode in pieces": (
        """local code, position = string.dump(function() end), 0
        return tostring(load(function() position = position + 1 return code:sub(position, position) end))""",
        b"$3\r\nnil",
    ),
    "the methods of strings": (
        "getmetatable('').__index.format = nil",
        b"-ERR user_script:1: Attempt to modify a readonly table",
    ),
    "an error of a Python function": ("local _, problem = pcall(redis.call, {}) return type(problem)", b"$6\r\nstring"),
    "an error of a Python function in xpcall": (
        "local kinds = {} xpcall(redis.call, function(problem) kinds[1] = type(problem) end) return kinds",
        b"*1\r\n$5\r\ntable",
    ),
    "unpack with numbers that overflow": (
        "return {unpack({}, -2147483648, 2147483647)}",
        b"-ERR user_script:1: too many results",
    ),
    "unpack with a negative count": ("return {unpack({}, 0, 2147483647)}", b"-ERR user_script:1: too many results"),
    "unpack with numbers that wrap around": (
        "return {unpack({}, 2^32, 2^31 - 2)}",
        b"-ERR user_script:1: too many results",
    ),
    "a pattern that overflows the stack": (
        "return ('a'):rep(1e6):find(('a?'):rep(1e6))",
        b"-ERR user_script:1: pattern too complex",
    ),
    "a name that is freed": (
        "for i = 1, 500 do loadstring(('x = \"' .. i .. '\" '):rep(99), i .. '\\0') end return 1",
        b":1",
    ),
    "recursion of a callback": (
        "local function f() return ('x'):gsub('x', f) end return f()",
        b"-ERR C stack overflow",
    ),
    "recursion of __index": (
        "return setmetatable({}, {__index = function(t, name) return t[name] end}).x",
        b"-ERR user_script:1: C stack overflow",
    ),
    "recursion of coroutines": (
        "local function f() return coroutine.wrap(f)() end return f()",
        b"-ERR user_script:1: ",
    ),
    "nested brackets": ("return tostring(loadstring('return ' .. ('('):rep(1e5)))", b"$3\r\nnil"),
    "a table that contains itself": ("local t = {} t[1] = t return t", b"*1\r\n*1\r\n"),
}


@pytest.fixture(scope="module")
def interpreter() -> Interpreter:
    return new_interpreter()


@pytest.mark.parametrize("name", MISSING)
def test_scripts_cannot_reach(interpreter: Interpreter, name: str) -> None:
    assert b"nonexistent global variable" in evaluate(interpreter, f"return {name}".encode())


@pytest.mark.parametrize("name", SHARED)
def test_scripts_cannot_change(interpreter: Interpreter, name: str) -> None:
    for change in (
        "{}.x = 1",
        "rawset({}, 'x', 1)",
        "table.insert({}, 1)",
        "setmetatable({}, {{}})",
        "getmetatable({}).x = 1",
        "{} = 1",
    ):
        assert evaluate(interpreter, change.format(name).encode()).startswith(b"-ERR"), change
    assert evaluate(interpreter, f"return {name}[1]".encode())[:1] in b"$-"


@pytest.mark.parametrize("name", SHARED + METATABLES)
def test_no_function_leads_to_the_fields_of_a_shared_table(interpreter: Interpreter, name: str) -> None:
    """A script tries to empty the table, and all that iterating over it reveals. The next one finds it as it was."""
    prelude = f"local marked = cjson.new() marked.decode_array_with_array_mt(true) local shared = {name} "
    listing = (
        prelude + "local names = {} for key in pairs(shared) do names[#names + 1] = key end return {names, #shared}"
    )
    before = evaluate(interpreter, listing.encode())
    damage = """
        local step, state = pairs(shared)
        for _, target in ipairs({shared, state}) do
            for key in next, shared do
                pcall(rawset, target, key, nil)
                pcall(function() target[key] = nil end)
            end
            for _, change in pairs(table) do
                pcall(change, target, 1)
                pcall(change, target, 1, 'x')
            end
            pcall(setmetatable, target, nil)
        end
        return 1
    """
    assert evaluate(interpreter, (prelude + damage).encode()) == b":1\r\n"
    assert evaluate(interpreter, listing.encode()) == before
    assert not before.startswith((b"-", b"*2\r\n*0"))


def test_os_has_only_the_clock(interpreter: Interpreter) -> None:
    script = b"local began = os.clock() repeat until os.clock() > began return {next(os), next(os, 'clock') == nil}"
    assert evaluate(interpreter, script) == b"*2\r\n$5\r\nclock\r\n:1\r\n"


@pytest.mark.parametrize("name", ATTACKS)
def test_attack_fails(interpreter: Interpreter, name: str) -> None:
    script, expected = ATTACKS[name]
    assert evaluate(interpreter, script.encode()).startswith(expected)
    assert evaluate(interpreter, b"return redis.call('ping')") == b"+PONG\r\n"


def test_libraries_hold_no_python_objects(interpreter: Interpreter) -> None:
    """Python objects are userdata with a text of their own. In a library, scripts could use their attributes."""
    found = interpreter._lua.eval(
        b"""(function()
            local found = {}
            local function search(library, path)
                for name, value in next, library do
                    if type(value) == 'userdata' and not tostring(value):find('^userdata') then
                        found[#found + 1] = path .. '.' .. name
                    end
                end
            end
            for _, name in ipairs({'bit', 'cmsgpack', 'coroutine', 'redis', 'struct'}) do
                search(respkv[name], name)
            end
            search(respkv.new_cjson(), 'cjson')
            for _, name in ipairs({'math', 'string', 'table'}) do search(_G[name], name) end
            return table.concat(found, ' ')
        end)()"""
    )
    assert found == b""
