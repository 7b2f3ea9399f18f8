"""The paths through parsers, checksums and compression."""

from __future__ import annotations

import hashlib
import hmac
import random
import zlib
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Annotated

import lzf  # type: ignore[import-not-found]
import msgspec
import xxhash
from librt import strings

from respkv.backup.archive import layout
from respkv.backup.rows import pack_block, unpack_block
from respkv.datatypes.json import cbor, texts
from respkv.datatypes.rdb.encoding import checksum
from respkv.errors import ClientError, DamageError, PeerProtocolError
from respkv.resp.reply_stream import ReplyStream
from respkv.transport.codec import decoder
from respkv.transport.frames import pack_header, pack_message
from tools.fuzzing.targets import TARGETS
from tools.native_calls.paths import CallPath, calling, fresh, in_turn, raising, returning

_DATA = b"some text that repeats " * 8
_DAMAGED_INPUTS = 200


def damaged_inputs(target: str) -> CallPath:
    """Return a path that gives a parser the inputs of the fuzzer. They reach many different errors."""
    inputs = islice(TARGETS[target].inputs(random.Random(1)), _DAMAGED_INPUTS)
    return in_turn(f"damaged inputs of the fuzzer's target {target}", TARGETS[target].accepts, inputs)


class _Row(msgspec.Struct, array_like=True, frozen=True):
    key: bytes
    count: Annotated[int, msgspec.Meta(ge=0)]


class _Message(msgspec.Struct, forbid_unknown_fields=True, tag=True):
    """Has the kinds of fields that messages between nodes have."""

    name: str
    rows: list[_Row]
    cells: dict[bytes, bytes | list[list[bytes]]]
    pair: tuple[int, float] | None = None
    members: frozenset[str] = frozenset()
    rest: msgspec.Raw = msgspec.Raw(b"1")


def msgspec_paths(_: Path) -> Iterator[CallPath]:
    cells: dict[bytes, bytes | list[list[bytes]]] = {b"one": b"cell", b"two": [[b"left", b"right"]]}
    message = _Message("name", [_Row(b"key", 1000)], cells, (1 << 40, 1.5), frozenset(["member"]))
    read, encode = decoder(_Message), msgspec.msgpack.Encoder().encode
    packed, plain = encode(message), msgspec.msgpack.decode(encode(message))
    yield calling("msgpack, encode", lambda: encode(read(fresh(packed))))
    yield raising("msgpack, encode a number that is too large", OverflowError, lambda: encode([fresh(_DATA), 1 << 70]))
    yield returning("msgpack, decode", message, read, packed)
    yield calling("msgpack, decode without a type", msgspec.msgpack.decode, packed)
    yield calling("msgpack, decode with a new decoder", partial(msgspec.msgpack.decode, type=list[bytes]), b"\x90")
    wrong = {
        "truncated": packed[:-12],
        "trailing bytes": packed + b"\0",
        "wrong type": encode(plain | {"cells": {b"one": b"cell", b"two": [[b"left", 7]]}}),
        "missing field": encode({"type": "_Message", "name": "name"}),
        "unknown field": encode(plain | {"other": "text"}),
        "wrong tag": encode(plain | {"type": "other"}),
        "number out of bounds": encode(plain | {"rows": [[b"key", -1000]]}),
        "short array": encode(plain | {"rows": [[b"key"]]}),
        "text that is not UTF-8": packed.replace(b"member\xa4", b"membe\xff\xa4"),
    }
    for name, data in wrong.items():
        yield raising(f"msgpack, {name}", PeerProtocolError, read, data)
    yield calling("replace a field", lambda: msgspec.structs.replace(message.rows[0], key=fresh(_DATA)))
    yield from _json_paths()
    yield from map(damaged_inputs, ("link", "notes", "json"))


def _json_paths() -> Iterator[CallPath]:
    text = '{"name":"Zo\u00eb \\n","numbers":[1000,1.5,18446744073709551615],"inner":{"\u00e4":null}}'.encode()
    yield calling("JSON, decode and encode", lambda data: texts.encode(texts.decode(data)), text)
    yield calling("JSON, huge integer", texts.decode, b"[1%b]" % (b"0" * 30))
    yield calling("JSON, check only", msgspec.json.Decoder(msgspec.Raw).decode, text)
    yield calling("JSON, indent", msgspec.json.format, text)
    wrong = {
        "truncated": text[:-4],
        "missing value": b'{"first":"text","second":}',
        "missing colon": b'{"first":"text","second" 1}',
        "trailing bytes": text + b"x",
        "wrong escape": b'["text","\\ud800 \\x"]',
        "text that is not UTF-8": b'{"first":"text","second":"\xff"}',
        "name that is not UTF-8": b'{"first":"text","\xff":1}',
        "number out of range": b'["text",1e999]',
        "integer with too many digits": b'["text",%b]' % (b"1" * 5000),
        "too deep": b"[" * 2000,
    }
    for name, data in wrong.items():
        yield raising(f"JSON, {name}", ClientError, texts.decode, data)


def cbor2_paths(_: Path) -> Iterator[CallPath]:
    read = partial(cbor.json_text, bytes_max=texts.TEXT_BYTES_MAX)
    document = b"\xa2\x64name\x63Ada\x61v\x82\x19\x03\xe8\xd8\x54\x42\x00\x38"
    yield returning("decode", b'{"name":"Ada","v":[1000,[0.5]]}', read, document)
    wrong = {
        "truncated": document[:-1],
        "unknown tag": document.replace(b"\xd8\x54", b"\xd8\x1c"),
        "damaged array of numbers": document.replace(b"\xd8\x54", b"\xd8\x55"),
        "repeated name": document.replace(b"\x61v", b"\x64name"),
        "text that is not UTF-8": document.replace(b"Ada", b"Ad\xff"),
        "too deep": b"\x81" * 200,
    }
    for name, data in wrong.items():
        yield raising(name, ClientError, read, data)


