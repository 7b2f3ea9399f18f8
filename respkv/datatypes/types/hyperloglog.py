"""HyperLogLog: estimates how many different elements were added, in at most 12 KB and with an error of about 0.8%.

Each element has a hash of 64 bits. 14 of them choose one of 16384 registers. In the others, the position of the first
set bit counts: each register keeps the greatest position of its elements. Here, the registers are a string with one
byte for each.

Clients can read the packed form and load it into a redis-server, so it is the one that Redis uses:

    HYLL, 1 byte for the encoding, 3 unused bytes, 8 bytes for a cached result, registers

The encoding is 0 (dense) for registers of 6 bits each, or 1 (sparse) for runs of equal registers:

    00nnnnnn             n+1 registers are 0
    01nnnnnn nnnnnnnn    n+1 registers are 0
    1vvvvvnn             n+1 registers are v+1
"""

from __future__ import annotations

import math
import re
import struct
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable
from typing import Final

from respkv.resp.numbers import INTEGER_MAX

REGISTERS: Final = 1 << 14
EMPTY: Final = bytes(REGISTERS)

_HEADER_BYTES: Final = 16
_DENSE: Final = 0
_SPARSE: Final = 1
_DENSE_BYTES: Final = _HEADER_BYTES + REGISTERS * 6 // 8
_SPARSE_BYTES_MAX: Final = 3000  # Redis's default for hll-sparse-max-bytes.
_SPARSE_VALUES: Final = bytes(range(33))
_NOT_CACHED: Final = bytes(7) + b"\x80"

_HASH_SEED: Final = 0xADC83B19
_HASH_FACTOR: Final = 0xC6A4A7935BD1E995
_MASK: Final = (1 << 64) - 1
_HASH_BITS: Final = 50  # The bits of the hash that do not select the register.

_BASE64: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_TO_BASE64: Final = _BASE64.ljust(256, b"A")
_FROM_BASE64: Final = bytes([max(_BASE64.find(character), 0) for character in range(256)])
_TOP_BITS: Final = int.from_bytes(b"\x80" * REGISTERS, "little")


# --- the packed form


class _Codes(dict[bytes, bytes]):
    """Maps a run of equal registers to its code in the sparse encoding."""

    def __missing__(self, run: bytes) -> bytes:
        return (0x4000 | len(run) - 1).to_bytes(2, "big")


_RUNS: Final = tuple(
    [bytes(code + 1) if code < 64 else bytes(((code >> 2 & 31) + 1,)) * ((code & 3) + 1) for code in range(256)]
)
"""The registers that each one-byte code of the sparse encoding expands to."""
_CODES: Final = _Codes({run: bytes((code,)) for code, run in enumerate(_RUNS) if code & 0xC0 != 0x40})
_split_at_long_codes: Final = re.compile(rb"([\x40-\x7f].?)", re.DOTALL).split
_find_runs: Final = re.compile(b"\0+|" + b"|".join([b"\\x%02x{1,4}" % value for value in range(1, 33)])).findall


def is_packed(value: bytes) -> bool:
    """Return whether a string looks like a packed HyperLogLog."""
    return (
        len(value) >= _HEADER_BYTES
        and value.startswith(b"HYLL")
        and (value[4] == _SPARSE or (value[4] == _DENSE and len(value) == _DENSE_BYTES))
    )


def is_dense(value: bytes) -> bool:
    """Return whether the registers take 6 bits each."""
    return value[4] == _DENSE


def cached(value: bytes) -> int | None:
    """Return the estimate that Redis has cached in a string. respkv caches none, as PFCOUNT would have to write."""
    return int.from_bytes(value[8:16], "little") if value[15] < 0x80 else None


def unpacked(value: bytes) -> bytes | None:
    """Return the registers, or None if the runs do not add up."""
    body = value[_HEADER_BYTES:]
    if is_dense(value):
        # Base64 also packs 6 bits per character, but starts with the highest bits, so reverse input and output.
        return b2a_base64(body[::-1], newline=False).translate(_FROM_BASE64)[::-1]
    if len(body) > 2 * REGISTERS:
        return None
    registers = bytearray()
    for number, codes in enumerate(_split_at_long_codes(body)):
        if number % 2:
            # Like Redis, take a zero if the second byte is missing.
            registers += bytes((int.from_bytes(codes.ljust(2, b"\0"), "big") & 0x3FFF) + 1)
        else:
            registers += b"".join([_RUNS[code] for code in codes])
        if len(registers) > REGISTERS:
            return None
    return bytes(registers) if len(registers) == REGISTERS else None


