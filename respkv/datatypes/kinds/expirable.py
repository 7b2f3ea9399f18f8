"""What hashes and sets share, because their elements can expire. Pure.

If a key has deadlines, commands get `Unexpired` in place of its part. For writes, `keyspace.expiring` does this.
Redis stores such a set like such a hash, without the values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.numbers import Numbers
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.kinds.base import ExpiryCommands, Kind, Pieces, by_section
from respkv.datatypes.rdb.dialects import read_dragonfly_expiry
from respkv.datatypes.rdb.encoding import Reader, length, string
from respkv.datatypes.rdb.values import ExpiringElements, counted_head, named, with_expiries
from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX, Deadlines, deadlines_of, has_deadlines
from respkv.datatypes.types.unexpired import Unexpired
from respkv.errors import MalformedDumpError
from respkv.versions.records import FOREVER

_DEADLINE_COST: Final = 3
Timed = tuple[bytes, bytes, int | None]
"""An element in a payload: its name, its value, and its expiry in unix ms if it has one."""


class Payloads:
    """Writes the payloads of a type, and reads those in which each element is preceded by its expiry."""

    def __init__(self, *, plain: int, expiring: int, has_values: bool) -> None:
        self.plain, self.expiring = plain, expiring
        """The RDB types that respkv writes if no element expires, and if one does."""
        self.has_values = has_values

    def head(self, count: int, first_ms: int) -> bytes:
        """Return the start of a payload. `first_ms` is the earliest expiry of an element, or FOREVER."""
        if first_ms == FOREVER:
            return counted_head(self.plain, count)
        return bytes((self.expiring,)) + first_ms.to_bytes(8, "little") + length(count)

    def element(self, name: bytes, value: bytes, *, at_ms: int, first_ms: int) -> bytes:
        packed = string(name) + string(value) if self.has_values else string(name)
        return packed if first_ms == FOREVER else length(0 if at_ms == FOREVER else at_ms - first_ms + 1) + packed

    def whole(self, values: dict[bytes, bytes], expiries: dict[bytes, int]) -> bytes:
        first_ms = min(expiries.values()) if expiries else FOREVER
        packed = [
            self.element(name, value, at_ms=expiries.get(name, FOREVER) if expiries else FOREVER, first_ms=first_ms)
            for name, value in values.items()
        ]
        return self.head(len(values), first_ms) + b"".join(packed)

    def read_timed(self, reader: Reader) -> Iterator[Timed]:
        """Read the earliest expiry, and then each element preceded by its own expiry.

        That is 0 for none, and otherwise its distance from the earliest expiry plus 1.
        """
        first_ms = int.from_bytes(reader.take(8), "little")
        for _ in range(reader.length()):
            later = reader.length()
            yield reader.string(), reader.string() if self.has_values else b"", first_ms + later - 1 if later else None

    def read_expiring(self, reader: Reader) -> dict[bytes, bytes]:
        return decoded(list(self.read_timed(reader)))

    def read_timed_of_dragonfly(self, reader: Reader) -> Iterator[Timed]:
        for _ in range(reader.length()):
            yield reader.string(), reader.string() if self.has_values else b"", read_dragonfly_expiry(reader)

    def read_of_dragonfly(self, reader: Reader) -> dict[bytes, bytes]:
        return decoded(list(self.read_timed_of_dragonfly(reader)))

    def as_piece(self, name: bytes, value: bytes, at_ms: int | None) -> tuple[bytes, ...]:
        """Return an element in the form of `ExpirablePieces`."""
        if at_ms is None:
            return (name, value) if self.has_values else (name,)
        if at_ms < 0:
            raise MalformedDumpError
        return name, value, b"%d" % min(at_ms, DEADLINE_MS_MAX)


def decoded(elements: list[Timed]) -> dict[bytes, bytes]:
    """Return a value with expiries. Valkey allows later times than Redis and respkv, so those are clamped."""
    expiries = {name: min(at_ms, DEADLINE_MS_MAX) for name, _, at_ms in elements if at_ms is not None}
    if min(expiries.values(), default=0) < 0:
        raise MalformedDumpError
    return with_expiries(named([(name, value) for name, value, _ in elements]), expiries)


class ExpirablePieces(Pieces[dict[bytes, bytes]]):
    """An element is a member, or a field and its value.

    One that expires has three words: its name, its value (empty for a member), and its expiry in unix ms.
    """

    def __init__(
        self, payloads: Payloads, *, measure: bytes, scan: bytes, write: bytes, expiry: ExpiryCommands
    ) -> None:
        super().__init__(measure=measure, scan=scan, write=write, words_count=2 if payloads.has_values else 1)
        self.expiry, self.payloads = expiry, payloads

    def divide(self, value: dict[bytes, bytes]) -> Iterable[tuple[bytes, ...]]:
        expiries: dict[bytes, int] = value.expiries if isinstance(value, ExpiringElements) else {}
        for name, text in value.items():
            yield self.payloads.as_piece(name, text, expiries.get(name))

    def dump(self, elements: Iterable[tuple[bytes, ...]]) -> bytes | None:
        found = {element[0]: element[1:] for element in elements}
        expiries = {name: int(rest[1]) for name, rest in found.items() if len(rest) > 1}
        values = {name: rest[0] if rest else b"" for name, rest in found.items()}
        return self.payloads.whole(values, expiries) if found else None


class ExpirableKind(Kind[Part, dict[bytes, bytes]]):
    """A payload decodes to a dict of names and values, or to `ExpiringElements` if some of them expire."""

    def __init__(
        self,
        *,
        code: int,
        name: str,
        numbers: Numbers | None,
        readers: dict[int | str, Callable[[Reader], dict[bytes, bytes]]],
        pieces: ExpirablePieces,
    ) -> None:
        super().__init__(
            code=code,
            name=name,
            is_ordered=False,
            numbers=numbers,
            feature=None,
            is_patched_whole=False,
            readers=readers,
            pieces=pieces,
        )
        self._payloads = pieces.payloads

    def for_reading(self, parts: Parts, now_ms: int) -> Part | None:
        if len(parts.parts) == 1 or not has_deadlines(parts):
            return self.part_in(parts)
        elements = Unexpired(parts, self.code, now_ms=now_ms)
        return elements if len(elements) else None

    def dump(self, part: Part, seen: CausalContext) -> bytes:
        values = part.values() if self._payloads.has_values else dict.fromkeys(part.cells, b"")
        return self._payloads.whole(values, part.expiries() if isinstance(part, Unexpired) else {})

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        part, deadlines, payloads = self.part_in(parts), deadlines_of(parts, self.code), self._payloads
        expired_count, first_ms = (0, FOREVER) if deadlines is None else _count_expired(deadlines, now_ms)
        if expired_count == len(part):
            return
        yield payloads.head(len(part) - expired_count, first_ms)
        for cells in by_section(part.cells):
            packed: list[bytes] = []
            for name in cells:
                at_ms = FOREVER if deadlines is None else deadlines.time_of(name)
                if at_ms > now_ms:
                    value = (part.get(name) or b"") if payloads.has_values else b""
                    packed.append(payloads.element(name, value, at_ms=at_ms, first_ms=first_ms))
            yield b"".join(packed)

    def restore(self, value: dict[bytes, bytes], part: Part) -> None:
        """Write the elements. If `value` is `ExpiringElements`, `part` must be `Unexpired`."""
        part.put_all(value.items())
        if isinstance(value, ExpiringElements):
            assert isinstance(part, Unexpired)
            for name, at_ms in value.expiries.items():
                part.set_expiry(name, at_ms)

    def restore_cost(self, value: dict[bytes, bytes]) -> int:
        return len(value) + (_DEADLINE_COST * len(value.expiries) if isinstance(value, ExpiringElements) else 0)

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        if has_deadlines(source):
            Unexpired(target, self.code, now_ms=now_ms).copy_from(Unexpired(source, self.code, now_ms=now_ms))
        else:
            self.part_in(target).put_all(self.part_in(source).elements())


def _count_expired(deadlines: Deadlines, now_ms: int) -> tuple[int, int]:
    """Return how many elements have expired, and when the first of the others expires."""
    expired_count, first_ms = 0, FOREVER
    for cells in by_section(deadlines.cells):
        for name in cells:
            at_ms = deadlines.time_of(name)
            if at_ms <= now_ms:
                expired_count += 1
            else:
                first_ms = min(first_ms, at_ms)
    return expired_count, first_ms
