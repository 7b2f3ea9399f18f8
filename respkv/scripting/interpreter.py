"""Compiles and runs scripts, and bounds their memory and time.

Scripts run in an embedded Lua, through the library lupa. The rules below keep a script from escaping its sandbox or
crashing the node.

Rule 1: Python hands Lua only bytes, numbers, booleans, None, and compiled functions that it got from Lua. Anything else
would give scripts a Python object.
Rule 2: Before Python hands bytes to Lua, it checks that there is memory for them. When Lua runs out of memory, it jumps
out of the C function that has asked for some. If that is a function of lupa, the process hangs or crashes.
Rule 3: Functions that Lua calls raise no exceptions, because scripts could catch them.
"""

from __future__ import annotations

import hashlib
import math
import pkgutil
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NoReturn

from lupa.lua51 import LuaError, LuaRuntime  # type: ignore[import-untyped]

from respkv.errors import ClientError, RefusalError, as_text
from respkv.pulse import LONG_STEPS, PULSE, STEPS_PER_BEAT
from respkv.resp.numbers import digits, end_of_number, format_double, read_integer
from respkv.resp.writer import NULL_2, OK, bulk, bulks, integer
from respkv.scripting.bytecode import without_tail_calls
from respkv.scripting.shebang import FLAGS, library_name, script_flags

_ARGUMENTS_MAX: Final = 1000
"""Lua refuses calls with more than 8,000 arguments."""
_RESERVED_BYTES: Final = 4 * 1024 * 1024
"""What a call may need besides its arguments. Lua keeps a table of the objects that Python holds, and doubles it when
it is full. This is enough for 100,000 scripts."""
_ASKS_BEFORE_ANNOUNCING: Final = 50
"""After half a million instructions, a script may have a table for which one call, such as `table.sort`, takes long."""
_SOURCE_BYTES_PER_STEP: Final = 16
_BYTES_PER_VALUE: Final = 64
"""What a value takes besides its own bytes."""
_SHORT_REPLY_BYTES: Final = 64 * 1024
"""The reserve is enough for replies up to this length."""
NO_MEMORY: Final = b"-ERR not enough memory"
"""How the reply of a script begins if Lua has run out of memory."""
_OUT_OF_MEMORY: Final = NO_MEMORY + b"\r\n"
_NO_ARGUMENTS: Final = b"-ERR Please specify at least one argument for this redis lib call\r\n"
_EXACT_MAX: Final = 10**15
"""Redis writes larger numbers like 1e+17."""
_ARRAY: Final = ord("*")
_BULK: Final = ord("$")
_INTEGER: Final = ord(":")
_LINE_END: Final = ord("\r")


class Caller:
    """Runs the commands of a script, and ends it when its time is over. A library that is loaded runs no commands."""

    __slots__ = ("clock", "end", "started")

    def __init__(self, clock: Callable[[], float], seconds_max: float) -> None:
        self.clock = clock
        self.started = clock()
        self.end = self.started + seconds_max

    def call(self, words: list[bytes], resp: int) -> bytes:
        """Return the reply of a command, in version 2 or 3 of the protocol."""
        raise NotImplementedError

    def allows(self, words: list[bytes]) -> bool:
        """Return whether the user of the script may run a command. Raises a ClientError if there is no such command."""
        raise NotImplementedError

    def refuse(self, refusal: RefusalError) -> NoReturn:
        """Raise what the script gets instead of the reply of a command."""
        raise refusal

    def is_over(self) -> bool:
        """Return whether the script has to end.

        Lua asks after every 10,000 instructions and each error that was caught.
        """
        return self.clock() > self.end


@dataclass(frozen=True, slots=True)
class Script:
    """A compiled script, or a function of a library."""

    name: str
    """The SHA1 of a script, or the name of a function."""
    flags: frozenset[bytes] | None
    """From the first line, or from `redis.register_function`. None for a script without such a line, which Redis treats
    differently."""
    runner: Callable[..., Any]
    compiled: Any


