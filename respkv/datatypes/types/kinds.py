"""The types of the parts of a collection: the class and the cells of each, and which one clients see. Pure.

type         name of a cell                                    value
string       empty                                             the string
             other names, see `unions`                         a HyperLogLog, or a piece of a bitmap
hash         field                                             the value
set          member                                            nothing
sorted set   member                                            the score, 8 bytes; 9 after ZADD GT or LT
list         the place, which is the order of the elements     the element
stream       the ID of an entry                                its fields and values, as clients receive them
             `STATE`                                           what is known of removed entries
             longer names, see `consumer_groups`               consumer groups
(hidden)     see `receipts`                                    how much of a total was removed
(hidden)     field                                             when it expires, see `deadlines`
"""

from __future__ import annotations

from typing import Any, Final

from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.receipts import RECEIPTS
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.types.deadlines import DEADLINES, Deadlines, Hash
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.receipt_part import Receipts
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.datatypes.types.streams import Stream
from respkv.versions.records import COLLECTION, HASH, LIST, ORDERED, SET, SORTED_SET, STREAM, STRING

ORDER: Final = (LIST, SET, SORTED_SET, HASH, STREAM, STRING)
"""If a key holds several types after a cut, clients see the first of them."""
KINDS: Final = (*ORDER, RECEIPTS, DEADLINES)
"""The types of all parts, also the hidden ones."""
COLLECTION_FORMS: Final = {kind: bytes((COLLECTION, kind)) for kind in (0, *ORDER)}
"""The form and the type in the record of a collection, by its type."""


def new_part(kind: int, cells: Cells | None = None) -> Part:
    """Return a part with these cells, or an empty one. Raises KeyError for an unknown type."""
    cells = Cells(is_ordered=kind in ORDERED) if cells is None else cells
    if kind == HASH:
        return Hash(cells)
    if kind == SORTED_SET:
        return SortedSet(cells)
    if kind == LIST:
        return List(cells)
    if kind == STREAM:
        return Stream(cells)
    if kind == RECEIPTS:
        return Receipts(cells)
    if kind == DEADLINES:
        return Deadlines(cells)
    if kind not in ORDER:
        raise KeyError(kind)
    return Part(cells)


def first_kind(parts: dict[int, Any]) -> int:
    """Return the type that clients see, or 0 without any. No part is empty."""
    for kind in ORDER:
        if kind in parts:
            return kind
    return 0