def packed(registers: bytes, *, dense: bool) -> bytes:
    """Return the packed form. It is dense if this is asked for, or if the sparse one would be too long."""
    body = None if dense else _runs(registers)
    encoding = _SPARSE
    if body is None:
        encoding, body = _DENSE, a2b_base64(registers[::-1].translate(_TO_BASE64))[::-1]
    return b"HYLL" + bytes((encoding, 0, 0, 0)) + _NOT_CACHED + body


def _runs(registers: bytes) -> bytes | None:
    """Return the sparse encoding without its header, or None if Redis would use the dense encoding."""
    if registers.translate(None, _SPARSE_VALUES):
        return None
    codes = b"".join([_CODES[run] for run in _find_runs(registers)])
    return codes if len(codes) <= _SPARSE_BYTES_MAX - _HEADER_BYTES else None


# --- registers


def added(registers: bytes, elements: Iterable[bytes]) -> bytes:
    changed = bytearray(registers)
    for element in elements:
        code = murmur_hash(element)
        index, rest = code % REGISTERS, code // REGISTERS | 1 << _HASH_BITS
        changed[index] = max(changed[index], (rest & -rest).bit_length())
    return bytes(changed)


def united(left: bytes, right: bytes) -> bytes:
    """Return the greater one of each pair of registers."""
    one, other = int.from_bytes(left, "little"), int.from_bytes(right, "little")
    # No register uses the highest bit of its byte. It stays set where the subtraction borrows nothing from it.
    not_less = ((one | _TOP_BITS) - other) & _TOP_BITS
    mask = not_less - (not_less >> 7)
    return (other ^ ((one ^ other) & mask)).to_bytes(REGISTERS, "little")


def estimate(registers: bytes) -> int:
    """Return about how many elements were added.

    See Ertl, "New cardinality estimation algorithms for HyperLogLog sketches".
    """
    counts = [0] * (_HASH_BITS + 2)
    left, value = REGISTERS, 0
    while left and value < len(counts):
        counts[value] = registers.count(value)
        left -= counts[value]
        value += 1
    total = REGISTERS * _tau(1 - counts[-1] / REGISTERS)
    for count in counts[-2:0:-1]:
        total = (total + count) * 0.5
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    if not total:
        # All registers have the maximum value, which happens only if a client has written the string directly.
        return INTEGER_MAX
    return min(math.floor(REGISTERS * REGISTERS / (2 * math.log(2)) / total + 0.5), INTEGER_MAX)


def _sigma(share: float) -> float:
    """Return the estimator's term for the registers that are still zero."""
    if share == 1:
        return math.inf
    factor, total, before = 1.0, share, -1.0
    while total != before:
        share *= share
        before = total
        total += share * factor
        factor += factor
    return total


def _tau(share: float) -> float:
    """Return the estimator's term for the registers with the maximum value."""
    if share in {0, 1}:
        return 0.0
    factor, total, before = 1.0, 1 - share, -1.0
    while total != before:
        share = math.sqrt(share)
        before = total
        factor *= 0.5
        total -= (1 - share) ** 2 * factor
    return total / 3


def murmur_hash(data: bytes, seed: int = _HASH_SEED) -> int:
    """Return MurmurHash64A. The default is Redis's seed for HyperLogLogs."""
    size = len(data)
    found = seed ^ (size * _HASH_FACTOR & _MASK)
    for word in struct.unpack_from(f"<{size // 8}Q", data):
        word = word * _HASH_FACTOR & _MASK  # noqa: PLW2901 - a second name would only take time
        found = (found ^ (word ^ word >> 47) * _HASH_FACTOR & _MASK) * _HASH_FACTOR & _MASK
    if size % 8:
        found = (found ^ int.from_bytes(data[size & -8 :], "little")) * _HASH_FACTOR & _MASK
    found = (found ^ found >> 47) * _HASH_FACTOR & _MASK
    return found ^ found >> 47
