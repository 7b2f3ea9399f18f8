"""Appends to a change stream, and trims it, on its leader (see `node.upkeep.change_streams`).

Rule: A trim destroys the groups that still need one of its entries. Their consumers get -NOGROUP instead of a gap.
"""

from __future__ import annotations

from typing import Final

from respkv.commands.streams.basic import xadd, xtrim
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.types.consumer_groups import groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID
from respkv.engine.declare import internal
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import CHANGES
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import OK

NAMES_PER_ENTRY: Final = 100
TRIMMED_MAX: Final = 500
"""How many entries one command removes. That is more than it adds, so a stream shrinks after its limit was lowered."""


@internal(CHANGES)
def append_changes(db: Keyspace, words: list[bytes]) -> bytes:
    """The words are the stream, its size limit, the value of the fields (`changed` or `rescan`), and their names."""
    key, bytes_max, value = words[1], parse_integer(words[2]), words[3]
    for start in range(4, len(words), NAMES_PER_ENTRY):
        names = words[start : start + NAMES_PER_ENTRY]
        fields = [value] * (2 * len(names))
        fields[::2] = names
        xadd(db, [b"XADD", key, b"*", *fields])
        db.end()
    _trim(db, key, bytes_max)
    return OK


def _trim(db: Keyspace, key: bytes, bytes_max: int) -> None:
    stream = db.write(key, STREAM_KIND)
    size, length = stream.cells.size_bytes, stream.length()
    count = min((size - bytes_max) * length // size, length - 1, TRIMMED_MAX)
    if count <= 0:
        return
    last_id = stream.id_at(stream.cells.rank(FIRST_ID) + count - 1)
    for group in groups_of(stream):
        if group.position().last_id < last_id or any(group.pending(FIRST_ID, last_id)):
            group.destroy()
    db.end()
    xtrim(db, [b"XTRIM", key, b"MAXLEN", b"%d" % (length - count)])
