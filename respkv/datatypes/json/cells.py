"""The names and values of the cells of a document (format 7). Pure.

A command stores the JSON that it was given as one *text*. Later changes are separate cells that override parts of the
text. The *id* of a text is the version of its write plus a counter (20 bytes). The id of a value inside the text
appends one *step* for each position on the path to the value. So an id names a value, not a path, and the ids of the
enclosing containers in the same text are prefixes of it.

    cell       name                       value
    root link  empty                      a link. It is the only cell of the type DOCUMENT; the others are of CONTENTS
    link       container, LINK, slot      the id of a text, the length of a rank (1 byte), the rank, and a scalar's JSON
    body       text, BODY                 the length of its blanks (4 bytes), the blanks, and the JSON of a container
    mask       container, MASK, number    a bit for each deleted one of 1024 members of the text, the lowest byte first
    totals     number, TOTALS             no value, only totals (see `totals`)

A *slot* identifies a member within its container: the position for a member of the text, the key for a new member of an
object, and a place (see `types.lists`) for a new element of an array. The *rank* orders the keys that were added to an
object. It is the id of the text that added the key, and is empty while the key keeps its position in the text.

A *blank* is a 0 that replaces a dead member when a body is trimmed (see `documents`). A body lists its blanks in
MessagePack, as a map from the names of masks to their bits.

Rule: The value of a member is the latest link in its slot. Without a link, it is the value in the text, unless a mask
marks that value as deleted.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from respkv.datatypes.elements.cells import Cell, entries_of
from respkv.datatypes.elements.sections import Cells
from respkv.versions.records import VERSION_BYTES

DOCUMENT: Final = ord("j")
CONTENTS: Final = ord("c")
"""The hidden type, which has all cells except the root link."""
ROOT: Final = b""
ID_BYTES: Final = VERSION_BYTES + 4
BODY: Final = b"\x01"
LINK: Final = b"\x02"
MASK: Final = b"\x03"
TOTALS: Final = b"\x04"
MASK_BITS: Final = 1024
MIDDLE: Final = 1 << 63
"""The place (sort key) of an array's original elements. Prepended elements get lower places, appended ones higher."""

_STEP_MIN: Final = 0x10
_LONG_STEP: Final = 0xF0
"""A step is one byte, `_STEP_MIN` plus the position. For a high position it is this byte and 4 more."""
_WRITTEN: Final = MIDDLE.to_bytes(8, "big")
_KEY: Final = b"k"
_NO_BLANKS: Final = bytes(4)
_OWNER: Final = re.compile(rb".{20}(?:[\x10-\xef]|\xf0.{4})*", re.DOTALL)
_decode_blanks: Final = msgspec.msgpack.Decoder(dict[bytes, bytes]).decode
_check_json: Final = msgspec.json.Decoder(msgspec.Raw).decode

# --- names


def member_id(container: bytes, position: int) -> bytes:
    if position < _LONG_STEP - _STEP_MIN:
        return b"%b%c" % (container, _STEP_MIN + position)
    return b"%b%c%b" % (container, _LONG_STEP, position.to_bytes(4, "big"))


def step_at(name: bytes, at: int) -> tuple[int, int]:
    """Decode the step at offset `at` of a name. Returns its position (-1 for a tag), and the offset of its end."""
    first = name[at]
    if first == _LONG_STEP:
        return int.from_bytes(name[at + 1 : at + 5], "big"), at + 5
    return (first - _STEP_MIN, at + 1) if first >= _STEP_MIN else (-1, at)


def split(name: bytes) -> tuple[bytes, bytes, bytes]:
    """Split the name of a cell into the owner's id, the tag, and the rest. All are empty if it has no id."""
    found = _OWNER.match(name)
    if found is None:
        return b"", b"", b""
    end = found.end()
    return name[:end], name[end : end + 1], name[end + 1 :]


def written_slot(position: int) -> bytes:
    return _WRITTEN + position.to_bytes(4, "big")


def position_in(slot: bytes) -> int:
    """Return the position of a slot in the text, or -1 for a slot that was added."""
    return int.from_bytes(slot[8:], "big") if len(slot) == 12 and slot.startswith(_WRITTEN) else -1


def key_slot(key: str) -> bytes:
    return _KEY + key.encode()


def key_in(slot: bytes) -> str:
    return slot[1:].decode(errors="replace")


def mask_name(container: bytes, number: int) -> bytes:
    return container + MASK + number.to_bytes(4, "big")


