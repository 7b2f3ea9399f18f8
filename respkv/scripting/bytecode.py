"""Keeps line numbers for error messages.

`return f()` is a tail call: Lua forgets the line, unless `f` is written in C. In Redis, `redis.call` is written in C,
so the error of `return redis.call("foo")` names the line. Here it is written in Lua. Therefore such tail calls are
replaced by normal ones.

Inside functions, tail calls of the script's own functions stay, because a script may use them for recursion without a
limit.
"""

from __future__ import annotations

import sys
from array import array
from typing import Final

_HEADER: Final = b"\x1bLua\x51\x00" + bytes([sys.byteorder == "little"]) + b"\x04\x08\x04\x08\x00"
"""Lua 5.1 with integers of 4 bytes, sizes of 8 bytes, instructions of 4 bytes and floating point numbers of 8 bytes."""
_CONSTANT_BYTES: Final = {0: 0, 1: 1, 3: 8}
"""The sizes of nil, booleans and numbers. All other constants are strings."""

_GET_GLOBAL: Final = 5
_GET_TABLE: Final = 6
_SELF: Final = 11
_JUMP: Final = 22
_LESS_OR_EQUAL: Final = 25
_CALL: Final = 28
_TAIL_CALL: Final = 29


def without_tail_calls(bytecode: bytes) -> bytes:
    """Replace tail calls by normal calls.

    After each of them, Lua has already put an instruction that returns the results.
    """
    if not bytecode.startswith(_HEADER):
        return bytecode
    writer = _Rewriter(bytearray(bytecode), len(_HEADER))
    writer.rewrite_function(is_outermost=True)
    return bytes(writer.data)


class _Rewriter:
    """Walks through the functions of a compiled script."""

    def __init__(self, data: bytearray, position: int) -> None:
        self.data = data
        self._position = position

    def rewrite_function(self, *, is_outermost: bool) -> None:
        """Rewrite the function at the current position and those inside it."""
        self._skip_string()
        self._position += 12  # Two line numbers and four small numbers.
        count = self._read_size(4)
        end = self._position + 4 * count
        code = array("I", self.data[self._position : end])
        for index, instruction in enumerate(code):
            if instruction & 0x3F == _TAIL_CALL and (is_outermost or _calls_library(code, index)):
                code[index] = instruction - _TAIL_CALL + _CALL
        self.data[self._position : end] = code.tobytes()
        self._position = end
        for _ in range(self._read_size(4)):
            kind = self.data[self._position]
            self._position += 1
            if kind in _CONSTANT_BYTES:
                self._position += _CONSTANT_BYTES[kind]
            else:
                self._skip_string()
        for _ in range(self._read_size(4)):
            self.rewrite_function(is_outermost=False)
        self._skip_debug_information()

    def _skip_debug_information(self) -> None:
        lines = self._read_size(4)
        self._position += 4 * lines
        for _ in range(self._read_size(4)):
            self._skip_string()
            self._position += 8  # Where a local variable begins and ends.
        for _ in range(self._read_size(4)):
            self._skip_string()

    def _read_size(self, width: int) -> int:
        self._position += width
        return int.from_bytes(self.data[self._position - width : self._position], sys.byteorder)

    def _skip_string(self) -> None:
        size = self._read_size(8)
        self._position += size


def _calls_library(code: array[int], index: int) -> bool:
    """Return whether the function of a call was a global variable or a field, as in `redis.call`."""
    register = code[index] >> 6 & 0xFF
    for instruction in reversed(code[:index]):
        opcode = instruction & 0x3F
        # Jumps and comparisons have no register in this place.
        if instruction >> 6 & 0xFF == register and not _JUMP <= opcode <= _LESS_OR_EQUAL:
            return opcode in {_GET_GLOBAL, _GET_TABLE, _SELF}
    return False