def hiredis_paths(_: Path) -> Iterator[CallPath]:
    replies = {
        "array": b"*4\r\n$5\r\nvalue\r\n:1000\r\n+OK\r\n$-1\r\n",
        "error": b"-ERR something failed\r\n",
        "map": b"%2\r\n$3\r\nkey\r\n,1.5\r\n$5\r\nother\r\n~1\r\n=8\r\ntxt:text\r\n",
        "pushed message": b">2\r\n$10\r\ninvalidate\r\n*1\r\n$3\r\nkey\r\n",
    }
    for name, reply in replies.items():
        yield calling(name, ReplyStream(partial(fresh, reply)).read)

    def read(*pieces: bytes) -> object:
        return ReplyStream(partial(next, iter(pieces), b"")).read()

    yield returning("reply in pieces", [b"one", b"two"], read, b"*2\r\n$3\r\none\r\n$3\r\nt", b"wo\r\n")
    yield raising(
        "connection ends within a reply", ConnectionResetError, read, b"%2\r\n$3\r\none\r\n:1\r\n$3\r\ntwo\r\n"
    )
    yield raising("bytes that are no RESP", ConnectionAbortedError, read, b"*2\r\n$3\r\none\r\n?\r\n")


def xxhash_paths(_: Path) -> Iterator[CallPath]:
    def in_parts(data: bytes) -> bytes:
        state = xxhash.xxh3_128()
        state.update(data)
        return state.digest()

    for name in ("64_digest", "64_intdigest", "3_64_digest", "3_64_intdigest", "3_64_hexdigest", "3_128_hexdigest"):
        yield calling(f"xxh{name}", getattr(xxhash, f"xxh{name}"), _DATA)
    yield calling("with a seed", xxhash.xxh64_intdigest, _DATA, 1 << 40)
    yield calling("of a memoryview", lambda data: xxhash.xxh3_64_intdigest(memoryview(data)[1:]), _DATA)
    yield calling("in parts", in_parts, _DATA)


def anycrc_paths(_: Path) -> Iterator[CallPath]:
    yield calling("checksum", checksum, _DATA)
    yield calling("checksum that continues", lambda data: checksum(data, checksum(data)), _DATA)
    yield calling("checksum of a memoryview", lambda data: checksum(memoryview(data)[1:]), _DATA)


def lzf_paths(_: Path) -> Iterator[CallPath]:
    packed = lzf.compress(_DATA)
    yield returning("decompress", _DATA, lzf.decompress, packed, len(_DATA))
    yield returning("decompress, longer than announced", None, lzf.decompress, packed, len(_DATA) - 1)
    yield returning("decompress, shorter than announced", _DATA, lzf.decompress, packed, len(_DATA) + 1)
    yield raising("decompress, damaged", ValueError, lzf.decompress, b"\x20\xff", len(_DATA))
    yield damaged_inputs("dump")


def zstandard_paths(_: Path) -> Iterator[CallPath]:
    block = ([b"key"], [_DATA])
    packed, sealed = pack_block(block), layout.seal("name", _DATA)
    yield calling("pack a block of rows", pack_block, block)
    yield returning("unpack a block", block, unpack_block, packed)
    yield raising("unpack a truncated block", DamageError, unpack_block, packed[:-2])
    yield raising("unpack a damaged block", DamageError, unpack_block, packed[:-4] + b"\0\0\0\0")
    yield calling("seal an object of the archive", layout.seal, "name", _DATA)
    yield returning("unseal an object", _DATA, layout.unseal, "name", sealed)
    truncated = sealed[:-12]
    yield raising(
        "unseal a truncated object", DamageError, layout.unseal, "name", truncated + xxhash.xxh3_64_digest(truncated)
    )
    yield damaged_inputs("share")


def librt_paths(_: Path) -> Iterator[CallPath]:
    def write_long(data: bytes) -> bytes:
        writer = strings.BytesWriter()
        writer.write(data)
        writer.write(data)
        writer[0] = 1
        return writer.getvalue()

    for name in ("read_u16_be", "read_u32_be", "read_u64_be", "read_f64_be"):
        yield calling(name, getattr(strings, name), _DATA, 3)
    yield raising("read beyond the end", IndexError, strings.read_u64_be, _DATA, len(_DATA) - 1)
    yield calling("write a header", pack_header, 1 << 60, 1000, 1 << 63)
    yield calling("write a message", pack_message, 1, 1000, _DATA)
    yield calling("write more than the first buffer holds", write_long, _DATA * 2)
    yield raising("write a number that is too large", ValueError, pack_header, 1 << 70, 0, 0)


def hashlib_paths(_: Path) -> Iterator[CallPath]:
    yield calling("sha1", lambda data: hashlib.sha1(data, usedforsecurity=False).hexdigest(), _DATA)
    yield calling("sha256", lambda data: hashlib.sha256(data).hexdigest(), _DATA)
    yield calling("hmac", lambda data: hmac.compare_digest(hmac.digest(b"secret", data, "sha256"), data), _DATA)
    yield calling("crc32 of zlib", zlib.crc32, _DATA)