def names_below(cells: Cells, value_id: bytes) -> list[bytes]:
    """Return the names of the cells of a value, and of the values inside it that are in the same text."""
    found: list[bytes] = []
    for names, _ in cells.walk(left=True, start=value_id, end=value_id + b"\xff"):
        found += names
    return found


# --- values


def link_value(text_id: bytes, *, rank: bytes, scalar: bytes) -> bytes:
    return b"%b%c%b%b" % (text_id, len(rank), rank, scalar)


def links_in(cell: Cell | None) -> list[bytes]:
    """Return the entries of the concurrent links in a cell. The latest one is last."""
    return entries_of(cell)[0]


def target_of(link: bytes) -> bytes:
    """Return the id of the text in the entry of a link."""
    return link[VERSION_BYTES : VERSION_BYTES + ID_BYTES]


def rank_of(link: bytes) -> bytes:
    at = VERSION_BYTES + ID_BYTES
    return link[at + 1 : at + 1 + link[at]]


def scalar_of(link: bytes) -> bytes:
    """Return the JSON in the entry of a link, or empty bytes if its text is a container."""
    at = VERSION_BYTES + ID_BYTES
    return link[at + 1 + link[at] :]


def body_value(text: bytes, blanks: dict[bytes, bytes]) -> bytes:
    if not blanks:
        return _NO_BLANKS + text
    packed = msgspec.msgpack.encode(blanks)
    return len(packed).to_bytes(4, "big") + packed + text


def body_of(cells: Cells, text_id: bytes) -> bytes:
    """Return the entry of a body, or empty bytes. If several leaders have trimmed it, the latest trim wins."""
    entries = entries_of(cells.get(text_id + BODY))[0]
    return entries[-1] if entries else b""


def has_blanks(body: bytes) -> bool:
    return not body.startswith(_NO_BLANKS, VERSION_BYTES)


def _text_at(body: bytes) -> int:
    return VERSION_BYTES + 4 + int.from_bytes(body[VERSION_BYTES : VERSION_BYTES + 4], "big")


def text_of(body: bytes) -> bytes:
    return body[_text_at(body) :]


def blanks_of(body: bytes) -> dict[bytes, bytes]:
    return _decode_blanks(body[VERSION_BYTES + 4 : _text_at(body)]) if has_blanks(body) else {}


def mask_value(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def bits_in(cell: Cell | None) -> int:
    """Return the union of the concurrent masks in a cell."""
    bits = 0
    for entry in entries_of(cell)[0]:
        bits |= int.from_bytes(entry[VERSION_BYTES:], "little")
    return bits


# --- validating cells from other nodes


def is_link(entry: bytes, *, above: bytes) -> bool:
    """Return whether an entry is a valid link in the text `above`. Links point to later texts, to rule out cycles."""
    at = VERSION_BYTES + ID_BYTES
    if len(entry) <= at or entry[at] not in {0, ID_BYTES} or len(entry) <= at + entry[at]:
        return False
    scalar = scalar_of(entry)
    return target_of(entry) > above and (not scalar or (scalar[0] not in b"[{" and _is_json(scalar)))


def is_content(name: bytes, cell: Cell) -> bool:
    """Return whether a cell of CONTENTS is well-formed."""
    values, totals = entries_of(cell)
    if len(name) == ID_BYTES + 1 and name.endswith(BODY):
        return not totals and all(map(_is_body, values))
    _, tag, rest = split(name)
    if tag == TOTALS:
        return not values and not rest
    if totals:
        return False
    if tag == LINK:
        return bool(rest) and all(is_link(entry, above=name[:ID_BYTES]) for entry in values)
    return all(_is_mask(name, entry[VERSION_BYTES:]) for entry in values)


def _is_mask(name: bytes, value: bytes) -> bool:
    _, tag, rest = split(name)
    return tag == MASK and len(rest) == 4 and len(value) <= MASK_BITS // 8


def _is_body(entry: bytes) -> bool:
    text = text_of(entry)
    if not text.startswith((b"[", b"{")) or not _is_json(text):
        return False
    try:
        return not has_blanks(entry) or all(_is_mask(name, value) for name, value in blanks_of(entry).items())
    except msgspec.MsgspecError:
        return False


def _is_json(text: bytes) -> bool:
    """Check the JSON syntax without building the value."""
    try:
        _check_json(text)
    except msgspec.MsgspecError, RecursionError:
        return False
    return True
