"""A *cell* is what a collection holds under one name, such as one field of a hash. Pure.

Usually a cell is a single *entry*: the version of a write, followed by the value. After concurrent writes, and for
incremented numbers, a cell has several entries: [values, totals]. It then works like a multi-value register combined
with a counter CRDT. There are three kinds of entries:

- A *value*: the version (16 bytes), then the written bytes. Clients see the latest of several values. Values written
  with GT or LT follow other rules (see `sorted_sets` and `deadlines`).
- A *total*: the version (16 bytes), the stamp at which the total began (8 bytes), its base (16 bytes), then two numbers
  (see `numbers`): the sum of all increments of one leader, and the result of the last increment. The *base* is the
  version of the value that the total adds to, or zeros for none. The base NO_RESULT means that the result includes
  other totals, which may be removed independently.
- A *sum*: a total of the actor FOLDER, which replaces totals of dead leaders (see `folding`; format 3). It holds the
  version of its anchor instead of a base, and the replaced versions instead of a result.

Rule 1: A leader keeps one running total in a cell. Its new total replaces its old one, so an increment is never counted
twice, and the totals of several leaders add up.
Rule 2: A total counts only if it began after the latest value was written.
Rule 3: A sum belongs to its *anchor*, a total that stays in the cell. Removing the anchor also removes the sum.
"""

from __future__ import annotations

from decimal import Context, Decimal
from typing import Any, Final

import msgspec

from respkv.datatypes.elements.causal_context import FOLDER
from respkv.pulse import PULSE
from respkv.versions.records import (
    ABSENT,
    ACTOR_AT,
    STAMP_BYTES,
    VERSION_BYTES,
    context_end,
    stamp_at,
)

Cell = Any
"""One entry (bytes), or [values, totals]."""
Body = tuple[dict[int, dict[bytes, bytes | list[list[bytes]]]], list[tuple[int, bytes, bytes]]]
"""The part of a record after its identity: the cells by type and name, and a list of removals.

A removal is (type, name, version). In a stored copy, the list holds the removals that arrived before their writes.

To avoid repeating names, a delta lists the entries that its cells overwrite as one item: (-type, b"", one version for
each cell, in the order of the cells). NO_VERSION means that a cell overwrites nothing, and is omitted at the end. This
item precedes the other removals of that type.
"""
decode: Final = msgspec.msgpack.Decoder(Body).decode
_NOTHING_READ: Final[tuple[bytes, Any]] = (ABSENT, None)
_last_read: Final[list[tuple[bytes, Any]]] = [_NOTHING_READ]
"""A cache of the last record that `read_body` decoded, with its body.

The pair is replaced atomically, because scripts run in threads.
"""
TOTAL_BEGAN_AT: Final = 16
TOTAL_BASE_AT: Final = 24
"""The offset of a total's base: the version of the value that it adds to."""
TOTAL_HEADER_BYTES: Final = 40
NO_VERSION: Final = bytes(VERSION_BYTES)
NO_RESULT: Final = b"\xff" * VERSION_BYTES
AT_LEAST: Final = b">"
AT_MOST: Final = b"<"
"""The last byte of a *bound*: a score or a deadline that was written with GT, or with LT (format 7)."""
_EXACT: Final = Context(prec=10_000)


def read_body(record: bytes) -> Body:
    """Decode the body of a record for validation, and cache it for the merge. Raises msgspec.MsgspecError."""
    PULSE.announce_bytes(len(record))
    body = decode(record[context_end(record) :])
    _last_read[0] = record, body
    return body


def take_body(record: bytes) -> Body:
    """Return a record's body, which the caller may modify. Overwritten entries are expanded into named removals."""
    parts, listed = take_short_body(record)
    gone = [entry for entry in listed if entry[0] > 0]
    for kind, _, versions in listed:
        for place, name in enumerate(parts[-kind]) if kind < 0 else ():
            version = versions[VERSION_BYTES * place : VERSION_BYTES * (place + 1)]
            if version and stamp_at(version, 0):
                gone.append((-kind, name, version))
    return parts, gone


def take_short_body(record: bytes) -> Body:
    """Return a record's body without expanding its overwritten entries. Uses the cache of `read_body`."""
    last_record, last_body = _last_read[0]
    if record is not last_record:
        PULSE.announce_bytes(len(record))
        return decode(record[context_end(record) :])
    _last_read[0] = _NOTHING_READ
    body: Body = last_body
    return body


def versions_in(cell: Cell) -> list[bytes]:
    if isinstance(cell, bytes):
        return [cell[:VERSION_BYTES]]
    return [entry[:VERSION_BYTES] for entries in cell for entry in entries]


def are_single_entries(cells: dict[bytes, Cell]) -> bool:
    """Return whether no cell has totals or concurrent values."""
    PULSE.announce(len(cells))
    for cell in cells.values():  # noqa: SIM110 - a generator is slow when compiled
        if not isinstance(cell, bytes):
            return False
    return True


def is_sum(total: bytes) -> bool:
    return total[ACTOR_AT:VERSION_BYTES] == FOLDER


def anchor_of(total: bytes) -> bytes:
    """Return the version whose removal removes this total: the anchor's for a sum, otherwise the total's own."""
    return total[TOTAL_BASE_AT:TOTAL_HEADER_BYTES] if is_sum(total) else total[:VERSION_BYTES]


def anchors_in(cell: Cell) -> list[bytes]:
    """Return the version of each entry, or of its anchor if it is a sum. All are versions of clients' writes."""
    values, totals = entries_of(cell)
    return [value[:VERSION_BYTES] for value in values] + [anchor_of(total) for total in totals]


