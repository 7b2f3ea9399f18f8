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

Unpacking and packing take far longer than the rest of a command, so `with_elements` and `merged` work on the packed
form where they can. They return the same bytes as `packed`.
"""

from __future__ import annotations

import math
import re
import struct
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable, Sequence
from typing import Final

from respkv.errors import ClientError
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
_DENSE_TOP_BITS: Final = int.from_bytes(b"\x20\x08\x82" * (REGISTERS // 4), "little")
_DENSE_LOW_BITS: Final = int.from_bytes(b"\xdf\xf7\x7d" * (REGISTERS // 4), "little")
_DENSE_HEADER: Final = b"HYLL" + bytes((_DENSE, 0, 0, 0)) + _NOT_CACHED
_SPARSE_HEADER: Final = b"HYLL" + bytes((_SPARSE, 0, 0, 0)) + _NOT_CACHED

_SPLICED_MAX: Final = 4
"""For more elements, it is faster to unpack a sparse HyperLogLog."""
_SKIPPED_CODES: Final = 32
"""The search for a register adds up the lengths of so many codes at a time."""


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

_LONG: Final = b"\x40"
"""Stands for any code of two bytes."""
_LENGTHS: Final = bytes([0 if code & 0xC0 == 0x40 else len(run) for code, run in enumerate(_RUNS)])
_VALUES: Final = bytes([run[0] if code >= 0x80 else 0 for code, run in enumerate(_RUNS)])
_EXTENSIBLE_VALUES: Final = bytes([255 if code & 0x83 == 0x83 else value for code, value in enumerate(_VALUES)])
"""As `_VALUES`, but 255 for the codes whose run has the maximum length."""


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
    registers = _expanded(body) if len(body) <= 2 * REGISTERS else b""
    return registers if len(registers) == REGISTERS else None


def registers_of(value: bytes) -> bytes:
    """Return the registers. Raises ClientError if the value is damaged."""
    registers = unpacked(value)
    if registers is None:
        raise ClientError("Corrupted HLL object detected", code="INVALIDOBJ")
    return registers


def check(value: bytes) -> None:
    """Raise ClientError if the value is damaged."""
    if not is_dense(value):
        registers_of(value)


def _expanded(body: bytes) -> bytes:
    """Return the registers of some sparse codes. It stops early if there are too many."""
    registers = bytearray()
    for number, codes in enumerate(_split_at_long_codes(body)):
        if number % 2:
            # Like Redis, take a zero if the second byte is missing.
            registers += bytes((int.from_bytes(codes.ljust(2, b"\0"), "big") & 0x3FFF) + 1)
        else:
            registers += b"".join([_RUNS[code] for code in codes])
        if len(registers) > REGISTERS:
            break
    return bytes(registers)


def packed(registers: bytes, *, dense: bool) -> bytes:
    """Return the packed form. It is dense if this is asked for, or if the sparse one would be too long."""
    body = None if dense else _runs(registers)
    if body is None:
        return _DENSE_HEADER + a2b_base64(registers[::-1].translate(_TO_BASE64))[::-1]
    return _SPARSE_HEADER + body


def _runs(registers: bytes) -> bytes | None:
    """Return the sparse encoding without its header, or None if Redis would use the dense encoding."""
    if registers.translate(None, _SPARSE_VALUES):
        return None
    codes = b"".join([_CODES[run] for run in _find_runs(registers)])
    return codes if len(codes) <= _SPARSE_BYTES_MAX - _HEADER_BYTES else None


# --- changes of the packed form


def with_elements(value: bytes, elements: Sequence[bytes]) -> bytes | None:
    """Return a packed HyperLogLog with further elements, or None if they change nothing. Raises ClientError."""
    if is_dense(value):
        return _dense_with(value, elements)
    if 0 < len(elements) <= _SPLICED_MAX and len(value) <= _SPARSE_BYTES_MAX:
        body = before = value[_HEADER_BYTES:]
        for element in elements:
            spliced = _spliced(body, *_index_and_rank(element))
            if spliced is None:
                break
            body = spliced
        else:
            return None if body == before else _SPARSE_HEADER + body
    registers = registers_of(value)
    after = added(registers, elements)
    return None if after == registers else packed(after, dense=False)


def _dense_with(value: bytes, elements: Iterable[bytes]) -> bytes | None:
    changed, is_changed = bytearray(value), False
    for element in elements:
        index, rank = _index_and_rank(element)
        # Three bytes hold four registers.
        at, shift = _HEADER_BYTES + index // 4 * 3, index % 4 * 6
        four = changed[at] | changed[at + 1] << 8 | changed[at + 2] << 16
        if four >> shift & 63 < rank:
            changed[at : at + 3] = (four & ~(63 << shift) | rank << shift).to_bytes(3, "little")
            is_changed = True
    if not is_changed:
        return None
    changed[:_HEADER_BYTES] = _DENSE_HEADER
    return bytes(changed)


def _spliced(body: bytes, index: int, rank: int) -> bytes | None:
    """Return sparse codes in which one register is at least `rank`. Only its run and the adjacent ones are encoded.

    None means that the whole value must be unpacked: it is damaged, becomes dense, or has other runs than `packed`
    would choose, as Redis may write them.
    """
    parts = _split_at_long_codes(body)
    codes, long_codes = _LONG.join(parts[::2]), b"".join(parts[1::2])
    if len(long_codes) % 2 or rank >= len(_SPARSE_VALUES):
        return None
    long_lengths = [code - 0x3FFF for code in struct.unpack(f">{len(long_codes) // 2}H", long_codes)]
    lengths, values = codes.translate(_LENGTHS), codes.translate(_VALUES)
    if sum(lengths) + sum(long_lengths) != REGISTERS:
        return None
    number, offset = _find_code(lengths, long_lengths, index)
    if values[number] >= rank:
        return body
    if min(long_lengths, default=REGISTERS) <= 64 or _has_divided_run(codes):
        return None
    first, stop = max(number - 1, 0), min(number + 2, len(codes))
    # Equal registers are encoded in fours from the left, so a change can shift all codes of the next run.
    while stop < len(codes) and values[stop] == values[stop - 1]:
        stop += 1
    start, middle, end = (each + codes.count(_LONG, 0, each) for each in (first, number, stop))
    window = bytearray(_expanded(body[start:end]))
    window[len(_expanded(body[start:middle])) + offset] = rank
    body = b"".join([body[:start], *[_CODES[run] for run in _find_runs(bytes(window))], body[end:]])
    return body if len(body) <= _SPARSE_BYTES_MAX - _HEADER_BYTES else None


def _find_code(lengths: bytes, long_lengths: list[int], index: int) -> tuple[int, int]:
    """Return the number of the code that has a register, and the register's offset in its run.

    A zero in `lengths` stands for the next one of `long_lengths`.
    """
    number = long_number = 0
    while True:
        some = lengths[number : number + _SKIPPED_CODES]
        long_stop = long_number + some.count(0)
        count = sum(some) + sum(long_lengths[long_number:long_stop])
        if index < count:
            break
        number, long_number, index = number + _SKIPPED_CODES, long_stop, index - count
    while index >= (count := lengths[number] or long_lengths[long_number]):
        long_number += not lengths[number]
        number += 1
        index -= count
    return number, index


def _has_divided_run(codes: bytes) -> bool:
    """Return whether a code could hold further registers, and the next code has the same value."""
    left = int.from_bytes(codes[:-1].translate(_EXTENSIBLE_VALUES), "little")
    right = int.from_bytes(codes[1:].translate(_VALUES), "little")
    return 0 in (left ^ right).to_bytes(len(codes) - 1, "little")


def merged(values: Iterable[bytes]) -> bytes:
    """Return the union of packed HyperLogLogs. It is dense if one of them is. Raises ClientError."""
    dense, sparse = _unions_by_encoding(values)
    return packed(sparse, dense=False) if dense is None else dense


def registers_of_all(values: Iterable[bytes]) -> bytes:
    """Return the registers of the union of packed HyperLogLogs. Raises ClientError."""
    dense, sparse = _unions_by_encoding(values)
    return sparse if dense is None else registers_of(dense)


def _unions_by_encoding(values: Iterable[bytes]) -> tuple[bytes | None, bytes]:
    """Return the packed union of all values if one of them is dense, and the registers of the sparse ones."""
    dense: int | None = None
    sparse = EMPTY
    for value in values:
        if is_dense(value):
            number = int.from_bytes(value[_HEADER_BYTES:], "little")
            dense = _united_dense(dense, number) if dense else number
        else:
            sparse = registers_of(value) if sparse is EMPTY else united(sparse, registers_of(value))
    if dense is None:
        return None, sparse
    if sparse != EMPTY:
        dense = _united_dense(dense, int.from_bytes(packed(sparse, dense=True)[_HEADER_BYTES:], "little"))
    return _DENSE_HEADER + dense.to_bytes(_DENSE_BYTES - _HEADER_BYTES, "little"), sparse


def _united_dense(one: int, other: int) -> int:
    """Return the greater one of each pair of 6-bit registers."""
    different = one ^ other
    # The subtraction compares the lower five bits. Where the top bits differ, they decide instead.
    lower = (one | _DENSE_TOP_BITS) - (other & _DENSE_LOW_BITS)
    not_less = (lower ^ ((lower ^ one) & different)) & _DENSE_TOP_BITS
    return other ^ (different & ((not_less << 1) - (not_less >> 5)))


# --- registers


def _index_and_rank(element: bytes) -> tuple[int, int]:
    """Return the register of an element, and the value that the register must have at least."""
    code = murmur_hash(element)
    rest = code // REGISTERS | 1 << _HASH_BITS
    return code % REGISTERS, (rest & -rest).bit_length()


def added(registers: bytes, elements: Iterable[bytes]) -> bytes:
    changed = bytearray(registers)
    for element in elements:
        index, rank = _index_and_rank(element)
        changed[index] = max(changed[index], rank)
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
    for value in range(len(counts)):
        if value in registers:
            # Deleting what is counted shortens each further pass.
            rest = registers.translate(None, bytes((value,)))
            counts[value], registers = len(registers) - len(rest), rest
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