@dataclass(frozen=True, slots=True)
class Function:
    """A function of a library."""

    script: Script
    description: bytes | None


@dataclass(frozen=True, slots=True)
class Library:
    """What FUNCTION LOAD creates."""

    name: str
    functions: tuple[Function, ...]


class Interpreter:
    """One Lua interpreter. It runs one script at a time."""

    def __init__(self, *, memory_bytes_max: int, redis_version: str, log: Callable[[int, bytes], None]) -> None:
        """`log` gets the level and the text of `redis.log`. The levels are 0 (debug) to 3 (warning)."""
        self._safe_bytes = memory_bytes_max - _RESERVED_BYTES
        self._log = log
        self._caller: Caller | None = None
        """Set while a script runs."""
        self._failure: BaseException | None = None
        self._asks_count = 0
        """How often the present script has asked whether it must stop."""
        self._resp = 2
        self._staged_words: list[Any] = []
        self._lua: Any = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_refuse,
            unpack_returned_tuples=True,
            max_memory=0,
        )
        self._own: Any = self._load(redis_version.encode())
        self._memory_used: Callable[[], int] = self._lua.get_memory_used
        self._stage: Callable[..., None] = self._own[b"stage"]
        self._forget_staged: Callable[[], None] = self._own[b"forget_staged"]
        self._run_script: Callable[..., Any] = self._own[b"run_script"]
        self._run_function: Callable[..., Any] = self._own[b"run_function"]
        self._lua.set_max_memory(memory_bytes_max)

    def compile(self, source: bytes) -> Script:
        """Compile a script. Raises ClientError with the text of Redis."""
        flags, text = script_flags(source)
        bytecode = self._compile(text, b"@user_script", error="Error compiling script (new function)")
        return Script(sha1_of(source).decode(), flags, self._run_script, self._create(b"load_script", bytecode))

    def load_library(self, source: bytes, caller: Caller) -> Library:
        """Run the text of a library, which registers its functions. Raises ClientError with the text of Redis."""
        name, text = library_name(source)
        bytecode = self._compile(text, b"@user_function", error="Error compiling function")
        self._caller = caller
        try:
            error, count = self._create(b"load_library", bytecode)
        finally:
            self._caller = None
        self._raise_failure()
        if error is not None:
            raise ClientError(f"Error registering functions: {as_text(error)}")
        if not count:
            raise ClientError("No functions registered")
        return Library(name, tuple(self._registered(index) for index in range(1, count + 1)))

    def run(self, script: Script, keys: list[bytes], arguments: list[bytes], caller: Caller, *, resp: int) -> bytes:
        """Run a script and return its reply.

        If the caller raises a ClientError for a command, the script gets it as an error. Any other exception ends the
        script, and is raised again here.
        """
        assert self._caller is None, "one script at a time"
        words = keys + arguments
        size = len(words) * _BYTES_PER_VALUE
        for word in words:
            size += len(word)
        if self._memory_used() + size > self._safe_bytes and not self._has_room(size):
            return _OUT_OF_MEMORY
        self._caller = caller
        self._resp, self._asks_count = 2, 0
        self._staged_words.clear()
        try:
            while len(words) > _ARGUMENTS_MAX:
                self._stage(*words[:_ARGUMENTS_MAX])
                del words[:_ARGUMENTS_MAX]
            result = script.runner(script.compiled, resp, len(keys), *words)
        except LuaError:
            # Lua's own functions around the script have run out of memory, or time.
            result = False, b"ERR not enough memory", None
            self._caller = None
            for _ in range(2):  # What stops scripts may interrupt it once.
                with suppress(LuaError):
                    self._forget_staged()
        finally:
            self._caller = None
        self._raise_failure()
        if type(result) is bytes:
            return bulk(result)
        if type(result) is not tuple:
            return integer(int(result))
        return result[1] if result[0] else _error_reply(script.name, *result[1:])

    def close(self) -> None:
        """Make it unusable, so that its memory is freed without the garbage collector.

        It and Lua refer to each other.
        """
        nothing: Any = None
        self._lua = self._own = self._memory_used = self._log = nothing
        self._stage = self._forget_staged = self._run_script = self._run_function = nothing

    def used_bytes(self) -> int:
        """Return how much memory scripts and their values take."""
        return int(self._memory_used())

    def _load(self, redis_version: bytes) -> Any:
        """Load the files in Lua. Returns the table that they share."""
        number = int.from_bytes(bytes(map(int, redis_version.split(b"."))), "big")
        safe_kb = self._safe_bytes // 1024
        # What each file gets from Python.
        files: dict[str, tuple[object, ...]] = {
            "errors": (),
            "limits": (self._ask_is_stopped,),
            "read_only": (),
            "binary": (self._lend(_float_bytes), _float),
            "bits": (),
            "json_encode": (),
            "json_decode": (),
            "json": (),
            "msgpack": (),
            "struct": (),
            "random": (),
            "guards": (),
            "replies": (self._lend(_format_double),),
            "redis": (
                self._run_command,
                self._check_command,
                self._stage_words,
                self._set_resp,
                self._write_log,
                self._lend(sha1_of),
                redis_version,
                number,
                safe_kb,
            ),
            "sandbox": (),
            "libraries": (b" ".join(FLAGS),),
        }
        # The name has to exist before the files are compiled. Otherwise Lua's collector could free it meanwhile
        # (CVE-2025-49844).
        own = self._lua.execute(b"respkv = {name = '=respkv'} return respkv")
        for name, parts in files.items():
            self._lua.execute(pkgutil.get_data(__package__, f"{name}.lua"), *parts, name=b"=respkv")
        # lupa looks for `debug.traceback` before each call. The name has to remain, because a new string would need
        # memory.
        self._lua.execute(b"debug, python = false, nil")
        return own

    def _compile(self, text: bytes, name: bytes, *, error: str) -> bytes:
        PULSE.announce(len(text) // _SOURCE_BYTES_PER_STEP)
        bytecode, problem = self._create(b"compile", text, name)
        if not bytecode:
            raise ClientError(f"{error}: {as_text(problem)}")
        return without_tail_calls(bytecode)

    def _create(self, function: bytes, *arguments: Any) -> Any:
        """Call a function that creates objects. Python needs memory to hold them, so Lua may not take the reserve."""
        if not self._has_room(sum(len(each) for each in arguments if type(each) is bytes)):
            raise ClientError("not enough memory")
        self._lua.set_max_memory(self._safe_bytes)
        try:
            return self._own[function](*arguments)
        except LuaError as error:
            raise ClientError("not enough memory") from error
        finally:
            self._lua.set_max_memory(self._safe_bytes + _RESERVED_BYTES)

    def _registered(self, index: int) -> Function:
        name, callback, description, flags = self._create(b"registered", index)
        script = Script(name.decode(), frozenset(flags.split()), self._run_function, callback)
        return Function(script, description or None)

    def _raise_failure(self) -> None:
        """Raise the exception that has ended a script."""
        if self._failure is not None:
            failure, self._failure = self._failure, None
            raise failure

    def _has_room(self, size: int) -> bool:
        """Return whether Lua has memory for this number of bytes."""
        if self._memory_used() + size > self._safe_bytes:
            self._lua.gccollect()
        return self._memory_used() + size <= self._safe_bytes

    def _lend(self, function: Callable[..., bytes]) -> Callable[..., bytes | None]:
        """Return a function for Lua that returns None if there is no memory for its result."""

        def lent(*arguments: Any) -> bytes | None:
            result = function(*arguments)
            return result if self._has_room(len(result)) else None

        return lent

    def _run_command(self, *words: Any) -> Any:
        """Run a command. Returns what `as_value` in `redis.lua` expects."""
        if self._staged_words:
            words = (*self._staged_words, *words)
            self._staged_words.clear()
        try:
            assert self._caller is not None
            line = [word if isinstance(word, bytes) else _as_bytes(word) for word in words]
            reply = self._caller.call(line, self._resp) if line else _NO_ARGUMENTS
            if len(reply) > _SHORT_REPLY_BYTES and not self._has_room(len(reply)):
                self._caller.refuse(RefusalError("not enough memory"))
            PULSE.announce_bytes(len(reply))
            kind = reply[0]
            if kind == _BULK and reply != NULL_2:
                return reply[end_of_number(reply, 2, _LINE_END) + 2 : -2]
            if kind == _INTEGER:
                return read_integer(reply[1:-2])
            if kind == _ARRAY:
                # Most arrays are short and have only strings, which are faster to split here.
                values = reply.split(b"\r\n", 2 * _ARGUMENTS_MAX + 2)[2::2]
                if len(values) <= _ARGUMENTS_MAX and bulks(values) == reply:
                    return True, False, *values
            return reply == OK or (True, reply)
        except ClientError as error:
            return True, error.reply()
        except BaseException as error:
            self._failure = error
            return None

    def _check_command(self, *words: Any) -> Any:
        """Return 1 if a command is allowed, 0 if not, or an error as `_run_command` does."""
        staged, self._staged_words = self._staged_words, []
        try:
            assert self._caller is not None
            line = [word if isinstance(word, bytes) else _as_bytes(word) for word in [*staged, *words]]
            return int(self._caller.allows(line)) if line else (True, _NO_ARGUMENTS)
        except ClientError as error:
            return True, error.reply()
        except BaseException as error:
            self._failure = error
            return None

    def _stage_words(self, *words: Any) -> None:
        """Take the first words of a long command."""
        self._staged_words += words

    def _set_resp(self, resp: int) -> None:
        self._resp = resp

    def _ask_is_stopped(self) -> bool:
        try:
            self._asks_count += 1
            PULSE.announce(LONG_STEPS if self._asks_count == _ASKS_BEFORE_ANNOUNCING else STEPS_PER_BEAT)
            return self._caller is not None and self._caller.is_over()
        except BaseException as error:
            self._failure = error
            return True

    def _write_log(self, level: int, text: bytes) -> None:
        try:
            self._log(level, text)
        except BaseException as error:
            self._failure = error


def _refuse(value: object, name: object, is_setting: bool) -> str:  # noqa: FBT001
    """Refuse access to attributes of Python objects. Scripts should not have any: this is a second line of defence."""
    raise AttributeError("not allowed")


def _as_bytes(word: object) -> bytes:
    """Return a word of a command that is not a string."""
    if isinstance(word, int) and not isinstance(word, bool):
        return digits(word) if -_EXACT_MAX < word < _EXACT_MAX else format_double(float(word))
    if isinstance(word, float):
        return b"-nan" if math.isnan(word) and math.copysign(1, word) < 0 else format_double(word)
    raise ClientError("Lua redis lib command arguments must be strings or integers")


def _error_reply(name: str, error: bytes, place: bytes | None = None) -> bytes:
    error = error.partition(b"\0")[0]
    if place is not None:
        error += b" script: %b, on %b." % (name.encode(), place)
    return b"-%b\r\n" % error.replace(b"\r", b" ").replace(b"\n", b" ")


def _format_double(text: bytes) -> bytes:
    return format_double(float(text))


def sha1_of(text: bytes) -> bytes:
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _float_bytes(text: bytes, size: int) -> bytes:
    number = float(text)
    if size == 8:
        return struct.pack(">d", number)
    try:
        return struct.pack(">f", number)
    except OverflowError:
        return struct.pack(">f", float("inf") if number > 0 else float("-inf"))


def _float(data: bytes) -> float:
    number: float = struct.unpack(">d" if len(data) == 8 else ">f", data)[0]
    return number