def joined(values: list[bytes], totals: list[bytes]) -> Cell | None:
    """Return the cell with these entries, or None without any."""
    if not totals:
        if len(values) == 1:
            return values[0]
        if not values:
            return None
    return [sorted(values), sorted(totals)]


def without(cell: Cell, versions: list[bytes]) -> Cell | None:
    """Return a cell without the entries of these versions and their sums, or None if none is left."""
    if isinstance(cell, bytes):
        return None if cell[:VERSION_BYTES] in versions else cell
    values, totals = cell
    return joined(
        [entry for entry in values if entry[:VERSION_BYTES] not in versions],
        [entry for entry in totals if entry[:VERSION_BYTES] not in versions and anchor_of(entry) not in versions],
    )


def entries_of(cell: Cell) -> tuple[list[bytes], list[bytes]]:
    """Return (values, totals). An absent cell (None) has none."""
    PULSE.step()
    if cell is None:
        return [], []
    if isinstance(cell, bytes):
        return [cell], []
    return cell[0], cell[1]


def counting(cell: Cell) -> tuple[bytes | None, list[bytes]]:
    """Return the latest value and the totals that add to it."""
    values, totals = entries_of(cell)
    if len(totals) > 1:
        # A copy that lacks a change may hold an older total of an actor next to its newest one, which includes it.
        totals = list({total[ACTOR_AT:TOTAL_BASE_AT]: total for total in sorted(totals)}.values())
    if not values:
        return None, totals
    latest = max(values)
    return latest, [total for total in totals if total[TOTAL_BEGAN_AT:TOTAL_BASE_AT] > latest[:STAMP_BYTES]]


def is_result_current(latest: bytes | None, totals: list[bytes]) -> bool:
    """Return whether a cell has a single total, whose stored result is still the cell's value.

    The arguments come from `counting`. The stored result is what the leader replied to its client. Adding up the cell
    again could differ from it in the last digit.
    """
    return len(totals) == 1 and totals[0][TOTAL_BASE_AT:TOTAL_HEADER_BYTES] == (
        latest[:VERSION_BYTES] if latest is not None else NO_VERSION
    )


def value_of(cell: Cell) -> bytes:
    """Return what clients see: the latest value, plus the totals."""
    if isinstance(cell, bytes):
        return cell[VERSION_BYTES:]
    latest, totals = counting(cell)
    if not totals:
        return latest[VERSION_BYTES:] if latest is not None else b"0"
    if is_result_current(latest, totals):
        return totals[0][totals[0].index(b" ", TOTAL_HEADER_BYTES) + 1 :]
    increments = [total[TOTAL_HEADER_BYTES : total.index(b" ", TOTAL_HEADER_BYTES)] for total in totals]
    return sum_of([latest[VERSION_BYTES:], *increments] if latest is not None else increments)


def sum_of(numbers: list[bytes]) -> bytes:
    """Add decimal numbers exactly.

    The first may be non-numeric text that another node wrote concurrently. That text is then returned unchanged.
    """
    try:
        return b"%d" % sum(map(int, numbers))
    except ValueError:
        pass
    try:
        total = Decimal(0)
        for number in numbers:
            total = _EXACT.add(total, Decimal(number.decode("ascii")))
    except ArithmeticError, ValueError:
        return numbers[0]
    text = f"{total:f}"
    return (text.rstrip("0").rstrip(".") if "." in text else text).encode()


def difference(number: bytes, other: bytes) -> bytes:
    """Subtract the second number from the first, as exactly as `sum_of` adds."""
    return sum_of([number, other[1:] if other.startswith(b"-") else b"-" + other.lstrip(b"+")])


def with_increment(cell: Cell, version: bytes, amount: bytes, result: bytes) -> Cell:
    """Return the cell after one more increment by the actor of `version`."""
    if isinstance(cell, list) and len(cell[0]) <= 1 and len(cell[1]) == 1:
        total = cell[1][0]
        if total[ACTOR_AT:VERSION_BYTES] == version[ACTOR_AT:] and (
            not cell[0] or total[TOTAL_BEGAN_AT:TOTAL_BASE_AT] > cell[0][0][:STAMP_BYTES]
        ):
            # The usual case: the same leader increments again.
            amount = sum_of([total[TOTAL_HEADER_BYTES : total.index(b" ", TOTAL_HEADER_BYTES)], amount])
            return [cell[0], [b"%b%b%b %b" % (version, total[TOTAL_BEGAN_AT:TOTAL_HEADER_BYTES], amount, result)]]
    latest, totals = counting(cell)
    others, header, before = next_total(latest, totals, version)
    if before:
        amount = sum_of([before[: before.index(b" ")], amount])
    return joined([] if latest is None else [latest], [*others, b"%b%b %b" % (header, amount, result)])


def next_total(latest: bytes | None, totals: list[bytes], version: bytes) -> tuple[list[bytes], bytes, bytes]:
    """Prepare an increment by the actor of `version`, given what `counting` returns.

    Returns the totals of other actors that stay, the header of the new total, and the numbers in the total that it
    replaces (empty if there is none).
    """
    others: list[bytes] = []
    began, before = version[:STAMP_BYTES], b""
    for total in totals:
        if total[ACTOR_AT:VERSION_BYTES] == version[ACTOR_AT:]:
            began, before = total[TOTAL_BEGAN_AT:TOTAL_BASE_AT], total[TOTAL_HEADER_BYTES:]
        else:
            others.append(total)
    base = NO_RESULT if others else NO_VERSION if latest is None else latest[:VERSION_BYTES]
    return others, version + began + base, before
